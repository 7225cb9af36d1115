//! Tests of clusters whose peers run on real threads, including slow disks and snapshot transfers.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    sync::{
        Arc, Condvar, Mutex,
        atomic::{AtomicU64, Ordering},
        mpsc,
    },
    thread,
    time::Duration,
};

use crate::common::{
    Ledger, config, dir, entry, founding,
    net::rot_snapshot,
    wire::{HalfWay, Peers, Wire},
};
use runyard_consensus::{
    BootstrapConfig, DirLock, Disk, DiskFile, LockError, MembershipChange, PeerId, ProposeError,
    RaftConfig, RaftHandle, RaftRole, init, init_joining, sim::SimDisk, start,
};
use runyard_testkit::{scaled_timeout, wait_for};

const PATIENCE: Duration = Duration::from_secs(60);
const PEERS: [PeerId; 3] = [PeerId(1), PeerId(2), PeerId(3)];

/// A disk whose file syncs take `sync_ms` milliseconds.
#[derive(Debug, Clone)]
struct SlowDisk {
    inner: SimDisk,
    sync_ms: Arc<AtomicU64>,
}

#[derive(Debug)]
struct SlowFile {
    inner: Box<dyn DiskFile>,
    sync_ms: Arc<AtomicU64>,
}

impl SlowDisk {
    fn slow(&self, file: io::Result<Box<dyn DiskFile>>) -> io::Result<Box<dyn DiskFile>> {
        Ok(Box::new(SlowFile { inner: file?, sync_ms: self.sync_ms.clone() }))
    }
}

impl Disk for SlowDisk {
    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.inner.create_dir(dir)
    }
    fn lock(&self, dir: &Path) -> Result<Box<dyn DirLock>, LockError> {
        self.inner.lock(dir)
    }
    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        self.slow(self.inner.create(path))
    }
    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        self.slow(self.inner.open(path))
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.inner.rename(from, to)
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        self.inner.remove(path)
    }
    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.inner.list(dir)
    }
    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.inner.sync_dir(dir)
    }
}

impl DiskFile for SlowFile {
    fn size(&self) -> io::Result<u64> {
        self.inner.size()
    }
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.inner.read_at(offset, buffer)
    }
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.inner.write_at(offset, bytes)
    }
    fn sync(&self) -> io::Result<()> {
        // Real time is the input. A test that lowers the delay also ends the sync in progress.
        let begun = std::time::Instant::now();
        while begun.elapsed().as_millis() < self.sync_ms.load(Ordering::Relaxed).into() {
            thread::sleep(Duration::from_millis(5));
        }
        self.inner.sync()
    }
    fn preallocate(&self, bytes: u64) -> io::Result<()> {
        self.inner.preallocate(bytes)
    }
}

/// A cluster of running peers, each with its own disk.
#[derive(Default)]
struct Group {
    peers: Peers,
    disks: BTreeMap<PeerId, SlowDisk>,
    half_way: Option<HalfWay>,
}

impl Group {
    fn begin(&mut self, peer: PeerId, make: impl FnOnce(&Path, &SlowDisk)) {
        let disk = SlowDisk { inner: SimDisk::new(), sync_ms: Arc::default() };
        let dir: PathBuf = dir();
        make(&dir, &disk);
        let (peers, half_way) = (self.peers.clone(), self.half_way.clone());
        let wire = Wire { own: peer, peers, half_way };
        let config = RaftConfig {
            tick: Duration::from_millis(20),
            transport: Some(Arc::new(wire)),
            ..config(&dir, peer)
        };
        let handle = start(config, Arc::new(disk.clone()), Ledger::default()).expect("started");
        self.peers.lock().expect("no panic").insert(peer, Arc::new(handle));
        self.disks.insert(peer, disk);
    }

    fn peer(&self, peer: PeerId) -> Arc<RaftHandle<usize>> {
        self.peers.lock().expect("no panic")[&peer].clone()
    }

    fn until<T>(&self, what: &str, mut look: impl FnMut() -> Option<T>) -> T {
        let all = || self.disks.keys().map(|id| self.peer(*id).status()).collect::<Vec<_>>();
        wait_for(what, PATIENCE, || look().ok_or_else(|| format!("{:#?}", all())))
    }

    fn leader(&self, other_than: Option<PeerId>) -> PeerId {
        self.until("a leader", || {
            let leads = |id: &&PeerId| self.peer(**id).status().role == RaftRole::Leader;
            self.disks.keys().filter(|id| Some(**id) != other_than).find(leads).copied()
        })
    }

    /// Retries a proposal on the current leader until it succeeds, because leadership can change at
    /// any time on a busy machine. Returns the leader and the resulting number of entries.
    fn done(&self, number: usize, other_than: Option<PeerId>) -> (PeerId, usize) {
        self.until("done by a leader", || {
            let leader = self.leader(other_than);
            Some((leader, self.propose(leader, number).ok()?))
        })
    }

    fn propose(&self, to: PeerId, number: usize) -> Result<usize, ProposeError> {
        let (send, receive) = mpsc::channel();
        let done = Box::new(move |reply| send.send(reply).expect("waited for"));
        self.peer(to).propose(entry(number), done);
        receive.recv_timeout(scaled_timeout(PATIENCE)).expect("an answer")
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        for disk in self.disks.values() {
            disk.sync_ms.store(0, Ordering::Relaxed);
        }
        // Break the reference cycle that the peers form through their transports.
        let peers = std::mem::take(&mut *self.peers.lock().expect("no panic"));
        drop(peers);
    }
}

