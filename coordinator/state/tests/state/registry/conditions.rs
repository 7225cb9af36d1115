//! Tests the conditions of dataset triggers.

use runyard_state::entity::{DataFiring, DataTrigger};
use runyard_state::{Command, CountNewRows, FiringWait};
use runyard_types::TimestampMs;

use super::{add, declaring, events, finalized, fire, owner, pending, step, submit};
use crate::common::{TestEnv, project};

fn file(conditions: &str) -> String {
    step("clean", "raw", "tidy").replace("[raw]", &format!("[{{ name: raw, {conditions} }}]"))
}

fn watching(conditions: &str) -> TestEnv {
    let mut env = finalized();
    env.ok(add("raw", "first"));
    let submission = declaring(&mut env, &file(conditions));
    env.ok(submit(submission));
    env
}

fn trigger(env: &TestEnv) -> &DataTrigger {
    &env.state.data_triggers.triggers[&(project(), owner("clean"))]
}

/// Returns what the only pending firing will wait for in `ms` from now.
fn wait_in(env: &TestEnv, ms: u64) -> Option<FiringWait> {
    let [firing]: [DataFiring; 1] = pending(env, "clean").try_into().expect("one firing");
    let now = TimestampMs(env.state.clock.wall.0 + ms);
    env.state.firing_wait(&project(), trigger(env), &firing, now)
}

fn count(env: &TestEnv, new_rows: Result<u64, String>) -> Command {
    let DataFiring { number: firing, version, .. } = pending(env, "clean").remove(0);
    let trigger = (project(), owner("clean"));
    Command::CountNewRows(CountNewRows { trigger, firing, version, new_rows, alert: None })
}

fn start(env: &mut TestEnv) {
    let submission = fire(env, "clean").expect("a pending firing");
    env.ok(submit(submission));
}

#[test]
fn changes_during_the_cool_down_are_merged_and_start_when_it_ends() {
    let mut env = watching("cool-down: 1d");
    env.ok(add("raw", "second"));
    assert_eq!(wait_in(&env, 0), None, "no version has started a run yet");
    start(&mut env);

    for number in 0..150 {
        env.ok(add("raw", &number.to_string()));
    }
    // Neither another submission nor a new leader ends the cool-down.
    let submission = declaring(&mut env, &file("cool-down: 1d"));
    env.ok(submit(submission));
    env.restart();

    assert!(
        matches!(wait_in(&env, 0), Some(FiringWait::Conditions(it)) if it.contains("cool-down"))
    );
    assert_eq!(wait_in(&env, 86_400_000), None);
    assert_eq!(pending(&env, "clean")[0].version, 152);
    assert!(events(&env, "trigger.refused").is_empty());
    env.check_replay();
}

#[test]
fn new_rows_count_from_the_version_that_last_started_a_run() {
    let mut env = watching("min-new-rows: 10");
    let base = |env: &TestEnv| Vec::from_iter(trigger(env).progress.values())[0].base_version;
    env.ok(add("raw", "second"));
    assert_eq!((wait_in(&env, 0), base(&env)), (Some(FiringWait::Uncounted), 1));

    let too_few = count(&env, Ok(9));
    env.ok(too_few.clone());
    let reason = "waiting for 10 new rows (has 9)".to_owned();
    assert_eq!(wait_in(&env, 0), Some(FiringWait::Conditions(reason)));

    env.ok(add("raw", "third"));
    assert!(env.refused(too_few).contains("no longer waits"));
    assert_eq!((wait_in(&env, 0), base(&env)), (Some(FiringWait::Uncounted), 1));
    env.ok(count(&env, Ok(10)));
    assert_eq!(wait_in(&env, 0), None);

    // A version arrives while the leader submits the run.
    let submission = fire(&mut env, "clean").expect("a pending firing");
    env.ok(add("raw", "fourth"));
    env.ok(submit(submission));
    assert_eq!((wait_in(&env, 0), base(&env)), (Some(FiringWait::Uncounted), 3));
    assert_eq!((trigger(&env).recent[0].firing.version, pending(&env, "clean")[0].version), (3, 4));

    env.ok(count(&env, Err("it has no table".into())));
    assert!(events(&env, "trigger.refused")[0].contains("no table") && base(&env) == 3);
}

#[test]
fn conditions_need_state_version_5_and_labels_a_captured_dataset() {
    let mut env = watching("min-new-rows: 1");
    let labels = submit(declaring(&mut env, &file("min-new-labels: 1")));
    assert!(env.refused(labels.clone()).contains("`min-new-labels` needs"));

    env.state.version = 4;
    assert!(env.state.check_version_allows(&labels).is_err());
}

#[test]
fn rows_need_a_captured_dataset_unless_they_are_optional_and_it_is_missing() {
    let mut env = finalized();
    let submission = |env: &mut TestEnv, is_optional: bool| {
        submit(env.submission(&format!(
            "version: 2\nname: t\nstages:\n  a: {{ run: x, inputs: {{ i: {{ from: 'dataset://raw', \
             rows: labelled, optional: {is_optional} }} }} }}\n"
        )))
    };
    let [required, optional] = [false, true].map(|it| submission(&mut env, it));
    assert!(env.refused(required).contains("`optional: true`"));
    env.ok(optional);

    env.ok(add("raw", "first"));
    let optional = submission(&mut env, true);
    assert!(env.refused(optional).contains("is an ordinary one"));
}
