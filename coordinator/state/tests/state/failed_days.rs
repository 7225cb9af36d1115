//! Tests for how long a day that has failed is remembered.

use runyard_state::{Command, DeleteRun, SubmitRun};
use runyard_types::{Outcome, TimestampMs};

use super::archive::{archive, close};
use super::common::{TestEnv, failure, project};

const NIGHTLY: &str = r#"version: 3
name: n
params: { day: unset, region: eu }
triggers: { schedule: { cron: "0 3 * * *", date: { param: day } } }
stages: { score: { run: x } }
"#;

fn finalized() -> TestEnv {
    let mut env = TestEnv::with_nodes(1, 1);
    env.finalize();
    env
}

fn submit(env: &mut TestEnv, day: &str, change: fn(&mut SubmitRun)) {
    let mut run = env.submission(NIGHTLY);
    run.params = [("day", day), ("region", "eu")].map(|(a, b)| (a.into(), b.into())).into();
    change(&mut run);
    env.ok(Command::SubmitRun(Box::new(run)));
    env.resolve();
}

fn end(env: &mut TestEnv, run: &str, outcome: Outcome) -> Vec<String> {
    env.work(&format!("{run}/score"), &["n1"], outcome);
    failed_days(env)
}

fn failed_days(env: &TestEnv) -> Vec<String> {
    env.state.failed_days(&project()).map(|(run, it)| format!("{run} {}", it.date.day)).collect()
}

#[test]
fn day_stays_failed_until_a_whole_run_with_its_parameters_succeeds() {
    let mut env = finalized();
    for run in ["n-1", "n-2"] {
        submit(&mut env, "2026-03-01", |_| {});
        assert_eq!(end(&mut env, run, failure()), [format!("{run} 2026-03-01")]);
    }
    close(&mut env, "n-2");
    env.ok(Command::ArchiveRuns(archive(&env, &["n-2"])));
    env.restart();

    submit(&mut env, "2026-03-02", |_| {});
    submit(&mut env, "2026-03-01", |run| run.policy.no_promote = Some("asked for".into()));
    submit(&mut env, "2026-03-01", |run| run.policy.is_partial = true);
    submit(&mut env, "2026-03-01", |run| drop(run.params.insert("region".into(), "us".into())));
    for run in ["n-3", "n-4", "n-5", "n-6"] {
        assert_eq!(end(&mut env, run, Outcome::Succeeded), ["n-2 2026-03-01"]);
    }

    submit(&mut env, "2026-03-01", |_| {});
    assert!(end(&mut env, "n-7", Outcome::Succeeded).is_empty());
}

#[test]
fn cancelled_day_is_failed_unless_another_run_has_done_it_or_its_run_is_deleted() {
    let mut env = finalized();
    for day in ["2026-03-01", "2026-03-01", "2026-03-02", "unset"] {
        submit(&mut env, day, |_| {});
    }
    end(&mut env, "n-2", Outcome::Succeeded);
    for run in ["n-1", "n-3", "n-4"] {
        env.cancel(run);
    }
    assert_eq!(failed_days(&env), ["n-3 2026-03-02"]);

    let (run, principal) = ("n-3".parse().expect("a run"), "ann".to_owned());
    let created_at = TimestampMs(0);
    env.ok(Command::DeleteRun(DeleteRun { project: project(), run, created_at, principal }));
    assert!(failed_days(&env).is_empty());
}

#[test]
fn state_version_7_records_no_day() {
    let mut env = TestEnv::with_nodes(1, 1);
    env.raise_version(7);
    submit(&mut env, "2026-03-01", |_| {});
    assert!(end(&mut env, "n-1", failure()).is_empty());
}
