//! Tests how the leader presents shared devices to the scheduler.

use runyard_scheduler::ClusterSnapshot;
use runyard_state::{Command, ReportWorkers, WorkerStep};
use runyard_test_state::{StateFixture, task};
use runyard_types::{AttemptKey, WorkerKey};

use crate::scheduling::placement::{cluster_snapshot, without_allocations, without_attempts};

/// Returns a node whose only device is shared by `s-1/a` with 0.5 and `s-1/b` with 20 of 80 GiB.
fn shared() -> (StateFixture, AttemptKey) {
    let mut env = StateFixture::new();
    env.node("n1", &[]);
    env.devices("n1", 1);
    env.submit(
        "version: 3\nname: s\nstages:\n  a: { run: x, resources: { gpu: 0.5 } }\n  \
         b: { run: x, resources: { gpu: { share: 20GiB } } }\n",
    );
    let [first, _] = ["s-1/a", "s-1/b"].map(|key| {
        env.queue(key, Vec::new());
        env.place_on(key, "n1:0")
    });
    (env, first)
}

fn shares(fleet: &ClusterSnapshot) -> Vec<u32> {
    let devices = fleet.nodes.values().flat_map(|node| &node.devices);
    devices.flat_map(|device| &device.shares).map(|share| share.thousandths).collect()
}

#[test]
fn removing_a_sharer_from_the_snapshot_keeps_its_neighbour() {
    let (env, _) = shared();
    let fleet = cluster_snapshot(&env.state);
    assert_eq!(shares(&fleet), [500, 250]);
    assert_eq!(
        shares(&without_attempts(&env.state, fleet.clone(), |key, _| *key == task("s-1/a"))),
        [250]
    );
    assert!(shares(&without_allocations(fleet)).is_empty());
}

#[test]
fn wedged_sharer_withholds_the_device() {
    let (mut env, attempt) = shared();
    let step = WorkerStep::Wedged { reason: "python survived SIGKILL".into() };
    let items = vec![(WorkerKey { attempt, rank: 0 }, step)];
    env.ok(Command::ReportWorkers(ReportWorkers { node: "n1".parse().expect("a name"), items }));
    let fleet = cluster_snapshot(&env.state);
    let device = &fleet.nodes.values().next().expect("a node").devices[0];
    assert_eq!(device.withheld_reason.as_deref(), Some("a process cannot be killed"));
    assert_eq!(shares(&fleet), [250]);
}
