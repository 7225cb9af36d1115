//! Rollouts on a fleet that cannot hold both revisions.

use std::collections::BTreeSet;

use runyard_state::RolloutAction;
use runyard_state::entity::RevisionState::{Canary, Retired, RolledBack, Serving, Warm};
use runyard_state::entity::TaskState;

use super::fleet::Fleet;
use crate::deploy::warnings;

const THREE_WITH_STEP: &str = "replicas: 3, rollout: { steps: [25%], hold: 20s }";

#[test]
fn one_spare_gpu_is_enough_for_a_canary_and_the_whole_rollout() {
    let mut fleet = Fleet::with_gpus(&[4]);
    fleet.deploy("old", THREE_WITH_STEP);

    let task = fleet.submit("new", THREE_WITH_STEP);
    fleet.run_until(|fleet| fleet.has_state(2, Canary));
    fleet.run_for(15);
    assert_eq!((fleet.running(1).len(), fleet.running(2).len()), (3, 1));
    fleet.finish(&task);

    assert_eq!(fleet.weights, [(250, 1), (333, 1), (666, 2), (1_000, 3)]);
    assert_eq!(fleet.fewest_ready, 3);
    assert!(fleet.has_state(1, Warm));
    assert_eq!(fleet.running(1).len(), 1, "the spare GPU keeps a replica for a rollback");
}

#[test]
fn without_a_spare_gpu_replicas_are_replaced_one_at_a_time() {
    let mut fleet = Fleet::with_gpus(&[2, 1]);
    fleet.deploy("old", "replicas: 3");

    let task = fleet.submit("new", "replicas: 3");
    fleet.finish(&task);
    fleet.run_until(|fleet| fleet.running(2).len() == 3);

    assert_eq!(fleet.fewest_ready, 2);
    assert!(fleet.has_state(1, Retired));
}

#[test]
fn step_starts_its_hold_once_it_has_the_replicas_for_its_weight() {
    let keys = "replicas: 4, rollout: { steps: [75%], hold: 30s }";
    let mut fleet = Fleet::with_gpus(&[5]);
    fleet.deploy("old", keys);

    fleet.submit("new", keys);
    fleet.run_until(|fleet| fleet.weights.last().is_some_and(|(weight, _)| *weight == 750));
    fleet.run_for(25);

    assert_eq!(fleet.weights, [(250, 1), (500, 2), (750, 3)]);
    assert!(fleet.revision(2).step().is_some());
}

#[test]
fn rollback_during_the_replacement_restores_the_old_replicas() {
    let mut fleet = Fleet::with_gpus(&[4]);
    fleet.deploy("old", "replicas: 3");

    let task = fleet.submit("new", "replicas: 3");
    fleet.run_until(|fleet| fleet.running(1).len() == 1);
    fleet.tamper = Box::new(|report| report.rolled_back = report.revision == 2);
    fleet.run_until(|fleet| fleet.running(1).len() == 3);

    assert!(fleet.has_state(2, RolledBack) && fleet.has_state(1, Serving));
    assert_eq!(fleet.env.state.tasks[&task].state, TaskState::Failed);
}

#[test]
fn rollback_to_a_warm_revision_gives_it_all_its_replicas() {
    let mut fleet = Fleet::with_gpus(&[4]);
    fleet.deploy("old", "replicas: 3");
    fleet.deploy("new", "replicas: 3");

    fleet.tamper = Box::new(|report| report.rolled_back = report.revision == 2);
    fleet.run_until(|fleet| fleet.running(1).len() == 3);
    assert!(fleet.fewest_ready >= 1);
}

#[test]
fn no_further_old_replica_stops_before_the_approval() {
    let keys = "replicas: 3, rollout: { steps: [{ weight: 10%, approval: operator }], hold: 1s }";
    let mut fleet = Fleet::with_gpus(&[4]);
    fleet.deploy("old", keys);

    let task = fleet.submit("new", keys);
    fleet.run_for(60);
    assert!(fleet.revision(2).progress.awaits_approval);
    assert_eq!((fleet.running(1).len(), fleet.weights.as_slice()), (3, &[(100, 1)][..]));

    fleet.promote(RolloutAction::PromoteFully);
    fleet.finish(&task);
    assert_eq!(fleet.fewest_ready, 3);
}

#[test]
fn workers_are_replaced_one_at_a_time() {
    let keys = "replicas: 3, protocol: none";
    let mut fleet = Fleet::with_gpus(&[3]);
    fleet.env.wall_step_ms = 1_000;
    fleet.deploy("old", keys);

    fleet.submit("new", keys);
    fleet.run_until(|fleet| {
        let running = [fleet.running(1), fleet.running(2)].concat();
        let indexes = BTreeSet::from_iter(running.iter().map(|(attempt, _)| attempt.task.index));
        assert!(indexes.len() >= 2 && indexes.len() == running.len(), "{running:?}");
        fleet.running(2).len() == 3
    });
}

