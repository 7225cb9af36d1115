//! Tests of a single peer with its threads, on real files and on the simulated disk.

use std::{
    io,
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
        mpsc,
    },
    time::Duration,
};

use crate::common::{GROUP, Ledger, PEER, assert_prefix, config, dir, entry, found, founding};
use runyard_consensus::{
    DirLock, Disk, DiskFile, DiskState, LockError, OsDisk, PeerId, ProposeError, RaftConfig,
    RaftHandle, RaftRole, ReadError, StartError, init,
    sim::{CrashMode, DiskFault, SimDisk},
    start,
};
use runyard_testkit::{scaled_timeout, wait_for};

const PATIENCE: Duration = Duration::from_secs(60);

type Published = Arc<Mutex<Vec<Vec<u8>>>>;

fn run(
    config: RaftConfig,
    disk: Arc<dyn Disk>,
) -> Result<(RaftHandle<usize>, Published), StartError> {
    let published = Published::default();
    let ledger = Ledger { published: Some(published.clone()), ..Ledger::default() };
    let handle = start(config, disk, ledger)?;
    Ok((handle, published))
}

fn on_files(dir: &Path) -> (RaftHandle<usize>, Published) {
    let config = RaftConfig { snapshot_every_entries: 50, ..config(dir, PEER) };
    let (handle, published) = run(config, Arc::new(OsDisk)).expect("started");
    assert!(handle.wait_ready(scaled_timeout(PATIENCE)), "{:?}", handle.status());
    (handle, published)
}

fn propose(handle: &RaftHandle<usize>, data: Vec<u8>) -> Result<usize, ProposeError> {
    let (answer, answered) = mpsc::channel();
    handle.propose(data, Box::new(move |reply| answer.send(reply).expect("somebody waits")));
    answered.recv_timeout(scaled_timeout(PATIENCE)).expect("every proposal is answered")
}

fn until(
    handle: &RaftHandle<usize>,
    what: &str,
    done: impl Fn(&runyard_consensus::RaftStatus) -> bool,
) {
    wait_for(what, PATIENCE, || {
        let status = handle.status();
        done(&status).then_some(()).ok_or_else(|| format!("{status:?}"))
    });
}

/// Waits until the reserve segment exists and its directory entry is durable.
fn await_reserve(disk: &SimDisk) {
    wait_for("the reserve", PATIENCE, || {
        let durable = disk.crash(&CrashMode::KeepNothing);
        durable.bytes(&dir().join("reserve.log")).map_err(|_| format!("{:?}", disk.files()))
    });
}

#[test]
fn single_peer_cluster_serves_and_persists_across_restarts() {
    let temp = tempfile::tempdir().expect("a directory");
    let dir = temp.path().join("peer");
    init(&dir, &OsDisk, &founding(PEER, &[PEER])).expect("founded");
    for round in 0..3 {
        let (handle, published) = on_files(&dir);
        let before = assert_prefix(&published.lock().expect("no panic"), "restart");
        assert_eq!(before, round * 100);
        for number in before..before + 100 {
            assert_eq!(propose(&handle, entry(number)), Ok(number + 1));
            // A caller that has the reply must see its effect.
            assert_eq!(published.lock().expect("no panic").len(), number + 1);
        }
        let status = handle.status();
        assert_eq!(
            (status.role, status.identity.incarnation),
            (RaftRole::Leader, round as u64 + 1)
        );
        assert!(status.last_durable >= 100 * (round as u64 + 1));
        until(&handle, "a snapshot", |status| status.snapshot_index > before as u64);
        handle.shutdown();
    }
}

