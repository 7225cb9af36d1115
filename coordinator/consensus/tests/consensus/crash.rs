//! Exhaustive tests of power failures and I/O errors on the simulated disk (F1-F4).

use std::path::Path;

use crate::common::{
    PEER, assert_prefix, check_after, config, dir, entry, found, live, net::Net, propose, start,
    start_with,
};
use runyard_consensus::{
    RaftConfig, RaftInput,
    sim::{CrashMode, DiskFault, SimDisk},
};
use runyard_testkit::case_step;

const ENTRIES: usize = 70;

/// Returns the size of the batch that `live` has in flight after `acked` entries were acknowledged.
fn batch(acked: usize) -> usize {
    (acked + 1 + acked % 3).min(ENTRIES) - acked
}

#[test]
fn f1_power_loss_at_any_disk_operation_loses_no_acked_entry() {
    let whole = SimDisk::new();
    let (acked, result) = live(&whole, ENTRIES);
    result.expect("nothing fails");
    assert_eq!(acked, ENTRIES);
    let names: Vec<_> = whole.files().into_iter().map(|(path, _)| path).collect();
    assert!(
        names.iter().filter(|path| path.to_string_lossy().ends_with(".snap")).count() == 2,
        "the history must have snapshots: {names:?}"
    );
    assert!(
        !names.iter().any(|path| path.ends_with("0000000000000001.log")),
        "the history must have cut the log: {names:?}"
    );
    for operation in 0..whole.operations() {
        let disk = SimDisk::new();
        disk.fail(operation, DiskFault::PowerCut);
        let (acked, result) = live(&disk, ENTRIES);
        assert!(result.is_err(), "operation {operation} was reached");
        for plan in [
            CrashMode::KeepNothing,
            CrashMode::KeepAll,
            CrashMode::Seeded(operation),
            CrashMode::Seeded(operation + 1_000_000),
            CrashMode::Seeded(operation + 2_000_000),
        ] {
            let what = format!("cut at operation {operation}, {plan:?}");
            check_after(&disk, &plan, acked, batch(acked), &what);
        }
    }
}

/// Returns a cluster with a leader, a connected follower and an isolated follower. Only the first
/// two hold the acknowledged entries.
fn two_of_three() -> (Net, [usize; 3]) {
    let mut net = Net::new(1, 0);
    net.rounds_until("an election", |net| net.leader().is_some());
    let leader = net.leader().expect("elected");
    let roles = [leader, (leader + 1) % 3, (leader + 2) % 3];
    net.isolate(&[roles[2]]);
    (net, roles)
}

/// One of the two connected peers restarts after a power failure, and then the other is killed. The
/// survivors must still have every acknowledged entry.
#[test]
fn f1_power_loss_of_leader_or_follower_at_any_operation_loses_no_acked_entry() {
    const COUNT: u64 = 24;
    for role in 0..2 {
        let (mut whole, roles) = two_of_three();
        let (struck, other) = (roles[role], roles[1 - role]);
        let first = whole.members[struck].disk.operations();
        whole.propose(0..COUNT);
        let (disk, acked) = (&whole.members[struck].disk, whole.acked.len());
        let is_snapshot = |path: &Path| path.extension().is_some_and(|kind| kind == "snap");
        let has_snapshot = disk.files().iter().any(|(path, _)| is_snapshot(path));
        assert!(has_snapshot && acked > 20, "{acked} were acknowledged");
        for operation in first..disk.operations() {
            for left in [CrashMode::KeepNothing, CrashMode::KeepAll] {
                println!("{}, operation {operation}, {left:?}", ["leader", "follower"][role]);
                let (mut net, _) = two_of_three();
                net.cut_power_at(struck, operation);
                net.propose(0..COUNT);
                assert!(net.members[struck].peer.is_none(), "the operation was reached");
                net.kill_with(struck, &left);
                net.restart(struck);
                net.kill(other);
                net.cut.clear();
                net.rounds_until("an election", |net| net.leader().is_some());
                // A leader learns what was committed earlier by committing an entry in its own
                // term.
                net.propose(COUNT..COUNT + 1);
                net.rounds_until("an answer", |net| net.acked.contains(&COUNT));
                net.settle();
                net.restart(other);
                net.settle();
            }
        }
    }
}