#[test]
fn skipped_steps_are_announced_when_only_one_replica_fits() {
    let keys = "rollout: { steps: [25%], hold: 20s }";
    let mut fleet = Fleet::with_gpus(&[1]);
    fleet.deploy("old", keys);
    let task = fleet.submit("new", keys);
    fleet.run_for(3);
    assert_eq!(fleet.env.state.tasks[&task].state, TaskState::Waiting);

    fleet.approve(&task);
    fleet.finish(&task);
    fleet.run_for(10);
    assert_eq!(fleet.count_events("and its steps are skipped"), 1);
    assert!(fleet.revision(2).progress.is_unproven);
}

#[test]
fn superseded_rollout_gives_back_the_replica_that_it_took() {
    let keys = "replicas: 3, rollout: { steps: [{ weight: 10%, approval: operator }], hold: 1s }";
    let mut fleet = Fleet::with_gpus(&[3]);
    fleet.deploy("old", keys);
    fleet.submit("new", keys);
    fleet.run_for(30);
    assert_eq!(fleet.running(1).len(), 2);

    fleet.deploy("old", keys);
    assert_eq!(fleet.running(1).len(), 3);
}

#[test]
fn canary_that_loses_the_only_spare_gpu_ends_instead_of_waiting_for_ever() {
    let keys = "ready: { within: 20s }, rollout: { steps: [25%], hold: 10m }";
    let mut fleet = Fleet::with_gpus(&[1, 1]);
    fleet.deploy("old", keys);
    fleet.env.wall_step_ms = 1_000;
    let task = fleet.submit("new", keys);
    fleet.run_until(|fleet| fleet.has_state(2, Canary));

    let (_, node) = fleet.running(2).remove(0);
    fleet.drain(&node, Some(1_000));
    fleet.run_until(|fleet| fleet.env.state.tasks[&task].state == TaskState::Failed);
    assert!(fleet.revision(2).reason.contains("no capacity") && fleet.has_state(1, Serving));
}

#[test]
fn autoscaled_revision_that_fills_the_fleet_is_replaced_one_replica_at_a_time() {
    let keys = "replicas: { min: 1, max: 4, target-concurrency: 1 }";
    let mut fleet = Fleet::with_gpus(&[4]);
    fleet.tamper = Box::new(|report| report.concurrency = if report.revision == 1 { 4 } else { 0 });
    fleet.deploy("old", keys);
    assert_eq!(fleet.running(1).len(), 4);

    let task = fleet.submit("new", keys);
    fleet.finish(&task);
    assert_eq!(fleet.weights[..4], [(250, 1), (333, 1), (500, 2), (666, 2)]);
}

#[test]
fn shadow_with_too_few_replicas_gets_fewer_copies() {
    let keys = "replicas: 3, rollout: { strategy: shadow, hold: 10m }";
    let mut fleet = Fleet::with_gpus(&[4]);
    fleet.deploy("old", keys);
    fleet.submit("new", keys);
    fleet.run_until(|fleet| fleet.has_state(2, Canary));

    assert_eq!(super::routes(&fleet.env.state)[0].revisions[1].mirror_permille, 333);
}

#[test]
fn rollout_that_waits_for_capacity_warns_and_the_wait_is_not_startup_time() {
    let mut fleet = Fleet::with_gpus(&[]);
    let task = fleet.submit("old", "replicas: 1");
    fleet.run_for(40);
    let wait_warning = |fleet: &Fleet| {
        let (state, deployment) = (&fleet.env.state, fleet.deployment());
        warnings::rollout_wait_warning(&fleet.soft_state, state, deployment, fleet.revision(1))
    };
    assert!(wait_warning(&fleet).unwrap().contains("revision 1 is waiting for capacity"));

    fleet.env.node("n1", &[]);
    fleet.env.devices("n1", 1);
    assert_eq!(wait_warning(&fleet), None);
    fleet.finish(&task);

    let (state, deployment) = (&fleet.env.state, fleet.deployment());
    let placed_at =
        state.tasks[&runyard_test_state::task("digits@1/replica[0]")].attempts[0].placed_at;
    let startup = warnings::last_startup_duration(state, &deployment.project, &deployment.name);
    assert!(startup.unwrap() <= state.clock.wall.since(placed_at), "{startup:?}");
}

#[test]
fn replicas_are_replaced_behind_a_gateway_that_only_counts_them() {
    let mut fleet = Fleet::with_gpus(&[2, 1]);
    fleet.tamper = Box::new(|report| report.replicas.clear());
    fleet.deploy("old", "replicas: 3");

    let task = fleet.submit("new", "replicas: 3");
    fleet.finish(&task);
    fleet.run_until(|fleet| fleet.running(2).len() == 3);
    assert_eq!(fleet.fewest_ready, 2);
}
