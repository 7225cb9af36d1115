//! Tests retention: what expires, what never does, and what a run may do afterwards.

use std::collections::BTreeMap;

use runyard_state::entity::{GateVerdict, RetainedData, RetentionPeriod};
use runyard_state::{
    Command, DeleteRun, EntryTimestamp, ExpireData, Resolution, STATE_VERSION, SaveCheckpoint,
    SetRetention, SetVersion, State,
};
use runyard_types::{Digest, DurationMs, Outcome, TimestampMs};

use super::common::{TestEnv, failure, leaving, project, retry, task, worker};
use super::gates::decide;
use super::pipelines::{DIGITS, LONG};

const DAY: u64 = 86_400_000;

fn setting(data: RetainedData, period: &str) -> Command {
    let periods = BTreeMap::from([(data, Some(period.parse().expect("a period")))]);
    Command::SetRetention(SetRetention {
        project: Some(project()),
        periods,
        principal: "ada".into(),
    })
}

fn expire(env: &mut TestEnv) {
    env.ok(Command::ExpireData(ExpireData { project: project() }));
}

fn kept(env: &TestEnv) -> Vec<String> {
    let mut all = Vec::new();
    env.state.for_each_blob_ref(|held| all.push(held.to_string()));
    all
}

fn keeps(env: &TestEnv, name: &str) -> bool {
    kept(env).iter().any(|kept| kept == name)
}

/// Runs `digits-N` up to its gate, which promotes the model if `verdict` is a pass.
fn judge(env: &mut TestEnv, verdict: GateVerdict) {
    let run = env.submit(DIGITS).to_string();
    for stage in ["train", "eval"] {
        env.resolve();
        env.work(&format!("{run}/{stage}"), &["n1"], Outcome::Succeeded);
    }
    env.resolve();
    let decision = decide(env, &run, verdict);
    env.ok(Command::DecideGate(Box::new(decision)));
}

/// Returns a state in which `long-1` has failed after it saved a checkpoint.
fn failed_with_checkpoint() -> TestEnv {
    let mut env = TestEnv::with_nodes(1, 0);
    env.finalize();
    env.submit(LONG);
    env.resolve();
    env.place("long-1/train", &["n1"]);
    env.run_worker("long-1/train.1:0");
    env.ok(Command::SaveCheckpoint(SaveCheckpoint {
        worker: worker("long-1/train.1:0"),
        step: "7".into(),
        saved_at: TimestampMs(env.wall),
        root: Digest::of(b"7"),
        bytes: 1,
        metrics: None,
    }));
    env.cancel("long-1");
    env.finish("long-1/train.1", failure());
    env.release("long-1/train.1");
    env.close_logs("long-1/train.1");
    env.resolve();
    assert!(env.run("long-1").state.is_final());
    env
}

#[test]
fn only_a_new_cluster_has_default_periods() {
    let mut new = State::default();
    let raise = SetVersion { version: STATE_VERSION, principal: "server init".into() };
    new.apply(1, EntryTimestamp::default(), Command::SetVersion(raise)).outcome.expect("raised");
    assert_eq!(new.retention.period(&project(), RetainedData::Outputs).to_string(), "90d");

    let mut upgraded = TestEnv::with_nodes(1, 0);
    assert!(upgraded.refused(setting(RetainedData::Logs, "1d")).contains("cluster finalize"));
    upgraded.finalize();
    for data in RetainedData::ALL.into_iter().filter(|data| *data != RetainedData::Partial) {
        assert_eq!(upgraded.state.retention.period(&project(), data), RetentionPeriod::Never);
    }
    assert!(upgraded.refused(setting(RetainedData::Logs, "0s")).contains("`never`"));
}

