//! A single-threaded cluster simulation with a network that drops and reorders messages and can be
//! partitioned.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::Arc,
};

use runyard_consensus::{
    BootstrapConfig, Disk, FatalError, LockstepPeer, Members, MembershipChange, OutboundMessage,
    PeerId, ProposeError, RaftInput, RaftRole, ReadError, StepEffects, init, init_joining,
    sim::{CrashMode, DiskFault, SimDisk},
};

use super::{Ledger, Numbers, config, dir, founding};

pub(crate) const PEERS: [PeerId; 5] =
    [PeerId(0xa1), PeerId(0xb2), PeerId(0xc3), PeerId(0xd4), PeerId(0xe5)];

pub(crate) struct Member {
    pub(crate) id: PeerId,
    pub(crate) disk: SimDisk,
    /// `None` while the peer is down.
    pub(crate) peer: Option<LockstepPeer<Ledger>>,
}

pub(crate) struct Net {
    pub(crate) members: Vec<Member>,
    pub(crate) in_flight: Vec<(PeerId, OutboundMessage)>,
    pub(crate) numbers: Numbers,
    /// Percentage of messages dropped.
    pub(crate) loss: u64,
    pub(crate) acked: BTreeSet<u64>,
    pub(crate) refused: Vec<(u64, ProposeError)>,
    pub(crate) trace: Vec<String>,
    /// Digest of the last snapshot received.
    pub(crate) received: Option<[u8; 32]>,
    /// Links that drop all messages, as (from, to).
    pub(crate) cut: BTreeSet<(PeerId, PeerId)>,
    /// Committed membership changes by proposal ID.
    pub(crate) changes: BTreeMap<u64, Members>,
    /// Completed reads by ID: the peer that handled each, and its applied index or error.
    pub(crate) reads: BTreeMap<u64, (usize, Result<u64, ReadError>)>,
    /// The peer with a scheduled power failure.
    pub(crate) doomed: Option<usize>,
}

impl Net {
    /// Creates a cluster of three peers.
    pub(crate) fn new(seed: u64, loss: u64) -> Self {
        Self::of(&PEERS[..3], seed, loss)
    }

    /// Creates a cluster with `peers` as its initial voters.
    pub(crate) fn of(peers: &[PeerId], seed: u64, loss: u64) -> Self {
        let found = |id: &PeerId| {
            let disk = SimDisk::new();
            init(&dir(), &disk, &founding(*id, peers)).expect("founded");
            let peer = start_member(*id, &disk);
            Member { id: *id, disk, peer: Some(peer) }
        };
        Self {
            members: peers.iter().map(found).collect(),
            in_flight: Vec::new(),
            numbers: Numbers(seed),
            loss,
            acked: BTreeSet::new(),
            refused: Vec::new(),
            trace: Vec::new(),
            received: None,
            cut: BTreeSet::new(),
            changes: BTreeMap::new(),
            reads: BTreeMap::new(),
            doomed: None,
        }
    }

    /// Starts a joining peer, which waits to be added to the cluster.
    pub(crate) fn enter(&mut self, id: PeerId, founders: &[PeerId]) {
        let disk = SimDisk::new();
        init_joining(&dir(), &disk, &BootstrapConfig { peer: id, ..founding(id, founders) })
            .expect("entered");
        let peer = start_member(id, &disk);
        self.members.push(Member { id, disk, peer: Some(peer) });
    }

    /// Retries a membership change on the leader until it is committed.
    pub(crate) fn change(&mut self, id: u64, change: MembershipChange) {
        let mut asked_at = None;
        self.rounds_until_mut(&format!("{change:?}"), |net| {
            if net.changes.contains_key(&id) {
                return true;
            }
            let refused = net.refused.iter().position(|(of, _)| *of == id);
            if let Some(at) = refused {
                let (_, error) = net.refused.remove(at);
                assert!(!matches!(error, ProposeError::Membership { .. }), "{change:?}: {error}");
                asked_at = None;
            }
            if let (None, Some(leader)) = (asked_at, net.leader()) {
                asked_at = Some(leader);
                net.step(leader, RaftInput::ChangeMembership { id, change });
            }
            false
        });
    }

