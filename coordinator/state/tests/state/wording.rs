//! State version 5 rewords messages, and earlier versions keep storing their exact texts.

use runyard_state::entity::ReleaseVersion;
use runyard_state::{Command, EventKind, Preempt, SetSettings};

use super::common::{TestEnv, attempt, error, node, task};
use super::pipelines::{LONG, TWO};

/// Returns a state of `version` in which `long-1/train` runs on `n1`.
fn training_at(version: u32) -> TestEnv {
    let mut env = TestEnv::with_nodes(1, 1);
    env.raise_version(version);
    env.submit(LONG);
    env.resolve();
    env.place("long-1/train", &["n1"]);
    env.run_worker("long-1/train.1:0");
    env
}

#[test]
fn retry_reason_depends_on_state_version_and_survives_finalizing() {
    for version in 1..=5 {
        let mut env = TestEnv::with_nodes(1, 1);
        env.raise_version(version);
        env.submit(TWO);
        env.resolve();
        env.place("two-1/train", &["n1"]);
        env.finish("two-1/train.1", error());
        env.finalize();

        let prefix = if version < 5 { "tried again after" } else { "retrying after" };
        assert_eq!(env.task("two-1/train").reason, format!("{prefix}: the shim was lost"));
        env.check_replay();
    }
}

#[test]
fn preemption_reason_depends_on_state_version() {
    for (version, expected) in [
        (4, "gives its place to two-1/train, which goes first"),
        (5, "preempted by two-1/train, which has a higher priority"),
    ] {
        let mut env = training_at(version);
        let mut urgent = env.submission(TWO);
        urgent.priority = 1_000_000;
        env.ok(Command::SubmitRun(Box::new(urgent)));
        env.resolve();
        env.ok(Command::Preempt(Preempt {
            task: task("two-1/train"),
            nodes: [node("n1")].into(),
            victims: [attempt("long-1/train.1")].into(),
        }));

        let stop = env.task("long-1/train").attempts[0].stop.as_ref().expect("a stop request");
        assert_eq!(stop.reason, expected);
    }
}

#[test]
fn outdated_agent_event_depends_on_state_version() {
    for (version, expected) in [
        (
            4,
            "its agent is of version 0.1.0, and the oldest that is served is 0.2.0; `runyard agent \
             upgrade` on its host replaces it, and what runs there runs on",
        ),
        (
            5,
            "its agent has version 0.1.0, and the minimum is 0.2.0; run `runyard agent upgrade` on \
             its host, which does not stop running tasks",
        ),
    ] {
        let mut env = training_at(version);
        let applied = env.apply(Command::SetSettings(SetSettings {
            backups: Default::default(),
            oldest_agent: Some(ReleaseVersion(0, 2, 0)),
            allows_two_voters: false,
            expected_revision: 0,
            principal: "ada".into(),
        }));

        let health = EventKind::NodeHealth { node: node("n1"), trouble: expected.into() };
        assert_eq!(applied.events.last().map(|event| &event.kind), Some(&health));
    }
}
