//! Tests how a peer handles a full disk or a panic on the helper threads that save snapshots and
//! allocate segments.

use std::{
    io,
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    time::Duration,
};

use crate::common::{GROUP, Ledger, PEER, config, dir, entry, found, founding};
use runyard_consensus::{
    DirLock, Disk, DiskFile, LockError, OsDisk, ProposeError, RaftConfig, RaftHandle, RestoreError,
    SnapshotSerializer, StateMachine, init, sim::SimDisk, start,
};
use runyard_testkit::{scaled_timeout, wait_for};

const PATIENCE: Duration = Duration::from_secs(60);

/// A disk that has no space for snapshots while `full` is set, and panics on segment allocation
/// once `broken` is set.
#[derive(Debug, Clone)]
struct Moody {
    disk: SimDisk,
    full: Arc<AtomicBool>,
    has_refused: Arc<AtomicBool>,
    broken: Arc<AtomicBool>,
}

impl Moody {
    fn new() -> Self {
        let disk = SimDisk::new();
        found(&disk).expect("founded");
        Self { disk, full: Arc::default(), has_refused: Arc::default(), broken: Arc::default() }
    }
}

impl Disk for Moody {
    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.create_dir(dir)
    }
    fn lock(&self, dir: &Path) -> Result<Box<dyn DirLock>, LockError> {
        self.disk.lock(dir)
    }
    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let name = path.file_name().expect("a file").to_string_lossy();
        if name.starts_with("own-") && self.full.load(Ordering::Relaxed) {
            self.has_refused.store(true, Ordering::Relaxed);
            return Err(io::ErrorKind::StorageFull.into());
        }
        assert!(!(name.starts_with("reserve") && self.broken.load(Ordering::Relaxed)), "broken");
        self.disk.create(path)
    }
    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        self.disk.open(path)
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk.remove(path)
    }
    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.disk.list(dir)
    }
    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.sync_dir(dir)
    }
}

fn propose<R: Send + 'static>(handle: &RaftHandle<R>, data: Vec<u8>) -> Result<R, ProposeError> {
    let (answer, answered) = mpsc::channel();
    handle.propose(data, Box::new(move |reply| drop(answer.send(reply))));
    answered.recv_timeout(scaled_timeout(PATIENCE)).expect("every proposal is answered")
}

/// Installs a fatal-error hook. Returns the configuration and a receiver for the error messages.
fn heard(config: RaftConfig) -> (RaftConfig, mpsc::Receiver<String>) {
    let (said, heard) = mpsc::channel();
    let said = Mutex::new(said);
    let on_fatal = Arc::new(move |fatal: &runyard_consensus::FatalError| {
        drop(said.lock().expect("no panic").send(fatal.to_string()));
    });
    (RaftConfig { on_fatal, ..config }, heard)
}

#[test]
fn snapshot_is_retried_after_disk_full_without_new_entry() {
    let disk = Moody::new();
    disk.full.store(true, Ordering::Relaxed);
    let config = config(&dir(), PEER);
    let handle = start(config, Arc::new(disk.clone()), Ledger::default()).expect("started");
    for number in 0..25 {
        propose(&handle, entry(number)).expect("there is room for entries");
    }
    wait_for("a refused snapshot", PATIENCE, || {
        disk.has_refused.load(Ordering::Relaxed).then_some(()).ok_or_else(String::new)
    });
    assert_eq!(handle.status().snapshot_index, 0);
    disk.full.store(false, Ordering::Relaxed);
    wait_for("a snapshot", PATIENCE, || {
        let status = handle.status();
        (status.snapshot_index > 0).then_some(()).ok_or_else(|| format!("{status:?}"))
    });
    handle.shutdown();
}

/// A state machine whose snapshot serializer panics.
#[derive(Debug)]
struct Unwritable;

impl StateMachine for Unwritable {
    type Reply = ();
    fn apply(&mut self, _: u64, _: &[u8]) {}
    fn snapshot(&self) -> SnapshotSerializer {
        Box::new(|| panic!("no words for it"))
    }
    fn restore(&mut self, _: &[u8]) -> Result<(), RestoreError> {
        Ok(())
    }
}

#[test]
fn a_panic_while_a_snapshot_is_saved_stops_the_peer() {
    let disk = SimDisk::new();
    found(&disk).expect("founded");
    let (mut config, heard) = heard(config(&dir(), PEER));
    // The hook waits, so that a proposal arrives after the failure and before the peer stops.
    let (release, released) = mpsc::channel::<()>();
    let (report, released) = (config.on_fatal, Mutex::new(released));
    config.on_fatal = Arc::new(move |fatal| {
        report(fatal);
        let _ = released.lock().expect("no panic").recv_timeout(scaled_timeout(PATIENCE));
    });
    let handle = start(config, Arc::new(disk), Unwritable).expect("started");
    for number in 0..20 {
        // The peer may stop before the last proposals complete.
        let _ = propose(&handle, entry(number));
    }
    let why = heard.recv_timeout(scaled_timeout(PATIENCE)).expect("the hook is called");
    assert!(why.contains("thread snapshot panicked"), "{why}");
    assert_eq!(propose(&handle, entry(20)).err(), Some(ProposeError::Stopped));
    drop(release);
    handle.shutdown();
}

#[test]
fn a_panic_while_a_segment_is_made_stops_the_peer() {
    let disk = Moody::new();
    let config = RaftConfig { snapshot_every_entries: 10_000, ..config(&dir(), PEER) };
    let (config, heard) = heard(config);
    let handle = start(config, Arc::new(disk.clone()), Ledger::default()).expect("started");
    propose(&handle, entry(0)).expect("all is well");
    disk.broken.store(true, Ordering::Relaxed);
    let answers: Vec<_> = (1..200).map(|number| propose(&handle, entry(number))).collect();
    assert_eq!(answers.last(), Some(&Err(ProposeError::Stopped)), "nobody waits for ever");
    let why = heard.recv_timeout(scaled_timeout(PATIENCE)).expect("the hook is called");
    assert!(why.contains("creating a segment"), "{why}");
    handle.shutdown();
}

#[test]
fn directory_lock_works_when_pid_cannot_be_written() {
    let temp = tempfile::tempdir().expect("a directory");
    let dir = temp.path().join("peer");
    init(&dir, &OsDisk, &founding(PEER, &[PEER])).expect("founded");
    // Writes to `/dev/full` fail with `ENOSPC`.
    std::fs::remove_file(dir.join("lock")).expect("it is there");
    std::os::unix::fs::symlink("/dev/full", dir.join("lock")).expect("made");
    let config = || RaftConfig::new(dir.clone(), GROUP, PEER);
    let config = || RaftConfig { segment_bytes: 32 << 10, max_entry_bytes: 8 << 10, ..config() };
    let handle = start(config(), Arc::new(OsDisk), Ledger::default()).expect("started");
    assert!(handle.wait_ready(scaled_timeout(PATIENCE)));
    start(config(), Arc::new(OsDisk), Ledger::default()).expect_err("it is held");
    handle.shutdown();
}