    /// Partitions the given peers from all others, in both directions.
    pub(crate) fn isolate(&mut self, some: &[usize]) {
        let ids: Vec<PeerId> = self.members.iter().map(|member| member.id).collect();
        for (one, from) in ids.iter().enumerate() {
            for (other, to) in ids.iter().enumerate() {
                if some.contains(&one) != some.contains(&other) {
                    self.cut.insert((*from, *to));
                }
            }
        }
    }

    pub(crate) fn step(&mut self, who: usize, input: RaftInput) {
        let Some(peer) = &mut self.members[who].peer else { return };
        let done = peer.step([input]);
        self.go_on(who, done);
    }

    /// Dispatches the effects of a step. If power failed during the step, there are none and the
    /// peer is marked down.
    fn go_on(&mut self, who: usize, done: Result<StepEffects<usize>, FatalError>) {
        match done {
            Ok(effects) => self.carry_out(who, effects),
            Err(error) => {
                assert_eq!(self.doomed, Some(who), "the disk works: {error}");
                self.members[who].peer = None;
            }
        }
    }

    /// Schedules a power failure at the given disk operation of a peer.
    pub(crate) fn cut_power_at(&mut self, who: usize, operation: u64) {
        self.members[who].disk.fail(operation, DiskFault::PowerCut);
        self.doomed = Some(who);
    }

    pub(crate) fn carry_out(&mut self, who: usize, effects: StepEffects<usize>) {
        let from = self.members[who].id;
        for envelope in effects.messages {
            if envelope.offers_snapshot {
                // The file transfer is not under test here, so it always succeeds.
                let sent = RaftInput::SnapshotSent { to: envelope.to, arrived: true };
                let more = self.peer(who).step([sent]).expect("the disk works");
                self.in_flight.extend(more.messages.into_iter().map(|message| (from, message)));
            }
            self.in_flight.push((from, envelope));
        }
        self.changes.extend(effects.membership_changes);
        self.reads.extend(effects.reads.into_iter().map(|(id, read)| (id, (who, read))));
        for (id, reply) in effects.replies {
            match reply {
                Ok(_) => assert!(self.acked.insert(id), "{id} is acknowledged once"),
                Err(error) => self.refused.push((id, error)),
            }
        }
        if let Some((from, mark)) = effects.fetch_snapshot {
            let at = self.members.iter().position(|member| member.id == from).expect("a member");
            let source = self.members[at].peer.as_ref();
            let source = source.filter(|_| !self.cut.contains(&(from, self.members[who].id)));
            let is_reached = source.is_some();
            if let Some(bytes) = source.and_then(|peer| peer.snapshot_bytes(&mark)) {
                let done = self.peer(who).receive_snapshot(&mark, &bytes);
                self.received = Some(mark.digest);
                self.trace.push(format!("{} took snapshot {}", self.members[who].id, mark.index));
                self.go_on(who, done);
            } else {
                self.step(who, RaftInput::SnapshotDownloadFailed { index: mark.index });
                if is_reached {
                    self.step(at, RaftInput::SnapshotDamaged { index: mark.index });
                }
            }
        }
    }

    pub(crate) fn peer(&mut self, who: usize) -> &mut LockstepPeer<Ledger> {
        self.members[who].peer.as_mut().expect("it runs")
    }

    /// Ticks every peer once and delivers the in-flight messages in random order.
    pub(crate) fn round(&mut self) {
        for who in 0..self.members.len() {
            self.step(who, RaftInput::Tick);
        }
        let mut messages = std::mem::take(&mut self.in_flight);
        while !messages.is_empty() {
            let next = self.numbers.below(messages.len() as u64) as usize;
            let (from, envelope) = messages.swap_remove(next);
            if self.numbers.below(100) < self.loss || self.cut.contains(&(from, envelope.to)) {
                continue;
            }
            let to = self.members.iter().position(|member| member.id == envelope.to);
            self.trace.push(format!("{from} -> {}: {} bytes", envelope.to, envelope.bytes.len()));
            self.step(to.expect("a member"), RaftInput::Message(envelope.bytes));
        }
    }

    pub(crate) fn leader(&self) -> Option<usize> {
        let mut leaders = self.members.iter().enumerate().filter_map(|(who, member)| {
            let status = member.peer.as_ref()?.status();
            (status.role == RaftRole::Leader).then_some((status.term, who))
        });
        let first = leaders.next();
        leaders.chain(first).max().map(|(_, who)| who)
    }