#[test]
fn many_proposers_at_once_share_syncs_and_all_are_answered() {
    let temp = tempfile::tempdir().expect("a directory");
    let dir = temp.path().join("peer");
    init(&dir, &OsDisk, &founding(PEER, &[PEER])).expect("founded");
    let (handle, published) = on_files(&dir);
    let (answer, answers) = mpsc::channel();
    for number in 0..2_000_usize {
        let answer = answer.clone();
        let data = number.to_le_bytes().to_vec();
        handle.propose(data, Box::new(move |reply| answer.send(reply).expect("waited for")));
    }
    let mut replies: Vec<usize> = (0..2_000)
        .map(|_| {
            answers.recv_timeout(scaled_timeout(PATIENCE)).expect("answered").expect("accepted")
        })
        .collect();
    assert!(replies.is_sorted(), "replies come in the log's order");
    replies.dedup();
    assert_eq!(replies.len(), 2_000);
    assert_eq!(published.lock().expect("no panic").len(), 2_000);
    handle.shutdown();
}

/// A disk on which allocating a segment is slow.
#[derive(Debug)]
struct SlowReserve(SimDisk);

impl Disk for SlowReserve {
    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.create_dir(dir)
    }
    fn lock(&self, dir: &Path) -> Result<Box<dyn DirLock>, LockError> {
        self.0.lock(dir)
    }
    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        if path.ends_with("reserve.tmp") {
            // Real time is the input: a slow disk.
            std::thread::sleep(Duration::from_millis(10));
        }
        self.0.create(path)
    }
    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        self.0.open(path)
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        self.0.remove(path)
    }
    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.0.list(dir)
    }
    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.sync_dir(dir)
    }
}

#[test]
fn proposals_of_all_sizes_wait_for_the_next_segment_and_keep_their_order() {
    let disk = SimDisk::new();
    found(&disk).expect("founded");
    let disk = Arc::new(SlowReserve(disk));
    let (handle, published) = run(config(&dir(), PEER), disk).expect("started");
    assert!(handle.wait_ready(scaled_timeout(PATIENCE)));
    let (answer, answers) = mpsc::channel();
    // A segment holds about forty entries and fills up long before the next is allocated. Propose
    // them one at a time, so that each queues behind the earlier ones.
    for number in 0..600 {
        let answer = answer.clone();
        handle.propose(entry(number), Box::new(move |r| answer.send(r).expect("waited for")));
        // Real time is the input: the pace of the proposals.
        std::thread::sleep(Duration::from_micros(100));
    }
    for number in 0..600 {
        assert_eq!(
            answers.recv_timeout(scaled_timeout(PATIENCE)).expect("answered"),
            Ok(number + 1)
        );
    }
    assert_eq!(assert_prefix(&published.lock().expect("no panic"), "in order"), 600);
    handle.shutdown();
}

#[test]
fn a_read_sees_every_write_acknowledged_before_it() {
    let temp = tempfile::tempdir().expect("a directory");
    let dir = temp.path().join("peer");
    init(&dir, &OsDisk, &founding(PEER, &[PEER])).expect("founded");
    let (handle, published) = on_files(&dir);
    for number in 0..50 {
        propose(&handle, entry(number)).expect("accepted");
        let (answer, answered) = mpsc::channel();
        let seen = published.clone();
        handle.read_index(Box::new(move |index| {
            answer.send(index.map(|_| seen.lock().expect("no panic").len())).expect("waited for");
        }));
        let seen =
            answered.recv_timeout(scaled_timeout(PATIENCE)).expect("answered").expect("confirmed");
        assert!(seen > number);
    }
    handle.shutdown();
}

#[test]
fn a_second_server_on_the_same_directory_is_refused_with_the_firsts_pid() {
    let temp = tempfile::tempdir().expect("a directory");
    let dir = temp.path().join("peer");
    init(&dir, &OsDisk, &founding(PEER, &[PEER])).expect("founded");
    let (first, _) = on_files(&dir);
    let error = run(config(&dir, PEER), Arc::new(OsDisk)).expect_err("in use");
    let pid = std::process::id();
    assert!(matches!(error, StartError::Locked { pid: Some(found), .. } if found == pid));
    let message = error.to_string();
    assert!(message.contains(&pid.to_string()), "{message}");
    assert!(message.contains(&dir.display().to_string()), "{message}");
    propose(&first, entry(0)).expect("the first goes on");
    first.shutdown();
    on_files(&dir).0.shutdown();
}

