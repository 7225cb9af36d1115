//! A deployment's health, and the reports of its outages.

use runyard_proto::agent::RecentAnswers;
use runyard_state::entity::Liveness;
use runyard_state::{Command, DeploymentAction, ReportOutage, SetLiveness};
use runyard_types::Cause;
use runyard_types::states::DeploymentHealth::{
    self, Asleep, Degraded, Down, Failing, Healthy, Waiting,
};

use super::fleet::Fleet;
use crate::deploy::health::{HealthVerdict, current_health};
use crate::soft_state::LeaderSoftState;

const FROM_ZERO: &str = "replicas: { min: 0, max: 1, target-concurrency: 1, scale-down-after: 5s }";

fn serving(keys: &str) -> Fleet {
    let mut fleet = Fleet::with_gpus(&[4]);
    fleet.deploy("server", keys);
    fleet
}

fn verdict(fleet: &Fleet) -> Option<HealthVerdict> {
    let state = &fleet.env.state;
    current_health(&fleet.soft_state, state, state.clock.elapsed, fleet.deployment())
}

#[track_caller]
fn assert_health(fleet: &Fleet, health: DeploymentHealth, text: &str) {
    let found = verdict(fleet).expect("a verdict");
    assert!(found.health == health && found.reason.contains(text), "{found:?}");
}

/// Returns the numbers of reported outages and recoveries.
fn reported(fleet: &Fleet) -> [usize; 2] {
    ["deployment.down", "deployment.recovered"].map(|name| fleet.count_events(name))
}

/// Lets time pass with one request at the gateway, whose probes pass or fail.
fn probe_for(fleet: &mut Fleet, seconds: u32, ready: bool) {
    fleet.tamper = Box::new(move |report| {
        report.concurrency = 1;
        report.ready &= ready;
        report.replicas.iter_mut().for_each(|replica| replica.ready = ready);
    });
    fleet.run_for(seconds);
}

/// Lets time pass while the gateway reports these recent answers of revision 1, and none of others.
fn answer(fleet: &mut Fleet, seconds: u32, served: u32, server_errors: u32) {
    let recent = RecentAnswers { served, server_errors, ..RecentAnswers::default() };
    fleet.tamper = Box::new(move |report| report.recent = (report.revision == 1).then_some(recent));
    fleet.run_for(seconds);
}

#[test]
fn outage_and_recovery_are_reported_once_also_across_leaders() {
    let mut fleet = serving("replicas: 1");
    probe_for(&mut fleet, 30, false);
    assert_health(&fleet, Down, "0/1 replicas ready; replica 0 on node n1 is not ready");
    assert_eq!(reported(&fleet), [1, 0]);

    fleet.soft_state = super::session();
    fleet.run_for(60);
    let (project, deployment) = fleet.env.state.deployments.first().unwrap().0.clone();
    let repeated = ReportOutage {
        project,
        deployment,
        is_down: true,
        reason: String::new(),
        has_only_waited: false,
    };
    assert!(fleet.env.apply(Command::ReportOutage(Box::new(repeated))).outcome.is_err());

    probe_for(&mut fleet, 5, true);
    assert_health(&fleet, Degraded, "it was down");
    fleet.run_for(30);
    assert_health(&fleet, Healthy, "1/1 replicas ready");
    assert_eq!(reported(&fleet), [1, 1]);
}

#[test]
fn crash_loop_does_not_flood_and_short_restarts_are_no_outage() {
    for (down, up, expected) in [(10, 5, [1, 0]), (40, 90, [2, 1]), (10, 40, [0, 0])] {
        let mut fleet = serving("replicas: 1");
        for _ in 0..5 {
            probe_for(&mut fleet, down, false);
            probe_for(&mut fleet, up, true);
        }
        assert_eq!(reported(&fleet), expected, "down for {down}s, up for {up}s");
    }
}

#[test]
fn answers_count_although_every_replica_is_ready() {
    let mut fleet = serving("replicas: 1");
    for ([served, server_errors, unanswered, unavailable], health) in [
        ([0, 0, 3, 0], Down),
        ([0, 0, 1, 0], Degraded),
        ([50, 0, 50, 0], Degraded),
        ([0, 0, 0, 50], Degraded),
        ([0, 50, 0, 0], Down),
        ([1, 50, 0, 0], Degraded),
        ([99, 0, 1, 0], Healthy),
    ] {
        let recent = Some(RecentAnswers { served, server_errors, unanswered, unavailable });
        fleet.tamper = Box::new(move |report| report.recent = recent);
        fleet.run_for(1);
        assert_health(&fleet, health, "1/1 replicas ready");
    }
}