/// Returns a disk with some acknowledged entries and one batch that is written but not synced.
fn unsynced_batch() -> (SimDisk, usize) {
    let disk = SimDisk::new();
    found(&disk).expect("founded");
    let mut peer = start(&disk).expect("started");
    propose(&mut peer, 0..5).expect("works");
    // The next operation is the write, and the one after it is the sync.
    disk.fail(disk.operations() + 1, DiskFault::PowerCut);
    propose(&mut peer, 5..8).expect_err("the power goes at the sync");
    (disk, 5)
}

#[test]
fn f2_wal_recovers_from_last_record_torn_at_any_byte() {
    let (disk, acked) = unsynced_batch();
    let (bytes, _) = disk.unsynced();
    assert!(bytes > 3 * 512, "the record must have several sectors, it has {bytes} bytes");
    for count in (0..bytes).step_by(case_step(7)).chain([bytes]) {
        let what = format!("{count} of {bytes} bytes written");
        check_after(&disk, &CrashMode::Bytes(count), acked, 3, &what);
    }
}

#[test]
fn f2_every_subset_of_the_last_records_sectors() {
    let (disk, acked) = unsynced_batch();
    let (_, sectors) = disk.unsynced();
    assert!((4..=12).contains(&sectors), "{sectors} sectors");
    for kept in 0..1_u64 << sectors {
        check_after(
            &disk,
            &CrashMode::Sectors(kept),
            acked,
            3,
            &format!("sectors {kept:b} written"),
        );
    }
}

#[test]
fn f3_a_new_segments_name_and_bytes_are_durable_before_anything_in_it_is_acknowledged() {
    let disk = SimDisk::new();
    found(&disk).expect("founded");
    let mut peer = start(&disk).expect("started");
    let mut last_names = 0;
    let mut new_segments = 0;
    for number in 0..ENTRIES {
        propose(&mut peer, number..number + 1).expect("works");
        let names = disk.files().last().map(|(path, _)| path.clone());
        let names = names.map_or(0, |path| path.to_string_lossy().len()) + disk.files().len();
        if names != last_names {
            last_names = names;
            new_segments += 1;
        }
        check_after(
            &disk,
            &CrashMode::KeepNothing,
            number + 1,
            0,
            &format!("after entry {number}"),
        );
    }
    assert!(new_segments > 1);
}

#[test]
fn f3_the_last_segments_name_is_durable_even_if_nothing_syncs_the_directory_after_it() {
    let disk = SimDisk::new();
    found(&disk).expect("founded");
    let settings = || RaftConfig { snapshot_every_entries: 1_000_000, ..config(&dir(), PEER) };
    let mut peer = start_with(&disk, settings()).expect("started");
    // Without space for another reserve, the segment rotation is the last directory change. No
    // later directory sync can then hide a missing sync in the rotation.
    disk.set_capacity(Some(disk.used_bytes()));
    let mut acked = 0;
    loop {
        let effects = propose(&mut peer, acked..acked + 1).expect("a full disk is no error");
        match effects.replies[..] {
            [(_, Ok(_))] => acked += 1,
            _ => break,
        }
        let after = disk.crash(&CrashMode::KeepNothing);
        let again = start_with(&after, settings()).expect("starts on a full disk");
        assert_eq!(assert_prefix(&again.machine().entries, "last segment"), acked);
    }
    let segments =
        disk.files().into_iter().filter(|(path, _)| path.ends_with("0000000000000002.log"));
    assert_eq!(segments.count(), 1, "the log went on to its reserve");
}

