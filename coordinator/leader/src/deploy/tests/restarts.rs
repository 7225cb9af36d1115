//! Restarts and drains of replicas that serve.

use runyard_state::DeploymentAction::Restart;
use runyard_state::entity::TaskState;
use runyard_types::Cause;

use super::fleet::Fleet;

const UNREPLACED: &str = "stops before a replacement is ready";

/// Restarts the deployment, and checks that each replica is replaced.
fn restart(fleet: &mut Fleet) {
    let before = fleet.running(1);
    fleet.control(Restart).unwrap();
    fleet.run_for(40);

    let after = fleet.running(1);
    assert_eq!(after.len(), before.len());
    assert!(after.iter().all(|replica| !before.contains(replica)), "{after:?}");
}

#[test]
fn restart_with_a_spare_gpu_starts_each_replacement_first_and_reuses_indexes() {
    let mut fleet = Fleet::with_gpus(&[3]);
    fleet.deploy("server", "replicas: 2");
    let (crashed_long_ago, _) = fleet.running(1).remove(0);
    fleet.end(crashed_long_ago, Cause::Failure);
    fleet.deploy("server", "replicas: 2");

    restart(&mut fleet);
    restart(&mut fleet);
    assert_eq!((fleet.fewest_ready, fleet.count_events(UNREPLACED)), (2, 0));
    assert!(fleet.running(1).iter().all(|(attempt, _)| attempt.task.index <= Some(2)));
}

#[test]
fn restart_without_room_goes_one_at_a_time_and_warns() {
    let mut fleet = Fleet::with_gpus(&[3]);
    fleet.deploy("server", "replicas: 3");

    restart(&mut fleet);
    assert_eq!((fleet.fewest_ready, fleet.count_events(UNREPLACED)), (2, 3));
}

#[test]
fn restart_is_given_up_if_the_replacement_fails() {
    let mut fleet = Fleet::with_gpus(&[2]);
    fleet.deploy("server", "replicas: 1");
    let before = fleet.running(1);
    fleet.tamper = Box::new(|report| {
        report.replicas.iter_mut().skip(1).for_each(|replacement| replacement.ready = false);
    });

    fleet.control(Restart).unwrap();
    fleet.run_until(|fleet| fleet.running(1).len() == 2);
    let (replacement, _) = fleet.running(1).remove(1);
    fleet.end(replacement, Cause::Failure);
    fleet.run_for(20);

    assert_eq!(fleet.running(1), before);
    assert_eq!(fleet.count_events("the restart was given up"), 1);
}

#[test]
fn drain_moves_the_only_replica_without_downtime() {
    let mut fleet = Fleet::with_gpus(&[1, 1]);
    fleet.deploy("server", "replicas: 1");
    let (_, node) = fleet.running(1).remove(0);

    fleet.drain(&node, None);
    fleet.run_for(20);
    let running = fleet.running(1);
    assert!(running.len() == 1 && running[0].1 != node, "{running:?}");
    assert_eq!(fleet.fewest_ready, 1);
}

#[test]
fn drain_without_room_keeps_the_only_replica_until_its_deadline_and_then_warns() {
    let mut fleet = Fleet::with_gpus(&[1]);
    fleet.deploy("server", "replicas: 1");

    fleet.drain("n1", Some(30_000));
    fleet.run_for(20);
    assert_eq!((fleet.running(1).len(), fleet.count_events(UNREPLACED)), (1, 0));
    fleet.run_for(20);
    assert_eq!(fleet.count_events("the revision has no other replica"), 1);
}

#[test]
fn unhealthy_replica_is_restarted_unless_it_is_busy() {
    let mut fleet = Fleet::with_gpus(&[2]);
    fleet.deploy("server", "replicas: 2");

    for (busy, expected_attempts) in [(true, [1, 1]), (false, [2, 1])] {
        fleet.tamper = Box::new(move |report| {
            for health in &mut report.replicas {
                if health.task.ends_with("[0]") && health.attempt == 1 {
                    (health.unhealthy, health.busy) = ("/health answered 500".into(), busy);
                }
            }
        });
        fleet.run_for(10);
        let attempts = Vec::from_iter(fleet.running(1).iter().map(|(attempt, _)| attempt.number));
        assert_eq!(attempts, expected_attempts);
    }
}

#[test]
fn restart_delay_grows_with_crashes_and_resets_after_a_healthy_period() {
    let mut fleet = Fleet::with_gpus(&[1]);
    fleet.deploy("server", "replicas: 1");
    let crash = |fleet: &mut Fleet| {
        fleet.run_until(|fleet| !fleet.running(1).is_empty());
        let (attempt, _) = fleet.running(1).remove(0);
        fleet.end(attempt.clone(), Cause::Failure);

        let state = &fleet.env.state;
        let task = &state.tasks[&attempt.task];
        assert_eq!(task.state, TaskState::Queued);
        (task.not_before.0 - state.clock.elapsed.0).div_ceil(1_000)
    };

    assert_eq!([(); 3].map(|()| crash(&mut fleet)), [2, 4, 8]);
    fleet.run_until(|fleet| !fleet.running(1).is_empty());
    // The fixture's wall clock is the number of commands times this.
    fleet.env.wall_step_ms = 10_000;
    assert_eq!(crash(&mut fleet), 2);
}
