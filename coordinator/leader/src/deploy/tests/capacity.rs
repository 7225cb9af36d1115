//! Tests when a warm or a serving revision is stopped for other work.

use std::sync::Arc;

use runyard_state::entity::{Eligibility, Liveness};
use runyard_state::{Command, RevisionStep, SetEligibility, SetLiveness};
use runyard_test_state::StateFixture;
use runyard_types::{ProjectName, TaskKey};

use crate::deploy::free_capacity_commands;
use crate::deploy::recreate::OUTAGE_GRACE;
use crate::deploy::warnings::rollout_capacity_warning;
use crate::soft_state::LeaderSoftState;
use crate::turns::WARM_MS;

/// Creates a node with `devices` devices, and a first revision that serves on the first device.
fn serving(devices: u32) -> StateFixture {
    let mut env = StateFixture::new();
    env.model();
    env.node("n1", &[]);
    env.devices("n1", devices);
    serve(&mut env, "n1:0");
    env
}

fn serve(env: &mut StateFixture, device: &str) -> u32 {
    let number = env.deploy(1, None);
    env.place_on(&format!("digits@{number}/replica[0]"), device);
    env.advance(number, RevisionStep::Serving);
    number
}

/// Returns the revision, step and reason of what `free_capacity_commands` returns now.
fn made(env: &StateFixture) -> Option<(u32, RevisionStep, String)> {
    let now = env.state.clock.elapsed;
    match free_capacity_commands(&LeaderSoftState::new(), &env.state, now).pop()? {
        Command::AdvanceRevision(step) => Some((step.revision, step.to, step.reason)),
        other => panic!("{other:?}"),
    }
}

fn train(env: &mut StateFixture, gpu: u32) {
    env.submit(&format!(
        "version: 3\nname: t\nstages: {{ a: {{ run: 'true', resources: {{ gpu: {gpu} }} }} }}\n"
    ));
    env.queue("t-1/a", Vec::new());
}

#[test]
fn warm_revision_is_evicted_for_queued_task_after_protection_period() {
    let mut env = serving(2);
    serve(&mut env, "n1:1");
    assert_eq!(made(&env), None, "nothing waits");
    train(&mut env, 1);
    assert_eq!(made(&env), None, "gateways may need it yet");
    env.pass(WARM_MS);
    let (revision, step, reason) = made(&env).expect("it gives way");
    assert_eq!((revision, step), (1, RevisionStep::Retire));
    assert!(
        reason.starts_with("evicted to free capacity for t-1/a; `runyard rollback digits`"),
        "{reason}"
    );
    // The retiring revision's capacity already counts as free, so nothing else is evicted.
    env.advance(1, RevisionStep::Retire);
    assert_eq!(made(&env), None);
}

#[test]
fn a22_warm_revision_eviction_reason_hides_other_projects_tasks() {
    let mut env = serving(2);
    serve(&mut env, "n1:1");
    let other: ProjectName = "vision".parse().expect("a name");
    env.submit_to(
        &other,
        "version: 3\nname: t\nstages: { a: { run: x, resources: { gpu: 1 } } }\n",
    );
    env.queue_task(TaskKey::parse(&other, "t-1/a").expect("a task"), Vec::new());
    env.pass(WARM_MS);
    let (_, _, reason) = made(&env).expect("it gives way");
    assert!(
        reason.starts_with("evicted to free capacity for a task in another project;"),
        "{reason}"
    );
}

#[test]
fn warm_revision_is_kept_if_eviction_would_not_free_enough_capacity() {
    let mut env = serving(2);
    serve(&mut env, "n1:1");
    train(&mut env, 2);
    env.pass(WARM_MS);
    assert_eq!(made(&env), None, "the other device serves");
}

#[test]
fn warm_revision_is_evicted_immediately_for_next_revision() {
    let mut env = serving(2);
    serve(&mut env, "n1:1");
    env.deploy(1, None);
    assert_eq!(
        made(&env).map(|(revision, step, _)| (revision, step)),
        Some((1, RevisionStep::Retire))
    );
}