    pub(crate) fn rounds_until(&mut self, what: &str, mut done: impl FnMut(&Self) -> bool) {
        self.rounds_until_mut(what, |net| done(net));
    }

    fn rounds_until_mut(&mut self, what: &str, mut done: impl FnMut(&mut Self) -> bool) {
        for _ in 0..2_000 {
            if done(self) {
                return;
            }
            self.round();
        }
        let all: Vec<_> =
            self.members.iter().map(|m| m.peer.as_ref().map(LockstepPeer::status)).collect();
        panic!("{what} did not happen: {all:#?}");
    }

    pub(crate) fn propose(&mut self, ids: std::ops::Range<u64>) {
        for id in ids {
            if let Some(leader) = self.leader() {
                let data = format!("entry {id}").into_bytes();
                self.step(leader, RaftInput::Propose { id, data });
            }
            self.round();
        }
    }

    pub(crate) fn kill(&mut self, who: usize) {
        self.kill_with(who, &CrashMode::KeepNothing);
    }

    /// Kills a peer. `left` decides which unsynced data survives.
    pub(crate) fn kill_with(&mut self, who: usize, left: &CrashMode) {
        self.members[who].peer = None;
        let disk = self.members[who].disk.crash(left);
        self.members[who].disk = disk;
    }

    /// Flips a bit in a peer's newest snapshot, to simulate bit rot.
    pub(crate) fn rot_snapshot(&self, who: usize) {
        rot_snapshot(&self.members[who].disk);
    }

    pub(crate) fn restart(&mut self, who: usize) {
        let member = &mut self.members[who];
        member.peer = Some(start_member(member.id, &member.disk));
    }

    /// Returns the names of a peer's first and last WAL segments.
    pub(crate) fn segments(&self, who: usize) -> (String, String) {
        let mut names = self.members[who].disk.list(&dir()).expect("a directory");
        names.retain(|name| name.ends_with(".log") && name.starts_with('0'));
        names.sort();
        let (first, last) = (names.first().cloned(), names.last().cloned());
        (first.expect("a segment"), last.expect("a segment"))
    }

    pub(crate) fn entries(&self, who: usize) -> Option<Arc<Vec<Vec<u8>>>> {
        Some(self.members[who].peer.as_ref()?.machine().entries.clone())
    }

    fn first_up(&self) -> usize {
        self.members.iter().position(|member| member.peer.is_some()).expect("one runs")
    }

    /// Heals the network and runs until all live peers converge. Asserts that each acknowledged
    /// entry appears exactly once.
    pub(crate) fn settle(&mut self) {
        self.loss = 0;
        self.cut.clear();
        self.rounds_until("one leader, all alike", |net| {
            let first = net.entries(net.first_up());
            let commits: BTreeSet<_> = net
                .members
                .iter()
                .filter_map(|m| m.peer.as_ref())
                .map(|peer| (peer.status().commit, peer.status().last_index))
                .collect();
            net.leader().is_some()
                && commits.len() == 1
                && (0..net.members.len())
                    .all(|who| net.members[who].peer.is_none() || net.entries(who) == first)
        });
        let entries = self.entries(self.first_up()).expect("it runs");
        for id in &self.acked {
            let data = format!("entry {id}").into_bytes();
            let count = entries.iter().filter(|found| **found == data).count();
            assert_eq!(count, 1, "acknowledged entry {id}");
        }
    }
}

/// Flips a bit in the newest snapshot on a disk.
pub(crate) fn rot_snapshot(disk: &SimDisk) {
    let files = disk.files().into_iter().map(|(path, _)| path);
    let newest = files.filter(|path| path.extension().is_some_and(|kind| kind == "snap")).max();
    disk.flip_bit(&newest.expect("there is one"), 300, 1).expect("it is that long");
}

pub(crate) fn start_member(id: PeerId, disk: &SimDisk) -> LockstepPeer<Ledger> {
    let config = config(&PathBuf::from("/peer"), id);
    LockstepPeer::start(config, Arc::new(disk.clone()), Ledger::default()).expect("started")
}
