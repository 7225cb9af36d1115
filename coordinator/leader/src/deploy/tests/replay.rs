//! Tests the place of a replay in a rollout.

use runyard_state::entity::{Replay, ReplayOutcome, RevisionState, TaskState};
use runyard_state::{Command, RevisionStep, RevisionUpdate};
use runyard_types::TaskKey;

use super::fleet::Fleet;
use super::routes;
use crate::deploy::commands::{advance_command, update_command};

fn keys(rollout: &str) -> String {
    format!("capture: {{ to: traffic }}, rollout: {{ replay: 5, {rollout} }}")
}

/// Returns a fleet whose second revision is being replayed, and that revision's deploy task.
fn replaying(rollout: &str) -> (Fleet, TaskKey) {
    let mut fleet = Fleet::with_gpus(&[3]);
    fleet.deploy("old", &keys(rollout));
    assert_eq!(fleet.revision(1).progress.replay, None, "a first revision has no replay");

    let task = fleet.submit("new", &keys(rollout));
    fleet.run_until(|fleet| fleet.deployment().running_replay().is_some());
    (fleet, task)
}

fn finish_command(fleet: &Fleet, outcome: ReplayOutcome) -> Command {
    let update = RevisionUpdate::FinishReplay { replay: Box::new(Replay::new(outcome, 1)) };
    update_command(fleet.deployment(), fleet.revision(2), update)
}

fn finish_replay(fleet: &mut Fleet, outcome: ReplayOutcome) {
    let command = finish_command(fleet, outcome);
    fleet.env.ok(command);
}

#[test]
fn revision_gets_no_traffic_until_its_replay_has_passed() {
    for rollout in
        ["", "steps: 50%, hold: 1s", "strategy: blue-green", "strategy: shadow, hold: 1s"]
    {
        let (mut fleet, task) = replaying(rollout);
        fleet.run_for(20);

        let routed = routes(&fleet.env.state).remove(0).revisions.remove(1);
        assert_eq!((routed.weight_permille, routed.mirror_permille), (0, 0), "{rollout}");
        assert!(fleet.env.state.tasks[&task].reason.contains("replaying"), "{rollout}");
        for step in [RevisionStep::Canary, RevisionStep::Serving, RevisionStep::MakeRoom] {
            let command = advance_command(fleet.deployment(), 2, step, String::new());
            assert!(fleet.env.apply(command).outcome.is_err(), "{rollout}");
        }

        finish_replay(&mut fleet, ReplayOutcome::Passed);
        let repeated = finish_command(&fleet, ReplayOutcome::Failed);
        assert!(fleet.env.apply(repeated).outcome.is_err(), "the first result is final");
        assert!(fleet.deployment().running_replay().is_none());

        fleet.finish(&task);
        assert!(fleet.env.state.tasks[&task].reason.contains("replay passed"), "{rollout}");
    }
}

#[test]
fn failed_replay_keeps_the_release_out_and_an_interrupted_one_does_not() {
    for (outcome, state, is_kept_out) in [
        (ReplayOutcome::Failed, RevisionState::RolledBack, true),
        (ReplayOutcome::Interrupted, RevisionState::Failed, false),
    ] {
        let (mut fleet, task) = replaying("");
        finish_replay(&mut fleet, outcome);
        assert_eq!((fleet.revision(2).state, fleet.deployment().serving), (state, Some(1)));
        assert_eq!(fleet.env.state.tasks[&task].state, TaskState::Failed);

        fleet.submit("new", &keys(""));
        fleet.run_for(10);
        assert_eq!(fleet.deployment().revision(3).is_none(), is_kept_out, "{outcome:?}");
    }
}

#[test]
fn replay_that_tested_nothing_warns_and_is_no_pass() {
    for (outcome, text) in [
        (ReplayOutcome::Skipped, "replay skipped"),
        (ReplayOutcome::Inconclusive, "replay tested nothing"),
    ] {
        let (mut fleet, task) = replaying("");
        finish_replay(&mut fleet, outcome);
        fleet.finish(&task);

        assert_eq!(fleet.count_events(&format!("revision.warning: {text}")), 1);
        assert!(fleet.env.state.tasks[&task].reason.contains(text));
    }
}

#[test]
fn replay_that_passed_on_a_part_of_its_requests_warns() {
    let (mut fleet, _) = replaying("");
    let replay = Replay { note: "too slow".into(), ..Replay::new(ReplayOutcome::Passed, 1) };
    let update = RevisionUpdate::FinishReplay { replay: Box::new(replay) };
    let command = update_command(fleet.deployment(), fleet.revision(2), update);

    fleet.env.ok(command);
    assert_eq!(fleet.count_events("revision.warning: replay passed"), 1);
}

#[test]
fn rollout_with_a_replay_fails_instead_of_stopping_the_old_revision() {
    let mut fleet = Fleet::with_gpus(&[1]);
    fleet.deploy("old", &keys(""));

    fleet.submit("new", &keys(""));
    fleet.run_until(|fleet| fleet.has_state(2, RevisionState::Failed));
    assert!(fleet.revision(2).reason.contains("not enough capacity for two revisions"));
    assert_eq!(fleet.deployment().serving, Some(1));
}

#[test]
fn restarted_revision_has_no_replay() {
    let (fleet, _) = replaying("");
    assert_eq!(fleet.revision(1).spec.for_restart().options.replay, None);
}
