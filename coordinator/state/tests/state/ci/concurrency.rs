//! Tests concurrency groups.

use runyard_pipeline_model::IfRunning::{self, Queue, Replace, Skip};
use runyard_state::entity::{ConcurrencyGroup, GroupName, RunHold, RunPolicy};
use runyard_types::Outcome;

use super::{ONE, connected, push, submission, submit, work};
use crate::common::{TestEnv, failure, queue, task};

fn grouped(branch: &str, commit: &str, if_running: IfRunning) -> RunPolicy {
    let groups = vec![ConcurrencyGroup { name: GroupName::Custom("gpu".into()), if_running }];
    RunPolicy { groups, ..push(branch, commit) }
}

fn behind(env: &TestEnv, run: &str) -> Option<String> {
    env.state.start_hold(env.run(run)).map(|hold| match hold {
        RunHold::Behind { run, .. } => run.to_string(),
        RunHold::Approval => panic!("{run} is not from a fork"),
    })
}

#[test]
fn queued_run_is_not_resolved_until_the_earlier_one_finishes() {
    let mut env = connected();
    submit(&mut env, ONE, grouped("topic", "c1", Queue));
    submit(&mut env, ONE, grouped("topic", "c2", Queue));
    env.restart();
    let refused = env.try_resolve(&task("one-2/a"), queue()).expect_err("it is held");
    assert!(refused.to_string().contains("may not start yet"), "{refused}");
    work(&mut env, "one-1/a", failure());
    env.retry("one-1", None);
    assert_eq!(behind(&env, "one-1").as_deref(), Some("one-2"), "a retry joins at the end");
    work(&mut env, "one-2/a", Outcome::Succeeded);
    work(&mut env, "one-1/a", Outcome::Succeeded);
    assert!(env.state.ci.concurrency_groups.is_empty());
    env.check_replay();
}

#[test]
fn skip_refuses_a_run_only_while_the_group_is_busy() {
    let mut env = connected();
    submit(&mut env, ONE, grouped("topic", "c1", Skip));
    let second = submission(&mut env, ONE, grouped("topic", "c2", Skip));
    assert!(env.refused(second.clone()).contains("skipped: one-1"));
    work(&mut env, "one-1/a", Outcome::Succeeded);
    env.ok(second);
}

#[test]
fn replace_cancels_older_runs_and_waits_until_they_have_stopped() {
    let mut env = connected();
    submit(&mut env, ONE, grouped("topic", "c1", Replace));
    env.resolve();
    env.place("one-1/a", &["n1"]);
    env.run_worker("one-1/a.1:0");
    submit(&mut env, ONE, grouped("topic", "c2", Replace));
    submit(&mut env, ONE, grouped("topic", "c3", Replace));
    assert_eq!(env.run_state("one-2"), "cancelled");
    assert_eq!(behind(&env, "one-3").as_deref(), Some("one-1"));
    env.work_goes_on("one-1/a.1");
    assert_eq!((env.run_state("one-1"), behind(&env, "one-3")), ("cancelled", None));
}

#[test]
fn release_and_branch_runs_never_cancel_or_skip_each_other() {
    for if_running in [Replace, Skip] {
        for (first, second) in [("main", "topic"), ("topic", "main")] {
            let mut env = connected();
            submit(&mut env, ONE, grouped(first, "c1", if_running));
            submit(&mut env, ONE, grouped(second, "c2", if_running));
            assert_eq!(env.run("one-1").cancelled, None);
            assert_eq!(behind(&env, "one-2").as_deref(), Some("one-1"));
        }
    }
}

#[test]
fn push_queues_behind_a_users_run() {
    for if_running in [Replace, Skip] {
        let mut env = connected();
        let mut by_user = grouped("topic", "c1", if_running);
        by_user.manual = Some(Box::default());
        submit(&mut env, ONE, by_user);

        submit(&mut env, ONE, grouped("topic", "c2", if_running));
        assert_eq!(env.run("one-1").cancelled, None);
        assert_eq!(behind(&env, "one-2").as_deref(), Some("one-1"));
    }
}