#[test]
fn reply_callback_within_raft_step_can_shut_down_peer() {
    let disk = Arc::new(SimDisk::new());
    init(&dir(), disk.as_ref(), &founding(PEER, &[PEER, PeerId(8), PeerId(9)])).expect("founded");
    let own = std::thread::current().id();
    // The step runs on this thread only if the core is idle, which it nearly always is.
    let ended_here = (0..100).any(|_| {
        let config = RaftConfig { tick: PATIENCE, ..config(&dir(), PEER) };
        let handle = Arc::new(run(config, disk.clone()).expect("the directory is free").0);
        assert!(handle.wait_ready(scaled_timeout(PATIENCE)));
        let last = handle.clone();
        let (ended, has_ended) = mpsc::channel();
        // A follower rejects the proposal immediately.
        let done = Box::new(move |_| {
            last.shutdown();
            ended.send(std::thread::current().id()).expect("waited for");
        });
        handle.propose(entry(0), done);
        has_ended.recv_timeout(scaled_timeout(PATIENCE)).expect("it does not wait for itself")
            == own
    });
    assert!(ended_here);
}

#[test]
fn directory_stays_locked_until_thread_that_shut_down_peer_exits() {
    let dir = tempfile::tempdir().expect("a folder");
    init(dir.path(), &OsDisk, &founding(PEER, &[PEER])).expect("founded");
    let handle = Arc::new(on_files(dir.path()).0);
    let (last, path, (tell, told)) = (handle.clone(), dir.path().to_owned(), mpsc::channel());
    let done = Box::new(move |_| {
        last.shutdown();
        tell.send(run(config(&path, PEER), Arc::new(OsDisk)).is_ok()).expect("waited for");
    });
    handle.propose(entry(0), done);
    assert_eq!(
        told.recv_timeout(scaled_timeout(PATIENCE)),
        Ok(false),
        "it may still save a snapshot there"
    );
}

#[test]
fn oversized_and_excess_proposals_are_rejected_immediately() {
    let disk = SimDisk::new();
    found(&disk).expect("founded");
    let config = RaftConfig { max_proposals: 4, ..config(&dir(), PEER) };
    let (handle, _) = run(config, Arc::new(disk)).expect("started");
    assert!(handle.wait_ready(scaled_timeout(PATIENCE)));
    let limit = 8 << 10;
    for data in [vec![], vec![1; limit + 1]] {
        let bytes = data.len();
        assert_eq!(propose(&handle, data), Err(ProposeError::TooLarge { bytes, limit }));
    }
    // A proposal's slot is released as soon as its reply is delivered. Block the apply thread in a
    // callback, so that the other proposals pile up.
    let (go, gate) = mpsc::channel::<()>();
    let (answer, answers) = mpsc::channel();
    handle.propose(vec![1], Box::new(move |_| gate.recv().expect("opened")));
    let mut busy = 0;
    for _ in 0..100 {
        let answer = answer.clone();
        handle.propose(vec![1], Box::new(move |reply| answer.send(reply).expect("waited for")));
    }
    go.send(()).expect("it waits");
    for _ in 0..100 {
        let reply = answers.recv_timeout(scaled_timeout(PATIENCE)).expect("answered");
        busy += usize::from(reply == Err(ProposeError::Busy));
    }
    assert!((90..=99).contains(&busy), "{busy} refused");
    assert!(propose(&handle, vec![1]).is_ok(), "there is room again");
    handle.shutdown();
}

