//! Tests of disaster recovery: bootstrapping a cluster from a saved state, or from one peer's data
//! when all others are lost.

use std::sync::Arc;

use crate::common::net::{Net, PEERS};
use crate::common::{GROUP, Ledger, PEER, config, dir, entry, found, founding, propose, start};
use runyard_consensus::{
    BootstrapConfig, LockstepPeer, MembershipChange, RaftRole, RecoveredPeer, StartError,
    StateMachine as _, discard_unstarted, init_from_snapshot, salvage,
    sim::{CrashMode, DiskFault, SimDisk},
};

const LIFE: u64 = 1_797_500_000_000_000;

fn remains(disk: &SimDisk, who: usize) -> Result<RecoveredPeer<Ledger>, StartError> {
    salvage(config(&dir(), PEERS[who]), Arc::new(disk.clone()), Ledger::default())
}

/// Returns a cluster of three whose peers are all down, the follower to recover from, and the
/// number of acknowledged entries.
fn lost(seed: u64) -> (Net, usize, usize) {
    let mut net = Net::new(seed, 0);
    net.propose(0..70);
    net.settle();
    let last = (0..3).find(|who| net.leader() != Some(*who)).expect("two follow");
    let acked = net.acked.len();
    assert!(acked > 50, "{acked}");
    (0..3).for_each(|who| net.kill(who));
    (net, last, acked)
}

#[test]
fn last_survivor_rebootstraps_with_all_acked_entries_and_others_rejoin() {
    let (mut net, last, acked) = lost(5);
    let disk = net.members[last].disk.clone();
    let found = remains(&disk, last).expect("it is whole");
    assert_eq!(found.machine.entries.len(), acked);
    assert_eq!(found.identity.generation, 1);
    assert!(found.commit > 1 && found.commit <= found.last_index, "{found:?}");
    assert!(
        matches!(remains(&disk, last), Err(StartError::Locked { .. })),
        "nobody else may have it open"
    );
    let low = found.last_index;
    assert!(matches!(found.rebootstrap(low), Err(StartError::Config { name: "generation", .. })));

    remains(&disk, last).expect("nothing was changed").rebootstrap(LIFE).expect("begun");
    net.restart(last);
    let peer = net.peer(last);
    assert_eq!((peer.status().role, peer.identity().generation), (RaftRole::Leader, LIFE));
    assert!(peer.status().members.is_sole_member(PEERS[last]) && peer.status().term > LIFE);
    assert_eq!(peer.machine().entries.len(), acked);
    net.propose(1_000..1_030);
    assert!((1_000..1_030).all(|id| net.acked.contains(&id)), "alone it goes on");

    net.enter(PEERS[3], &PEERS[..3]);
    net.change(2_000, MembershipChange::Add(PEERS[3]));
    net.propose(3_000..3_100);
    net.settle();
    assert_eq!(net.entries(3), net.entries(last));
}

#[test]
fn f1_power_loss_during_rebootstrap_leaves_old_or_new_generation() {
    let (net, last, acked) = lost(6);
    let disk = &net.members[last].disk;
    let begin = |disk: &SimDisk| remains(disk, last)?.rebootstrap(LIFE);
    let whole = disk.crash(&CrashMode::KeepAll);
    let before = whole.operations();
    begin(&whole).expect("nothing fails");
    let (mut old, mut new) = (0, 0);
    for operation in before..whole.operations() {
        let cut = disk.crash(&CrashMode::KeepAll);
        cut.fail(operation, DiskFault::PowerCut);
        assert!(begin(&cut).is_err(), "operation {operation} was reached");
        for plan in [CrashMode::KeepNothing, CrashMode::KeepAll, CrashMode::Seeded(operation)] {
            let what = format!("cut at operation {operation}, {plan:?}");
            let left = cut.crash(&plan);
            let found = remains(&left, last).unwrap_or_else(|error| panic!("{what}: {error}"));
            assert_eq!(found.machine.entries.len(), acked, "{what}");
            match found.identity.generation {
                1 => old += 1,
                LIFE => new += 1,
                other => panic!("{what}: generation {other}"),
            }
            drop(found);
            let config = config(&dir(), PEERS[last]);
            let peer = LockstepPeer::start(config, Arc::new(left), Ledger::default());
            let peer = peer.unwrap_or_else(|error| panic!("{what}: {error}"));
            let is_alone = peer.status().members.is_sole_member(PEERS[last]);
            assert_eq!(is_alone, peer.identity().generation == LIFE, "{what}");
        }
    }
    assert!(old > 0 && new > 0, "{old} old, {new} new");
}

#[test]
fn f1_init_from_snapshot_can_be_retried_after_power_loss() {
    let founding = BootstrapConfig { generation: LIFE, ..founding(PEER, &[PEER]) };
    let begin = |disk: &SimDisk| init_from_snapshot(&dir(), disk, &founding, &[]);
    let whole = SimDisk::new();
    begin(&whole).expect("nothing fails");
    let mut made = 0;
    for operation in 0..whole.operations() {
        let cut = SimDisk::new();
        cut.fail(operation, DiskFault::PowerCut);
        assert!(begin(&cut).is_err(), "operation {operation} was reached");
        for plan in [CrashMode::KeepNothing, CrashMode::KeepAll, CrashMode::Seeded(operation)] {
            let what = format!("cut at operation {operation}, {plan:?}");
            let left = cut.crash(&plan);
            // The WAL may be complete although the caller saw an error.
            made += usize::from(matches!(begin(&left), Err(StartError::NotEmpty { .. })));
            discard_unstarted(&dir(), &left).unwrap_or_else(|error| panic!("{what}: {error}"));
            begin(&left).unwrap_or_else(|error| panic!("{what}: {error}"));
            let peer = start(&left).unwrap_or_else(|error| panic!("{what}: {error}"));
            assert_eq!(peer.identity().generation, LIFE, "{what}");
            drop(peer);
            discard_unstarted(&dir(), &left).expect("it has nothing to do");
            start(&left).expect("one that was started stays");
        }
    }
    assert!(made > 0, "no cut came after the log was made");
}

#[test]
fn snapshot_bootstraps_single_peer_cluster() {
    let before = SimDisk::new();
    found(&before).expect("founded");
    let mut peer = start(&before).expect("started");
    propose(&mut peer, 0..30).expect("works");
    let state = (peer.machine().snapshot())();

    let disk = SimDisk::new();
    let anew = BootstrapConfig { generation: LIFE, ..founding(PEER, &[PEER]) };
    let several = BootstrapConfig { voters: PEERS.to_vec(), peer: PEERS[0], ..anew };
    assert!(matches!(
        init_from_snapshot(&dir(), &disk, &several, &state),
        Err(StartError::Config { name: "voters", .. })
    ));
    init_from_snapshot(&dir(), &disk, &anew, &state).expect("begun");
    let again = init_from_snapshot(&dir(), &disk, &anew, &state);
    assert!(matches!(again, Err(StartError::NotEmpty { .. })), "{again:?}");
    let after = start(&disk.crash(&CrashMode::KeepNothing)).expect("all of it is durable");
    assert_eq!((after.identity().cluster_id, after.machine().entries.len()), (GROUP, 30));
    // Write enough for the peer to take its own snapshots and rotate segments.
    for next in (30..150).step_by(10) {
        let mut peer = start(&disk).expect("started");
        propose(&mut peer, next..next + 10).expect("works");
    }
    let peer = start(&disk).expect("started");
    assert_eq!(peer.identity().generation, LIFE);
    let entries = &peer.machine().entries;
    assert!((0..150).all(|number| entries[number] == entry(number)));
}