#[test]
fn f9_leader_with_slow_disk_transfers_leadership() {
    let mut group = Group::default();
    for peer in PEERS {
        group.begin(peer, |dir, disk| init(dir, disk, &founding(peer, &PEERS)).expect("founded"));
    }
    let (slow, _) = group.done(0, None);
    group.disks[&slow].sync_ms.store(2_000, Ordering::Relaxed);
    // The result does not matter. The proposal only causes a write that exposes the slow disk.
    group.peer(slow).propose(entry(1), Box::new(|_| {}));
    group.done(2, Some(slow));
}

#[test]
fn f9_follower_with_slow_disk_does_not_block_commits() {
    let mut group = Group::default();
    for peer in PEERS {
        group.begin(peer, |dir, disk| init(dir, disk, &founding(peer, &PEERS)).expect("founded"));
    }
    let (leader, _) = group.done(0, None);
    let slow = PEERS.into_iter().find(|peer| *peer != leader).expect("three peers");
    group.disks[&slow].sync_ms.store(u64::MAX, Ordering::Relaxed);
    for number in 1..=20 {
        group.done(number, Some(slow));
    }
}

#[test]
fn f9_cluster_keeps_a_leader_when_disks_are_slower_than_election_timeout() {
    let mut group = Group::default();
    for peer in PEERS {
        group.begin(peer, |dir, disk| init(dir, disk, &founding(peer, &PEERS)).expect("founded"));
        // A vote takes two syncs, and the shortest election timeout here is 160 ms.
        group.disks[&peer].sync_ms.store(250, Ordering::Relaxed);
    }
    for number in 0..4 {
        group.done(number, None);
    }
}

#[test]
fn f5_peer_of_idle_cluster_gets_snapshot_although_newest_is_corrupt() {
    let mut group = Group::default();
    let found = |peer| move |dir: &Path, disk: &SlowDisk| init(dir, disk, &founding(peer, &PEERS));
    for peer in [PEERS[0], PEERS[1]] {
        group.begin(peer, |dir, disk| found(peer)(dir, disk).expect("founded"));
    }
    let mut entries = 0;
    for number in 0..70 {
        entries = group.done(number, None).1;
    }
    for disk in group.disks.values() {
        rot_snapshot(&disk.inner);
    }
    let last = PEERS[2];
    group.begin(last, |dir, disk| found(last)(dir, disk).expect("founded"));
    group.until("all that the others have", || {
        let newest = group.peer(group.leader(None)).status().commit;
        (entries >= 70 && group.peer(last).status().applied >= newest).then_some(())
    });
}

#[test]
fn f19_both_peers_catch_up_when_one_concurrent_snapshot_transfer_is_interrupted() {
    let all: Vec<PeerId> = (1..=5).map(PeerId).collect();
    let (here, late) = all.split_at(3);
    let mut group = Group::default();
    let found = |peer| {
        let founding = founding(peer, &all);
        move |dir: &Path, disk: &SlowDisk| init(dir, disk, &founding).expect("founded")
    };
    for peer in here {
        group.begin(*peer, found(*peer));
    }
    let mut entries = 0;
    for number in 0..70 {
        entries = group.done(number, None).1;
    }
    // Each download waits at the halfway point for the other. The last peer's transfer is then
    // interrupted once.
    let met = Arc::new((Mutex::new(BTreeSet::new()), Condvar::new()));
    let (meeting, cut) = (met.clone(), late[1]);
    group.half_way = Some(Arc::new(move |peer| {
        let (there, news) = &*meeting;
        let mut there = there.lock().expect("no panic");
        let is_first = there.insert(peer);
        news.notify_all();
        let alone = |there: &mut BTreeSet<PeerId>| there.len() < 2;
        drop(news.wait_timeout_while(there, scaled_timeout(PATIENCE), alone).expect("no panic"));
        is_first && peer == cut
    }));
    for peer in late {
        group.begin(*peer, found(*peer));
    }
    group.until("all that the others have", || {
        let newest = group.peer(group.leader(None)).status().commit;
        let has_all = |peer: &PeerId| group.peer(*peer).status().applied >= newest;
        (entries >= 70 && late.iter().all(has_all)).then_some(())
    });
    assert_eq!(met.0.lock().expect("no panic").len(), 2, "both came as snapshots, at one time");
    assert!(group.done(70, None).1 > entries);
}

#[test]
fn joining_peer_fetches_snapshot_and_becomes_voter() {
    let mut group = Group::default();
    let (first, second) = (PEERS[0], PEERS[1]);
    group.begin(first, |dir, disk| init(dir, disk, &founding(first, &[first])).expect("founded"));
    for number in 0..30 {
        group.propose(first, number).expect("alone it leads");
    }
    group.begin(second, |dir, disk| {
        init_joining(dir, disk, &BootstrapConfig { peer: second, ..founding(second, &[first]) })
            .expect("entered");
    });
    group.peer(first).allow_two_voters(true);
    let (send, receive) = mpsc::channel();
    let done = Box::new(move |changed| send.send(changed).expect("waited for"));
    group.peer(first).change_members(MembershipChange::Add(second), done);
    let members =
        receive.recv_timeout(scaled_timeout(PATIENCE)).expect("an answer").expect("changed");
    assert_eq!((members.voters, members.learners), (vec![first.0], vec![second.0]));
    group.until("its vote", || {
        (group.peer(second).status().members.voters == [first.0, second.0]).then_some(())
    });
    // A proposal that failed during a leader change may still be in the log.
    let (leader, entries) = group.done(30, None);
    assert!(entries > 30, "{entries}");
    group.until("another leader", || {
        group.peer(leader).transfer_leadership();
        (group.peer(leader).status().role != RaftRole::Leader).then_some(())
    });
    assert!(group.done(31, None).1 > entries);
}