#[test]
fn server_that_has_only_failed_is_failing_after_its_clients_have_left() {
    let mut fleet = serving("replicas: 1");
    for (successes, errors, health) in [(0, 2, Healthy), (0, 12, Failing), (1, 12, Healthy)] {
        fleet.tamper = Box::new(move |report| {
            report.outcomes =
                [("success".into(), successes), ("server_error".into(), errors)].into();
        });
        fleet.run_for(60);
        assert_health(&fleet, health, "1/1 replicas ready");
    }
    assert_eq!(reported(&fleet), [0, 0]);
}

#[test]
fn outage_of_a_ready_server_ends_with_a_served_request_or_a_new_revision_but_not_with_silence() {
    for is_replaced in [false, true] {
        let mut fleet = serving("replicas: 1");
        answer(&mut fleet, 30, 0, 50);
        answer(&mut fleet, 120, 0, 0);
        assert_health(&fleet, Degraded, "it was down, and no request has succeeded since");
        assert_eq!(reported(&fleet), [1, 0]);

        if is_replaced {
            fleet.deploy("new", "replicas: 1");
        } else {
            answer(&mut fleet, 1, 1, 0);
        }
        answer(&mut fleet, 35, 0, 0);
        assert_health(&fleet, Healthy, "1/1 replicas ready");
        assert_eq!(reported(&fleet), [1, 1], "replaced: {is_replaced}");
    }
}

#[test]
fn failures_of_the_replaced_revision_do_not_prolong_the_outage() {
    let mut fleet = serving("replicas: 1");
    answer(&mut fleet, 30, 0, 50);

    fleet.deploy("new", "replicas: 1");
    answer(&mut fleet, 10, 0, 50);
    answer(&mut fleet, 35, 0, 0);

    assert_eq!(reported(&fleet), [1, 1]);
}

#[test]
fn failures_without_an_outage_do_not_prolong_a_later_one() {
    let mut fleet = serving("replicas: 1");
    answer(&mut fleet, 20, 0, 3);
    answer(&mut fleet, 60, 0, 0);
    assert_eq!(reported(&fleet), [0, 0]);

    probe_for(&mut fleet, 30, false);
    probe_for(&mut fleet, 35, true);

    assert_eq!(reported(&fleet), [1, 1]);
}

#[test]
fn reason_names_the_node_of_a_missing_replica() {
    let mut fleet = serving("replicas: 2");
    fleet.end(fleet.running(1).remove(0).0, Cause::Failure);
    assert_health(&fleet, Degraded, "1/2 replicas ready; replica 0 ended on node n1: killed");

    probe_for(&mut fleet, 1, false);
    let (node, liveness) = ("n1".parse().unwrap(), Liveness::Unreachable);
    fleet.env.ok(Command::SetLiveness(SetLiveness { node, liveness }));
    assert_health(&fleet, Down, "replica 1 is on node n1, which is unreachable");
}

#[test]
fn warm_revision_keeps_the_deployment_up() {
    let mut fleet = serving("keep-warm: 1h");
    fleet.deploy("new", "keep-warm: 1h");
    fleet.end(fleet.running(2).remove(0).0, Cause::Failure);
    assert_health(&fleet, Degraded, "0/1 replicas ready");
}

#[test]
fn first_start_and_new_leader_give_no_verdict() {
    let mut fleet = Fleet::with_gpus(&[1]);
    fleet.submit("server", "replicas: 1");
    probe_for(&mut fleet, 50, false);
    assert_eq!((verdict(&fleet), reported(&fleet)), (None, [0, 0]));

    probe_for(&mut fleet, 10, true);
    fleet.soft_state = LeaderSoftState::with_clock(|| 0);
    assert_eq!(verdict(&fleet), None);
    fleet.soft_state = LeaderSoftState::with_clock(|| 60_000);
    assert_health(&fleet, Down, "no gateway is in contact");
}

#[test]
fn cold_start_is_no_outage_until_it_fails_and_scaling_to_zero_is_no_recovery() {
    let mut fleet = serving(FROM_ZERO);
    fleet.run_for(40);
    assert_health(&fleet, Asleep, "scaled to zero");
    probe_for(&mut fleet, 50, false);
    assert_health(&fleet, Waiting, "starting from zero");
    assert_eq!(reported(&fleet), [0, 0]);

    fleet.end(fleet.running(1).remove(0).0, Cause::Failure);
    fleet.run_for(30);
    fleet.tamper = Box::new(|report| report.replicas.iter_mut().for_each(|it| it.ready = false));
    fleet.run_for(60);
    assert_health(&fleet, Degraded, "scaled to zero; it was down");
    fleet.soft_state = super::session();
    fleet.run_for(60);
    assert_eq!(reported(&fleet), [1, 0]);
}

