//! Steps that wait for evidence, and revisions that are unproven.

use runyard_proto::v1::WatchSignal;
use runyard_state::RolloutAction;
use runyard_state::entity::RevisionState::{Canary, Failed, Retired, RolledBack, Serving};
use runyard_state::entity::{Liveness, TaskState};
use runyard_state::{Command, SetLiveness};
use runyard_types::Cause;

use super::fleet::Fleet;

const STEP: &str = "rollout: { steps: [25%], hold: 5s }";

/// Returns a fleet on which revision 2 has been a canary for longer than its hold.
fn overdue_canary(keys: &str, blind_signal: Option<&'static str>) -> Fleet {
    let mut fleet = Fleet::with_gpus(&[1, 1]);
    fleet.deploy("old", keys);
    fleet.tamper = Box::new(move |report| {
        let blind = |name: &str| WatchSignal {
            name: name.into(),
            blind_reason: "no answer is JSON".into(),
            ..Default::default()
        };
        if report.revision == 2 {
            report.signals = blind_signal.map(blind).into_iter().collect();
        }
    });

    fleet.submit("new", keys);
    fleet.run_for(30);
    fleet
}

/// Returns a fleet on which revision 2 serves, and revision 1 has gone cold.
fn with_cold_predecessor() -> Fleet {
    let mut fleet = Fleet::with_gpus(&[2]);
    fleet.deploy("old", "keep-warm: 1s");
    fleet.deploy("new", "keep-warm: 1s");
    assert!(fleet.has_state(1, Retired));
    fleet
}

fn raise_alarm(fleet: &mut Fleet, fails_nearly_all: bool) {
    fleet.tamper = Box::new(move |report| {
        if report.revision == 2 {
            (report.alarm, report.fails_nearly_all) = ("too many errors".into(), fails_nearly_all);
            report.outcomes = [("client_error".into(), 85)].into();
        }
    });
    fleet.run_for(20);
}

#[test]
fn blind_signal_holds_the_step_until_an_operator_promotes() {
    let mut fleet = overdue_canary(STEP, Some("field label"));
    assert!(fleet.has_state(2, Canary));
    assert_eq!(fleet.count_events("rollout.held"), 1);
    let status = fleet.deployment().describe_rollout(runyard_state::Wording::Current).unwrap();
    assert!(status.contains("no sample of field label: no answer is JSON"), "{status}");

    fleet.promote(RolloutAction::Promote);
    fleet.run_for(5);
    assert!(fleet.has_state(2, Serving));
    assert_eq!(fleet.count_events("its traffic cannot be judged, because"), 1);
}

#[test]
fn missing_feedback_holds_only_under_min_requests() {
    assert!(overdue_canary(STEP, Some("feedback")).has_state(2, Serving));

    let keys = "rollout: { steps: [25%], hold: 5s, min-requests: 5 }";
    let fleet = overdue_canary(keys, Some("feedback"));
    assert!(fleet.revision(2).progress.missing_evidence.as_ref().unwrap().is_blind);
}

#[test]
fn step_waits_for_its_minimum_of_requests() {
    let mut fleet = overdue_canary("rollout: { steps: [25%], hold: 5s, min-requests: 50 }", None);
    for (successes, state) in [(49, Canary), (50, Serving)] {
        fleet.tamper = Box::new(move |report| report.step_successes = successes);
        fleet.run_for(3);
        assert!(fleet.has_state(2, state), "{successes}");
    }
}

#[test]
fn newer_release_supersedes_a_held_rollout() {
    let mut fleet = overdue_canary(STEP, Some("latency"));
    fleet.deploy("fixed", STEP);
    assert!(fleet.has_state(2, Failed) && fleet.has_state(3, Serving));
}

#[test]
fn new_leader_ends_no_step_before_the_gateways_have_reported() {
    let mut fleet = Fleet::with_gpus(&[2]);
    fleet.deploy("old", STEP);
    fleet.submit("new", STEP);
    fleet.run_until(|fleet| fleet.has_state(2, Canary));
    fleet.env.pass(10_000);

    let (state, deployment) = (&fleet.env.state, fleet.deployment());
    let now = state.clock.elapsed.0;
    let due =
        |soft_state| super::next_command(soft_state, now, state, deployment, fleet.revision(2)).0;
    assert!(due(&fleet.soft_state).is_some());
    assert_eq!(due(&super::session()), None);
}

#[test]
fn alarm_rolls_an_unproven_revision_back_to_a_cold_one() {
    let mut fleet = with_cold_predecessor();
    assert!(fleet.revision(2).progress.is_unproven);

    raise_alarm(&mut fleet, false);
    assert!(fleet.has_state(2, RolledBack) && fleet.has_state(3, Serving));
    assert_eq!(fleet.revision(3).spec.command, "old");
    assert_eq!(fleet.count_events("85 requests were affected"), 1);
    let reason = &fleet.revision(2).reason;
    assert!(reason.contains("too many errors"), "{reason}");
}

#[test]
fn rollback_for_wrong_answers_gives_no_count_of_affected_requests() {
    let mut fleet = with_cold_predecessor();
    fleet.tamper = Box::new(|report| {
        if report.revision == 2 {
            report.alarm = "field label has shifted".into();
        }
    });
    fleet.run_for(20);

    assert_eq!(fleet.count_events("deployment.rolled_back"), 1);
    assert_eq!(fleet.count_events("were affected"), 0);
}

#[test]
fn proven_revision_follows_on_alarm_unless_it_fails_nearly_all_requests() {
    let mut fleet = with_cold_predecessor();
    fleet.tamper = Box::new(|report| report.watched_successes = 100);
    fleet.run_for(3);
    assert!(!fleet.revision(2).progress.is_unproven);

    raise_alarm(&mut fleet, false);
    assert!(fleet.has_state(2, Serving) && fleet.revision(2).progress.alarm.is_some());
    raise_alarm(&mut fleet, true);
    assert!(fleet.has_state(2, RolledBack));
}

#[test]
fn canary_survives_one_crash_and_is_rolled_back_at_the_second() {
    let keys = "rollout: { steps: [25%], hold: 10m }";
    let mut fleet = overdue_canary(keys, None);
    for state in [Canary, RolledBack] {
        let (attempt, _) = fleet.running(2).remove(0);
        fleet.end(attempt, Cause::Failure);
        fleet.run_for(10);
        assert!(fleet.has_state(2, state));
    }
}

#[test]
fn canary_on_a_lost_node_fails_without_keeping_its_release_out() {
    let keys = "rollout: { steps: [25%], hold: 10m }";
    let mut fleet = overdue_canary(keys, None);
    let node = fleet.running(2).remove(0).1.parse().unwrap();
    fleet.env.ok(Command::SetLiveness(SetLiveness { node, liveness: Liveness::Unreachable }));
    fleet.tamper = Box::new(|report| report.failed = report.revision == 2);
    fleet.run_for(3);
    assert!(fleet.has_state(2, Failed));

    fleet.tamper = Box::new(|_| {});
    // Without room for a canary, the stage would ask about its steps.
    fleet.env.node("n3", &[]);
    fleet.env.devices("n3", 1);
    let task = fleet.submit("new", keys);
    fleet.run_for(3);
    assert_eq!(fleet.env.state.tasks[&task].state, TaskState::Active);
    assert_eq!(fleet.deployment().newest_revision_number(), 3);
}