#[test]
fn f4_an_io_error_at_any_operation_stops_the_peer_and_loses_nothing() {
    let whole = SimDisk::new();
    found(&whole).expect("founded");
    let first = whole.operations();
    drop(start(&whole).expect("started"));
    let (_, result) = live(&SimDisk::new(), ENTRIES);
    result.expect("nothing fails");
    let last = {
        let disk = SimDisk::new();
        live(&disk, ENTRIES).1.expect("nothing fails");
        disk.operations()
    };
    for operation in first..last {
        let disk = SimDisk::new();
        disk.fail(operation, DiskFault::Io);
        let (acked, result) = live(&disk, ENTRIES);
        assert!(result.is_err(), "operation {operation} failed and was noticed");
        // The process has exited but the machine is still up, so the data of the failed sync is
        // readable although not on disk. The next incarnation must not treat it as durable.
        let peer = start(&disk).unwrap_or_else(|error| panic!("operation {operation}: {error}"));
        let what = format!("I/O error at operation {operation}");
        let present = assert_prefix(&peer.machine().entries, &what);
        assert!(present >= acked, "{what}: {present} of {acked}");
        drop(peer);
        check_after(&disk, &CrashMode::KeepNothing, present, 0, &what);
    }
}

#[test]
fn restart_increments_incarnation_and_duplicates_no_entry() {
    let disk = SimDisk::new();
    found(&disk).expect("founded");
    for round in 1..=30 {
        let mut peer = start(&disk).expect("started");
        assert_eq!(peer.identity().incarnation, round as u64);
        let present = assert_prefix(&peer.machine().entries, "restart");
        assert_eq!(present, round - 1);
        let read = peer.step([RaftInput::Read { id: 1 }]).expect("works");
        assert!(matches!(read.reads[..], [(1, Ok(_))]), "{:?}", read.reads);
        let effects =
            peer.step([RaftInput::Propose { id: 9, data: entry(present) }]).expect("works");
        assert_eq!(effects.replies, [(9, Ok(round))]);
    }
}

#[test]
fn power_loss_while_several_segments_are_deleted_leaves_no_gap() {
    let has_segment = |disk: &SimDisk, sequence: u64| {
        disk.files().iter().any(|(path, _)| path.ends_with(format!("{sequence:016}.log")))
    };
    // Returns the number of entries and of disk operations before the step that compacts the WAL.
    let live_until_compaction = |disk: &SimDisk| {
        found(disk).expect("founded");
        let settings = RaftConfig { snapshot_every_entries: 100, ..config(&dir(), PEER) };
        let mut peer = start_with(disk, settings).expect("started");
        let last_step = (0..1_000).find_map(|acked| {
            let first = disk.operations();
            let has_failed = propose(&mut peer, acked..acked + 1).is_err();
            (has_failed || !has_segment(disk, 1)).then_some((acked, first))
        });
        last_step.expect("the WAL is compacted")
    };

    let whole = SimDisk::new();
    let (acked, first) = live_until_compaction(&whole);
    assert!(!has_segment(&whole, 2), "one step must delete several segments");
    for operation in first..whole.operations() {
        let disk = SimDisk::new();
        disk.fail(operation, DiskFault::PowerCut);
        live_until_compaction(&disk);
        for seed in 0..8 {
            let what = format!("cut at operation {operation}, seed {seed}");
            check_after(&disk, &CrashMode::Seeded(seed), acked, 1, &what);
        }
    }
}

/// Each segment must repeat the metadata of older ones, which are eventually deleted. This includes
/// a segment that a power failure left without a record.
#[test]
fn wal_does_not_depend_on_deleted_segments_after_power_loss() {
    for operation in 0.. {
        let disk = SimDisk::new();
        disk.fail(operation, DiskFault::PowerCut);
        let (_, lived) = live(&disk, 60);
        if lived.is_ok() {
            assert!(operation > 60, "there is an operation for each entry at least");
            return;
        }
        let disk = disk.crash(&CrashMode::KeepAll);
        let Ok(mut peer) = start(&disk) else { continue };
        let present = peer.machine().entries.len();
        for number in present..present + 80 {
            propose(&mut peer, number..number + 1).expect("the disk works again");
        }
        drop(peer);
        if let Err(error) = start(&disk.crash(&CrashMode::KeepNothing)) {
            panic!("after a power cut at operation {operation}: {error}");
        }
    }
}
