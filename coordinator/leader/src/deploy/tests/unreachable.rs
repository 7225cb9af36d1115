//! Replicas on a node that is out of contact.

use std::sync::Arc;

use runyard_state::entity::{Liveness, Quota};
use runyard_state::{Command, SetLiveness};
use runyard_types::ProjectName;

use super::fleet::Fleet;
use crate::soft_state::LeaderSoftState;

/// Returns a fleet with one replica, whose node this leader has not heard for `silent_ms`, and that node.
fn with_silent_node(gpus: &[u32], silent_ms: u64) -> (Fleet, String) {
    let mut fleet = Fleet::with_gpus(gpus);
    fleet.soft_state = LeaderSoftState::with_clock(move || silent_ms);
    super::open(&fleet.soft_state);
    fleet.deploy("server", "replicas: 1");

    let (_, node) = fleet.running(1).remove(0);
    set_liveness(&mut fleet, &node, Liveness::Unreachable);
    fleet.tamper = Box::new(|report| {
        report.replicas.iter_mut().for_each(|health| health.unreachable = health.attempt == 1);
    });
    (fleet, node)
}

fn set_liveness(fleet: &mut Fleet, node: &str, liveness: Liveness) {
    fleet.env.ok(Command::SetLiveness(SetLiveness { node: node.parse().unwrap(), liveness }));
}

fn add_gateway(fleet: &mut Fleet, node: &str) {
    let name: runyard_types::NodeName = node.parse().unwrap();
    Arc::make_mut(fleet.env.state.nodes.get_mut(&name).unwrap()).gateway = "127.0.0.1:81".into();
}

#[test]
fn unreachable_replica_is_replaced_at_once_despite_a_full_quota_and_its_dead_gateway() {
    let (mut fleet, node) = with_silent_node(&[1, 1], 10_000);
    let quota = Quota { gpus: Some(1), ..Quota::default() };
    fleet.env.state.quotas.insert_mut(ProjectName::default_project(), quota);
    add_gateway(&mut fleet, &node);
    let (old, _) = fleet.running(1).remove(0);

    fleet.run_for(4);
    assert_ne!(fleet.running(1)[0].1, node);
    assert!(
        fleet.env.state.attempt(&old).unwrap().1.stop.is_some(),
        "it stops if its node returns"
    );
}

#[test]
fn replica_stays_unless_the_leader_and_every_gateway_have_lost_it() {
    for case in ["reached", "new leader", "node is back", "no report", "no gateway"] {
        let silent_ms = if case == "new leader" { 9_999 } else { 60_000 };
        let (mut fleet, node) = with_silent_node(&[1, 1], silent_ms);
        match case {
            "reached" => fleet.tamper = Box::new(|_| {}),
            "node is back" => set_liveness(&mut fleet, &node, Liveness::Ready),
            "no report" => add_gateway(&mut fleet, if node == "n1" { "n2" } else { "n1" }),
            "no gateway" => set_liveness(&mut fleet, "gateway", Liveness::Unreachable),
            _ => {}
        }

        fleet.run_for(5);
        assert_eq!(fleet.count_events("attempt.lost"), 0, "{case}");
    }
}

#[test]
fn unreachable_replica_is_kept_if_its_node_returns_before_there_is_capacity() {
    let (mut fleet, node) = with_silent_node(&[1], 10_000);
    let before = fleet.running(1);
    fleet.run_for(5);
    set_liveness(&mut fleet, &node, Liveness::Ready);
    fleet.run_for(5);

    assert_eq!(fleet.running(1), before);
    assert_eq!(["attempt.lost", "attempt.kept"].map(|name| fleet.count_events(name)), [1, 1]);
}

#[test]
fn unreachable_replica_of_a_starting_revision_is_replaced() {
    let mut fleet = Fleet::with_gpus(&[1, 1]);
    fleet.soft_state = LeaderSoftState::with_clock(|| 10_000);
    super::open(&fleet.soft_state);
    fleet.tamper = Box::new(|report| {
        report.replicas.iter_mut().for_each(|health| health.unreachable = health.attempt == 1);
        report.ready = report.replicas.iter().any(|health| !health.unreachable);
    });
    let task = fleet.submit("server", "replicas: 1");
    fleet.run_for(5);

    let (_, node) = fleet.running(1).remove(0);
    set_liveness(&mut fleet, &node, Liveness::Unreachable);
    fleet.finish(&task);
}