#[test]
fn versions_and_unfinished_runs_outlast_retention() {
    let mut env = TestEnv::with_nodes(2, 1);
    // The first version is registered before the upgrade.
    judge(&mut env, GateVerdict::Pass);
    env.cancel("digits-1");
    env.finalize();
    judge(&mut env, GateVerdict::Fail);
    env.cancel("digits-2");
    env.submit(DIGITS);
    env.resolve();
    env.work("digits-3/train", &["n1"], Outcome::Succeeded);
    let output = |run: &str| format!("output model of task {run}/train");
    env.ok(setting(RetainedData::Outputs, "1d"));
    env.pass(2 * DAY);
    assert!(keeps(&env, &output("digits-2")), "nothing expires without the command");
    expire(&mut env);
    for run in ["digits-1", "digits-2"] {
        assert!(env.state.is_past_retention(env.run(run), RetainedData::Outputs), "{run}");
    }
    for name in [
        &output("digits-1"),
        &output("digits-3"),
        "model digits@1",
        "gate decision of task digits-2/gate",
    ] {
        assert!(keeps(&env, name), "{name} is not in {:?}", kept(&env));
    }
    assert!(!keeps(&env, &output("digits-2")));

    env.ok(setting(RetainedData::Outputs, "never"));
    expire(&mut env);
    env.restart();
    assert!(!keeps(&env, &output("digits-2")), "a longer retention revives nothing");
    let refused = env.refused(Command::RetryRun(retry("digits-2", None)));
    assert!(refused.contains("retention for outputs of project default (1d"), "{refused}");
}

#[test]
fn gate_in_a_later_run_than_its_version_keeps_its_results() {
    let mut env = TestEnv::with_nodes(1, 1);
    env.finalize();
    let text = DIGITS.replace("type: model }", "type: model, register: digits }");
    // Both runs produce the same model. The first registers it, and the second promotes it.
    for run in ["digits-1", "digits-2"] {
        env.submit(&text);
        let restore = Resolution::Restore {
            content_key: Digest::of(b"key"),
            inputs: Vec::new(),
            result: leaving("digits-2/train"),
            reason: String::new(),
        };
        env.resolve_one(&task(&format!("{run}/train")), restore);
    }
    env.cancel("digits-1");
    env.resolve();
    env.work("digits-2/eval", &["n1"], Outcome::Succeeded);
    env.resolve();
    let decision = decide(&env, "digits-2", GateVerdict::Pass);
    env.ok(Command::DecideGate(Box::new(decision)));
    assert_eq!(env.champion(), Some(1));
    env.cancel("digits-2");

    env.ok(setting(RetainedData::Outputs, "1d"));
    env.pass(2 * DAY);
    expire(&mut env);
    assert!(env.state.is_past_retention(env.run("digits-2"), RetainedData::Outputs));
    assert!(keeps(&env, "output model of task digits-2/eval"), "{:?}", kept(&env));
    let (run, principal) = ("digits-2".parse().expect("a run"), "ada".to_owned());
    let delete = DeleteRun { project: project(), run, created_at: TimestampMs(0), principal };
    assert!(env.refused(Command::DeleteRun(delete)).contains("model digits@1"));
}

#[test]
fn retry_forgets_expired_checkpoints_and_logs() {
    let mut env = failed_with_checkpoint();
    for data in [RetainedData::Checkpoints, RetainedData::Logs] {
        env.ok(setting(data, "1d"));
    }
    let checkpoint = "checkpoint 7 of task long-1/train";
    expire(&mut env);
    assert!(keeps(&env, checkpoint));
    env.pass(2 * DAY);
    expire(&mut env);
    assert_eq!(env.state.tasks_with_expired_checkpoints(env.run("long-1")), [task("long-1/train")]);
    let applied = env.apply(Command::RetryRun(retry("long-1", None)));
    assert!(applied.events.iter().any(|event| event.kind.name() == "run.checkpoints_expired"));
    env.resolve();
    env.place("long-1/train", &["n1"]);
    assert!(!keeps(&env, checkpoint), "an unfinished run must not reference what may be gone");
    let train = env.task("long-1/train");
    assert!(
        train.attempts[1]
            .checkpoints
            .as_ref()
            .is_none_or(|progress| progress.resumed_from.is_none())
    );
    let has_expired =
        |at: usize| env.state.log_expiry_reason(&train.key, &train.attempts[at]).is_some();
    assert_eq!([has_expired(0), has_expired(1)], [true, false]);
}

#[test]
fn clock_that_jumps_ahead_expires_nothing() {
    let mut env = failed_with_checkpoint();
    env.ok(setting(RetainedData::Checkpoints, "1d"));
    let mut state = env.state.clone();
    for (index, wall, delta) in [(1, 999 * DAY, 1_000), (2, DAY / 2, DAY / 2)] {
        let at = EntryTimestamp { wall: TimestampMs(env.wall + wall), delta: DurationMs(delta) };
        state.apply(env.index + index, at, Command::ExpireData(ExpireData { project: project() }));
        assert!(!state.is_past_retention(env.run("long-1"), RetainedData::Checkpoints));
    }
}