#[test]
fn webhook_that_is_added_without_a_new_revision_hears_of_outages() {
    let mut fleet = serving("replicas: 1");
    fleet.deploy("server", "replicas: 1 }\nnotify: { url: HOOK, events: [alarm]");
    assert_eq!(fleet.deployment().revisions.len(), 1);

    probe_for(&mut fleet, 30, false);
    probe_for(&mut fleet, 35, true);
    assert_eq!(fleet.env.state.ci.outbox.size(), 2);
}

#[test]
fn planned_stop_on_one_gpu_is_down_but_no_outage_until_the_replica_crashes() {
    for revision in [1, 2] {
        let mut fleet = Fleet::with_gpus(&[1]);
        fleet.deploy("server", "replicas: 1");
        if revision == 1 {
            fleet.control(DeploymentAction::Restart).unwrap();
        } else {
            fleet.submit("new", "replicas: 1");
        }
        fleet.run_until(|fleet| fleet.running(1).is_empty());
        // A real leader observes after every change, and this one only once a second.
        let state = &fleet.env.state;
        crate::deploy::outage::report_command(
            &fleet.soft_state,
            state,
            state.clock.elapsed,
            fleet.deployment(),
        );
        probe_for(&mut fleet, 45, false);
        assert_health(&fleet, Down, "");
        assert_eq!(reported(&fleet), [0, 0], "revision {revision}");

        fleet.end(fleet.running(revision).remove(0).0, Cause::Failure);
        fleet.run_for(30);
        assert_eq!(reported(&fleet), [1, 0], "revision {revision}");
    }
}

#[test]
fn sleeping_model_is_down_only_without_a_gateway_or_once_a_request_has_waited_in_vain() {
    let mut fleet = serving(FROM_ZERO);
    fleet.run_for(20);
    fleet.soft_state = LeaderSoftState::with_clock(|| 60_000);
    assert_health(&fleet, Down, "no gateway");

    fleet.soft_state = super::session();
    fleet.env.wall_step_ms = 1_000;
    fleet.drain("n1", None);
    probe_for(&mut fleet, 120, true);
    assert_health(&fleet, Waiting, "a replica waits for its turn");
    assert_eq!(reported(&fleet), [0, 0]);

    let recent = Some(RecentAnswers { unavailable: 1, ..RecentAnswers::default() });
    fleet.tamper = Box::new(move |report| report.recent = recent);
    fleet.run_for(1);
    assert_health(&fleet, Down, "1/1 recent requests failed");
    assert_eq!(reported(&fleet), [1, 0]);
}

#[test]
fn outage_of_a_model_that_only_waited_ends_in_sleep() {
    for has_new_leader in [false, true] {
        let mut fleet = serving(FROM_ZERO);
        fleet.run_for(20);
        fleet.drain("n1", None);
        probe_for(&mut fleet, 60, true);
        let recent = Some(RecentAnswers { unavailable: 1, ..RecentAnswers::default() });
        fleet.tamper = Box::new(move |report| report.recent = recent);
        fleet.run_for(1);
        assert_eq!(reported(&fleet), [1, 0]);

        if has_new_leader {
            fleet.soft_state = super::session();
        }
        fleet.tamper = Box::new(|_| {});
        fleet.run_for(60);
        assert_health(&fleet, Asleep, "scaled to zero");
        assert_eq!(reported(&fleet), [1, 1], "new leader: {has_new_leader}");
    }
}

#[test]
fn min_that_cannot_be_met_is_down_without_any_request() {
    let mut fleet = serving("replicas: { min: 1, max: 2, target-concurrency: 1 }");
    fleet.drain("n1", None);
    fleet.end(fleet.running(1).remove(0).0, Cause::Error);
    fleet.run_for(65);

    assert_health(&fleet, Down, "0/1 replicas ready");
    assert_eq!(reported(&fleet), [1, 0]);
}

#[test]
fn release_of_a_sleeping_model_on_one_gpu_is_waiting() {
    let mut fleet = Fleet::with_gpus(&[1]);
    fleet.deploy("server", FROM_ZERO);
    fleet.run_for(20);

    fleet.submit("new", FROM_ZERO);
    probe_for(&mut fleet, 60, false);

    assert_health(&fleet, Waiting, "starting from zero");
    assert_eq!(reported(&fleet), [0, 0]);
}