#[test]
fn f4_a_failed_sync_calls_the_hook_once_and_acknowledges_nothing() {
    let disk = SimDisk::new();
    found(&disk).expect("founded");
    let stopped = Arc::new(AtomicUsize::new(0));
    let hook = stopped.clone();
    let config = RaftConfig {
        on_fatal: Arc::new(move |_| {
            hook.fetch_add(1, Ordering::SeqCst);
        }),
        ..config(&dir(), PEER)
    };
    let (handle, _) = run(config, Arc::new(disk.clone())).expect("started");
    assert!(handle.wait_ready(scaled_timeout(PATIENCE)));
    propose(&handle, entry(0)).expect("accepted");
    // Once the reserve exists, nothing else uses the disk, so the next operations belong to the
    // next entry.
    await_reserve(&disk);
    disk.fail(disk.operations() + 1, DiskFault::Io);
    assert_eq!(propose(&handle, entry(1)), Err(ProposeError::Stopped));
    until(&handle, "the end", |status| status.stopped);
    assert_eq!(propose(&handle, entry(1)), Err(ProposeError::Stopped));
    let (answer, answered) = mpsc::channel();
    handle.read_index(Box::new(move |index| answer.send(index).expect("waited for")));
    assert_eq!(
        answered.recv_timeout(scaled_timeout(PATIENCE)).expect("answered"),
        Err(ReadError::Stopped)
    );
    assert_eq!(stopped.load(Ordering::SeqCst), 1);
    handle.shutdown();
}

#[test]
fn f8_full_disk_goes_from_reserve_to_read_only_and_recovers_without_restart() {
    let disk = SimDisk::new();
    found(&disk).expect("founded");
    let config = RaftConfig { snapshot_every_entries: 1_000_000, ..config(&dir(), PEER) };
    let (handle, _) = run(config, Arc::new(disk.clone())).expect("started");
    assert!(handle.wait_ready(scaled_timeout(PATIENCE)));
    await_reserve(&disk);
    disk.set_capacity(Some(disk.used_bytes()));
    let second = dir().join("0000000000000002.log");
    let (mut acked, mut in_reserve) = (0, false);
    loop {
        match propose(&handle, vec![1; 100]) {
            Ok(_) => acked += 1,
            Err(ProposeError::DiskFull) => break,
            Err(other) => panic!("{other}"),
        }
        if !in_reserve && disk.bytes(&second).is_ok() {
            // Almost the whole segment is still free, so this state is certain to be observed.
            until(&handle, "the reserve", |status| status.disk == DiskState::Reserve);
            in_reserve = true;
        }
    }
    // A 100-byte entry takes the same space as an empty one: one sector.
    until(&handle, "the reserve's end", |status| status.disk == DiskState::ReadOnly);
    assert!(in_reserve && acked > 60, "{acked}");
    disk.set_capacity(None);
    until(&handle, "room", |status| status.disk == DiskState::Ready);
    assert_eq!(propose(&handle, entry(acked)), Ok(acked + 1));
    handle.shutdown();
}