#[test]
fn old_revision_is_stopped_for_new_one_if_only_one_fits() {
    let mut env = serving(1);
    env.deploy(1, None);
    assert_eq!(
        made(&env).map(|(revision, step, _)| (revision, step)),
        Some((2, RevisionStep::MakeRoom))
    );
    // If both revisions fit but other work holds the capacity for now, the new revision waits.
    env.devices("n1", 2);
    train(&mut env, 1);
    env.place_on("t-1/a", "n1:1");
    assert_eq!(made(&env), None);
}

/// Creates a node whose device is serving, and a second node with capacity for the next
/// revision.
fn spare() -> StateFixture {
    let mut env = serving(1);
    env.node("n2", &[]);
    env.devices("n2", 1);
    env
}

fn set_fixture_eligibility(env: &mut StateFixture, eligibility: Eligibility) {
    env.ok(Command::SetEligibility(SetEligibility {
        node: "n2".parse().expect("a name"),
        eligibility,
        reason: "a new cable".into(),
        principal: "ann".into(),
    }));
}

fn lose(env: &mut StateFixture) {
    for liveness in [Liveness::Unreachable, Liveness::Lost] {
        let node = "n2".parse().expect("a name");
        env.ok(Command::SetLiveness(SetLiveness { node, liveness }));
    }
}

fn break_device(env: &mut StateFixture) {
    let name: runyard_types::NodeName = "n2".parse().expect("a name");
    let node = env.state.nodes.get_mut(&name).map(Arc::make_mut).expect("it has joined");
    node.devices[0].unhealthy = Some("Xid 79".into());
}

fn frees_capacity(env: &StateFixture) -> bool {
    made(env).is_some_and(|(revision, step, _)| (revision, step) == (2, RevisionStep::MakeRoom))
}

#[test]
fn rollout_stops_serving_revision_only_after_unavailable_capacity_times_out() {
    for what in ["cordoned", "lost", "broken"] {
        let mut env = spare();
        match what {
            "cordoned" => set_fixture_eligibility(&mut env, Eligibility::Cordoned),
            "lost" => lose(&mut env),
            _ => break_device(&mut env),
        }
        env.deploy(1, None);
        assert_eq!(made(&env), None, "{what} a moment ago");
        env.pass(OUTAGE_GRACE.0);
        assert!(frees_capacity(&env), "{what} for long: {:?}", made(&env));
    }
}

#[test]
fn rollout_does_not_wait_for_long_lost_or_draining_node() {
    let mut env = spare();
    lose(&mut env);
    env.pass(OUTAGE_GRACE.0);
    env.deploy(1, None);
    assert!(frees_capacity(&env), "lost long before: {:?}", made(&env));
    let mut env = spare();
    set_fixture_eligibility(&mut env, Eligibility::Draining);
    env.deploy(1, None);
    assert!(frees_capacity(&env), "being emptied: {:?}", made(&env));
}

#[test]
fn submission_warns_if_old_and_new_revision_do_not_both_fit() {
    let text = "version: 3\nname: s\nstages: { serve: { deploy: { name: digits, model: digits@1, run: x }, resources: { gpu: 1 } } }\n";
    let pipeline = runyard_pipeline::parse("runyard.yaml", text).expect("it is right").pipeline;
    let stage = &pipeline.stages[0];
    let runyard_pipeline::StageKind::Deploy(deploy) = &stage.kind else { panic!("{stage:?}") };
    let warning_for = |env: &StateFixture| {
        rollout_capacity_warning(&env.state, &ProjectName::default_project(), stage, deploy)
    };
    let warning = warning_for(&serving(1)).expect("a warning");
    assert!(
        warning.contains(
            "not enough capacity for two revisions of digits: revision 1 will be stopped"
        ),
        "{warning}"
    );
    assert!(warning.contains("the last start took "), "{warning}");
    assert_eq!(warning_for(&serving(2)), None);
    assert_eq!(warning_for(&spare()), None);
    let mut env = spare();
    lose(&mut env);
    assert!(warning_for(&env).is_some(), "nobody waits for a node that may never come back");
    assert_eq!(warning_for(&StateFixture::new()), None, "nothing serves yet");
}