#[test]
fn entries_are_applied_and_answered_while_a_snapshot_is_written() {
    /// A state machine that counts entries. Its serializer blocks until the test releases it.
    struct Held {
        count: usize,
        begun: mpsc::Sender<()>,
        go: Arc<Mutex<mpsc::Receiver<()>>>,
    }
    impl runyard_consensus::StateMachine for Held {
        type Reply = usize;
        fn apply(&mut self, _: u64, _: &[u8]) -> usize {
            self.count += 1;
            self.count
        }
        fn snapshot(&self) -> runyard_consensus::SnapshotSerializer {
            let (count, begun, go) = (self.count, self.begun.clone(), self.go.clone());
            Box::new(move || {
                begun.send(()).expect("waited for");
                go.lock()
                    .expect("no panic")
                    .recv_timeout(scaled_timeout(PATIENCE))
                    .expect("it may go on");
                count.to_le_bytes().to_vec()
            })
        }
        fn restore(&mut self, bytes: &[u8]) -> Result<(), runyard_consensus::RestoreError> {
            self.count = usize::from_le_bytes(bytes.try_into().expect("a count"));
            Ok(())
        }
    }
    let settings = || RaftConfig { snapshot_every_entries: 1_000_000, ..config(&dir(), PEER) };
    let disk = SimDisk::new();
    found(&disk).expect("founded");
    let ((begun, writing), (go, held)) = (mpsc::channel(), mpsc::channel());
    let machine =
        || Held { count: 0, begun: begun.clone(), go: Arc::new(Mutex::new(mpsc::channel().1)) };
    let first = Held { go: Arc::new(Mutex::new(held)), ..machine() };
    let handle = start(settings(), Arc::new(disk.clone()), first).expect("started");
    assert!(handle.wait_ready(scaled_timeout(PATIENCE)));
    assert_eq!(propose(&handle, entry(0)), Ok(1));
    handle.snapshot_now();
    writing.recv_timeout(scaled_timeout(PATIENCE)).expect("it begins");
    for number in 1..200 {
        assert_eq!(propose(&handle, entry(number)), Ok(number + 1));
    }
    assert_eq!(handle.status().snapshot_index, 0, "it is not written yet");
    go.send(()).expect("waited for");
    until(&handle, "the snapshot", |status| status.snapshot_index > 0);
    handle.shutdown();
    // The snapshot holds the state at the time of capture, and the WAL holds the rest.
    let handle = start(settings(), Arc::new(disk), machine()).expect("started");
    assert!(handle.wait_ready(scaled_timeout(PATIENCE)));
    assert_eq!(propose(&handle, entry(200)), Ok(201));
    handle.shutdown();
}

#[test]
fn snapshot_before_shutdown_covers_the_log_and_its_failure_loses_nothing() {
    for fault in [None, Some(DiskFault::Io), Some(DiskFault::NoSpace)] {
        let settings = || RaftConfig { snapshot_every_entries: 1_000_000, ..config(&dir(), PEER) };
        let disk = SimDisk::new();
        found(&disk).expect("founded");
        let (handle, _) = run(settings(), Arc::new(disk.clone())).expect("started");
        assert!(handle.wait_ready(scaled_timeout(PATIENCE)));
        assert_eq!(propose(&handle, entry(0)), Ok(1));
        await_reserve(&disk);
        until(&handle, "the applied index", |status| status.applied == status.last_index);
        let last_index = handle.status().last_index;

        let expected_index = if fault.is_some() { 0 } else { last_index };
        if let Some(fault) = fault {
            disk.fail(disk.operations(), fault);
        }
        handle.snapshot_before_shutdown(scaled_timeout(PATIENCE));
        assert!(!handle.status().stopped);
        handle.shutdown();

        let (handle, _) = run(settings(), Arc::new(disk)).expect("started");
        assert!(handle.wait_ready(scaled_timeout(PATIENCE)));
        assert_eq!(handle.status().snapshot_index, expected_index);
        assert_eq!(propose(&handle, entry(1)), Ok(2));
    }
}

#[test]
fn restored_snapshot_is_published_before_the_start_returns() {
    let settings = || RaftConfig { snapshot_every_entries: 1_000_000, ..config(&dir(), PEER) };
    let disk = SimDisk::new();
    found(&disk).expect("founded");
    let (handle, _) = run(settings(), Arc::new(disk.clone())).expect("started");
    assert!(handle.wait_ready(scaled_timeout(PATIENCE)));
    assert_eq!(propose(&handle, entry(0)), Ok(1));
    await_reserve(&disk);
    handle.snapshot_before_shutdown(scaled_timeout(PATIENCE));
    handle.shutdown();

    let (_handle, published) = run(settings(), Arc::new(disk)).expect("started");
    assert_eq!(published.lock().expect("no panic").len(), 1);
}

#[test]
fn a_panic_in_the_state_machine_stops_the_peer_instead_of_hanging_it() {
    #[derive(Debug)]
    struct Panics;
    impl runyard_consensus::StateMachine for Panics {
        type Reply = usize;
        fn apply(&mut self, _: u64, _: &[u8]) -> usize {
            panic!("for the test")
        }
        fn snapshot(&self) -> runyard_consensus::SnapshotSerializer {
            Box::new(Vec::new)
        }
        fn restore(&mut self, _: &[u8]) -> Result<(), runyard_consensus::RestoreError> {
            Ok(())
        }
    }
    let disk = SimDisk::new();
    found(&disk).expect("founded");
    let (said, heard) = mpsc::channel();
    let said = Mutex::new(said);
    let config = RaftConfig {
        on_fatal: Arc::new(move |fatal| {
            let said = said.lock().expect("no panic");
            said.send(fatal.to_string()).expect("waited for");
        }),
        ..config(&dir(), PEER)
    };
    let handle = start(config, Arc::new(disk), Panics).expect("started");
    assert!(handle.wait_ready(scaled_timeout(PATIENCE)));
    assert_eq!(propose(&handle, vec![1]), Err(ProposeError::Stopped));
    assert!(
        heard
            .recv_timeout(scaled_timeout(PATIENCE))
            .expect("the hook is called")
            .contains("raft-apply")
    );
    handle.shutdown();
}

#[test]
fn older_binary_stops_before_unknown_entry() {
    let disk = SimDisk::new();
    found(&disk).expect("founded");
    let newer = || run(config(&dir(), PEER), Arc::new(disk.clone())).expect("started").0;
    let handle = newer();
    let entries = [entry(0), entry(1), b"!new".to_vec(), entry(2)];
    for (number, data) in entries.iter().enumerate() {
        assert_eq!(propose(&handle, data.clone()), Ok(number + 1));
    }
    handle.shutdown();

    let (said, heard) = mpsc::channel();
    let said = Mutex::new(said);
    let config = RaftConfig {
        on_fatal: Arc::new(move |fatal| {
            let said = said.lock().expect("no panic");
            said.send(fatal.to_string()).expect("waited for");
        }),
        ..config(&dir(), PEER)
    };
    let published = Published::default();
    let older =
        Ledger { stranger: Some(b'!'), published: Some(published.clone()), ..Ledger::default() };
    let handle = start(config, Arc::new(disk.clone()), older).expect("started");
    assert!(!handle.wait_ready(scaled_timeout(PATIENCE)), "it never has all of the log");
    let why = heard.recv_timeout(scaled_timeout(PATIENCE)).expect("the hook is called");
    assert!(why.contains("cannot apply entry"), "{why}");
    assert!(why.contains("it needs version 2. No data was lost"), "{why}");
    assert_eq!(*published.lock().expect("no panic"), entries[..2], "all before it is applied");
    assert_eq!(propose(&handle, entry(9)), Err(ProposeError::Stopped));
    handle.shutdown();

    let handle = newer();
    assert!(handle.wait_ready(scaled_timeout(PATIENCE)));
    assert_eq!(propose(&handle, entry(3)), Ok(entries.len() + 1), "and whoever can goes on");
    handle.shutdown();
}

#[test]
fn impossible_settings_are_refused_by_name() {
    let disk = SimDisk::new();
    found(&disk).expect("founded");
    type Change = fn(&mut RaftConfig);
    let cases: [(&str, Change); 4] = [
        ("segment_bytes", |config| config.segment_bytes = 1000),
        ("max_entry_bytes", |config| config.max_entry_bytes = 1 << 20),
        ("peer", |config| config.peer = runyard_consensus::PeerId(0)),
        ("max_proposals", |config| config.max_proposals = 0),
    ];
    for (field, change) in cases {
        let mut config = RaftConfig { cluster_id: GROUP, ..config(&dir(), PEER) };
        change(&mut config);
        let error = run(config, Arc::new(disk.clone())).expect_err("impossible");
        assert!(error.to_string().contains(field), "{error}");
    }
}
