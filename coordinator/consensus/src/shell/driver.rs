//! Drives the Raft core on whichever thread submits an input. Never blocks: slow work is passed to
//! other threads.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use super::{
    apply_thread::ApplyMessage,
    combiner::{Combiner, CombinerWorker},
    inbox::Inbox,
    log_thread::LogThreadMessage,
    pending::{PendingChange, PendingProposal, PendingRead},
    status::SharedStatus,
};
use crate::{
    config::RaftConfig,
    core::{
        ApplyItem, EntryPayload, MembershipChange, RaftCore, RaftInput, RaftOutputs, RaftResponse,
        RaftRole,
    },
    disk::Disk,
    disk_admission::{self, DiskAdmission, DiskState, SLOW_DISK},
    error::ProposeError,
    ids::PeerId,
    log::{WalCapacity, WalItem, writer::entry_cost},
    snapshot_transfer::SnapshotDownload,
};

pub(super) enum DriverMessage<R> {
    Input(RaftInput),
    Propose {
        data: Vec<u8>,
        /// The only term in which the entry may be appended.
        term: Option<u64>,
        pending: PendingProposal<R>,
    },
    Change {
        change: MembershipChange,
        pending: PendingChange,
    },
    Read {
        pending: PendingRead,
    },
    /// The WAL's capacity, sent by the WAL thread before each `Synced`.
    Room {
        room: WalCapacity,
        stuck: bool,
    },
    /// The WAL has recorded a snapshot at this index.
    Named {
        index: u64,
    },
}

/// Delay before followers are notified of a commit, unless a later entry has carried the commit
/// index. A client making consecutive changes sends its next one sooner than this.
const COMMIT_NOTIFY_DELAY: Duration = Duration::from_millis(5);

/// Maximum number of ticks batched into one step, when there is nothing to do in between.
const TICKS_AT_ONCE: u32 = 3;

/// A handle for submitting messages to the core.
pub(super) type DriverHandle<R> = Combiner<RaftDriver<R>>;

pub(super) struct RaftDriver<R: Send + 'static> {
    pub(super) core: RaftCore,
    pub(super) own: DriverHandle<R>,
    pub(super) log: Inbox<LogThreadMessage>,
    pub(super) apply: Inbox<ApplyMessage<R>>,
    pub(super) board: SharedStatus,
    pub(super) config: RaftConfig,
    pub(super) disk: Arc<dyn Disk>,
    pub(super) room: WalCapacity,
    /// The applied index at which the peer becomes ready.
    pub(super) ready_at: u64,
    pub(super) state: PendingRequests<R>,
}

/// The driver's in-flight requests, pending writes and timers.
pub(super) struct PendingRequests<R> {
    next_id: u64,
    proposals: BTreeMap<u64, PendingProposal<R>>,
    changes: BTreeMap<u64, PendingChange>,
    reads: BTreeMap<u64, PendingRead>,
    /// Writes that are not yet durable, as (number, maximum WAL bytes, submission time).
    unsynced: VecDeque<(u64, u64, Instant)>,
    queued: u64,
    /// Proposals not yet passed to the core, in order. They wait only while the next segment is
    /// being allocated, and count towards the usual proposal limits.
    deferred: VecDeque<(Vec<u8>, Option<u64>, PendingProposal<R>)>,
    /// WAL bytes of the proposals admitted in this round.
    admitted: u64,
    stuck: bool,
    next_tick: Option<Instant>,
    /// When to send followers the commit index, if they need it.
    tell_at: Option<Instant>,
    /// When a message from another peer last arrived.
    heard: Option<Instant>,
    /// The term and leader last passed to the `on_leader` hook.
    told: Option<(u64, Option<PeerId>)>,
}

impl<R> PendingRequests<R> {
    pub(super) fn new() -> Self {
        Self {
            next_id: 0,
            proposals: BTreeMap::new(),
            changes: BTreeMap::new(),
            reads: BTreeMap::new(),
            unsynced: VecDeque::new(),
            queued: 0,
            deferred: VecDeque::new(),
            admitted: 0,
            stuck: false,
            next_tick: None,
            tell_at: None,
            heard: None,
            told: None,
        }
    }
}

impl<R: Send + 'static> CombinerWorker for RaftDriver<R> {
    type Item = DriverMessage<R>;

    /// Steps the core once and dispatches its outputs. Returns the time of the next tick or commit
    /// notification.
    fn round(&mut self, work: VecDeque<DriverMessage<R>>) -> Option<Instant> {
        let mut inputs = Vec::with_capacity(work.len() + 1);
        for item in work {
            self.take(item, &mut inputs);
        }
        let ticks = self.ticks(&inputs);
        // A follower processes ticks first, so that time that passed before a heartbeat is not
        // counted after it. A leader processes messages first, to learn which followers are still
        // active.
        let at = if self.core.role() == RaftRole::Follower { 0 } else { inputs.len() };
        inputs.splice(at..at, ticks);
        if self.state.tell_at.take_if(|at| Instant::now() >= *at).is_some() {
            inputs.push(RaftInput::Tell);
        }
        let outputs = self.core.step(inputs);
        if self.core.has_to_tell() {
            self.state.tell_at.get_or_insert_with(|| Instant::now() + COMMIT_NOTIFY_DELAY);
        } else {
            self.state.tell_at = None;
        }
        self.carry_out(outputs);
        self.report();
        [self.next_tick(), self.state.tell_at].into_iter().flatten().min()
    }
}

impl<R: Send + 'static> RaftDriver<R> {
    /// Returns when to wake up for the next tick. A single-node cluster sleeps until a request
    /// arrives. A leader sleeps until its next heartbeat is due, and a follower until that
    /// heartbeat should have arrived.
    fn next_tick(&mut self) -> Option<Instant> {
        if !self.core.needs_ticks() {
            self.state.next_tick = None;
            return None;
        }
        let tick = self.config.tick;
        let at = *self.state.next_tick.get_or_insert_with(|| Instant::now() + tick);
        let role = self.core.role();
        Some(match self.state.heard {
            _ if role == RaftRole::Leader && self.state.unsynced.is_empty() => at + tick,
            Some(heard) if role == RaftRole::Follower => at.max(heard + tick * 5 / 2),
            _ => at,
        })
    }

    /// Returns the ticks that are due alongside `inputs`, plus `HandOver` if the disk is slow.
    fn ticks(&mut self, inputs: &[RaftInput]) -> Vec<RaftInput> {
        let (now, tick) = (Instant::now(), self.config.tick);
        let mut due = Vec::new();
        if inputs.iter().any(|input| matches!(input, RaftInput::Message(_))) {
            self.state.heard = Some(now);
        }
        if let Some(mut at) = self.state.next_tick.filter(|at| now >= *at) {
            for _ in 0..TICKS_AT_ONCE {
                if now >= at {
                    due.push(RaftInput::Tick);
                    at += tick;
                }
            }
            // Skip any further ticks missed during a pause: as far as this peer knows, the cluster
            // did not tick either.
            self.state.next_tick = Some(if now >= at { now + tick } else { at });
            let oldest = self.state.unsynced.front();
            if oldest.is_some_and(|(_, _, since)| now.duration_since(*since) > SLOW_DISK) {
                due.push(RaftInput::HandOver);
            }
        }
        due
    }

    fn take(&mut self, item: DriverMessage<R>, inputs: &mut Vec<RaftInput>) {
        match item {
            DriverMessage::Input(input) => {
                if let RaftInput::Synced { write } = &input {
                    self.synced(*write);
                }
                inputs.push(input);
            }
            DriverMessage::Propose { data, term, pending } => {
                self.state.deferred.push_back((data, term, pending));
                self.propose(inputs);
            }
            DriverMessage::Change { change, pending } => {
                let id = self.id();
                self.state.changes.insert(id, pending);
                inputs.push(RaftInput::Change { id, change });
            }
            DriverMessage::Read { pending } => {
                let id = self.id();
                self.state.reads.insert(id, pending);
                inputs.push(RaftInput::Read { id });
            }
            DriverMessage::Room { room, stuck } => {
                (self.room, self.state.stuck) = (room, stuck);
                self.propose(inputs);
            }
            DriverMessage::Named { index } => {
                self.board.update(|status| status.snapshot_index = index)
            }
        }
    }

    /// Admits deferred proposals in order, so that a small one never overtakes a large one that has
    /// to wait.
    fn propose(&mut self, inputs: &mut Vec<RaftInput>) {
        while let Some((data, term, pending)) = self.state.deferred.pop_front() {
            // The inputs before this one cannot win another term, which takes a round of votes.
            if term.is_some_and(|term| term != self.core.term()) {
                pending.answer(Err(ProposeError::NotLeader { hint: self.core.status().leader }));
                continue;
            }
            // Also count the proposals admitted in this round, which are not in a write yet.
            let queued = self.state.queued + self.state.admitted;
            match disk_admission::admits(self.room, queued, self.config.segment_bytes, data.len()) {
                _ if self.state.stuck => pending.answer(Err(ProposeError::DiskFull)),
                DiskAdmission::No => pending.answer(Err(ProposeError::DiskFull)),
                DiskAdmission::Yes => {
                    self.state.admitted += entry_cost(data.len());
                    let id = self.id();
                    self.state.proposals.insert(id, pending);
                    inputs.push(RaftInput::Propose { id, data });
                }
                DiskAdmission::Wait => {
                    self.state.deferred.push_front((data, term, pending));
                    return;
                }
            }
        }
    }

    fn id(&mut self) -> u64 {
        self.state.next_id += 1;
        self.state.next_id
    }

    fn synced(&mut self, write: u64) {
        while self.state.unsynced.front().is_some_and(|(number, _, _)| *number <= write) {
            if let Some((_, bytes, _)) = self.state.unsynced.pop_front() {
                self.state.queued -= bytes;
            }
        }
    }

    fn send_to_applier(&mut self, all: Vec<ApplyItem>) {
        if !all.is_empty() {
            let batch = all.into_iter().map(|what| self.pair_with_pending_proposal(what)).collect();
            self.apply.push(ApplyMessage::Batch(batch));
        }
    }

    fn carry_out(&mut self, outputs: RaftOutputs) {
        self.state.admitted = 0;
        // Each thread woken here may preempt this one, so the order matters. Callers waiting for a
        // reply come first, then the other peers, which have the longest latency. These messages
        // depend on no pending write. On a follower, WAL writes come before applying, because the
        // leader is waiting for them.
        let mut apply = outputs.apply;
        if self.core.role() == RaftRole::Leader {
            self.send_to_applier(std::mem::take(&mut apply));
        }
        if let Some(transport) = &self.config.transport {
            for envelope in outputs.messages {
                transport.send(envelope);
            }
        }
        for write in outputs.writes {
            let bytes = write.items.iter().map(cost).sum();
            self.state.unsynced.push_back((write.number, bytes, Instant::now()));
            self.state.queued += bytes;
            self.log.push(LogThreadMessage::Write(write));
        }
        self.send_to_applier(apply);
        for answer in outputs.answers {
            match answer {
                RaftResponse::Refused { id, error } => {
                    if let Some(pending) = self.state.proposals.remove(&id) {
                        pending.answer(Err(error));
                    } else if let Some(pending) = self.state.changes.remove(&id) {
                        pending.answer(Err(error));
                    }
                }
                RaftResponse::ReadAt { id, index } => {
                    if let Some(pending) = self.state.reads.remove(&id) {
                        self.apply.push(ApplyMessage::Read { id, index, pending });
                    }
                }
                RaftResponse::ReadRefused { id, error } => {
                    if let Some(pending) = self.state.reads.remove(&id) {
                        pending.answer(Err(error));
                    }
                }
            }
        }
        if let Some((from, mark)) = outputs.fetch_snapshot {
            let own = self.own.clone();
            let tell = Box::new(move |input| own.leave(DriverMessage::Input(input)));
            let (disk, dir) = (self.disk.clone(), self.config.dir.clone());
            // Without a transport, no peer could have offered a snapshot. A dropped download is
            // reported as lost.
            let download = SnapshotDownload::new(mark, disk, dir, tell);
            if let Some(transport) = &self.config.transport {
                transport.fetch(from, download);
            }
        }
        if outputs.snapshot_wanted || outputs.snapshot_damaged {
            self.apply.push(ApplyMessage::SnapshotNow { anew: outputs.snapshot_damaged });
        }
    }

    /// Pairs a committed item with the proposal waiting for it. A membership change is already
    /// complete at this point, so its caller is notified here.
    fn pair_with_pending_proposal(
        &mut self,
        what: ApplyItem,
    ) -> (ApplyItem, Option<PendingProposal<R>>) {
        let pending = match &what {
            ApplyItem::Entry {
                proposal: Some(id), body: EntryPayload::Members(members), ..
            } => {
                if let Some(pending) = self.state.changes.remove(id) {
                    pending.answer(Ok(members.clone()));
                }
                None
            }
            ApplyItem::Entry { proposal: Some(id), .. } => self.state.proposals.remove(id),
            ApplyItem::Entry { .. } | ApplyItem::Restore(_) => None,
        };
        (what, pending)
    }

    fn report(&mut self) {
        let core = self.core.status();
        let leader = Some((core.term, core.leader));
        if let Some(hook) = self.config.on_leader.as_ref().filter(|_| self.state.told != leader) {
            self.state.told = leader;
            hook(&core);
        }
        let disk = if self.state.stuck {
            DiskState::ReadOnly
        } else {
            disk_admission::state(self.room, self.state.queued, self.config.segment_bytes)
        };
        self.board.update(|status| {
            status.ready |= core.applied >= self.ready_at;
            status.disk = disk;
            status.set_core(core);
        });
    }
}

/// Returns the maximum WAL space that an item takes, in bytes.
fn cost(item: &WalItem) -> u64 {
    match item {
        WalItem::Entry(entry) => entry_cost(entry.data.len() + entry.context.len()),
        other => other.size_max() as u64,
    }
}
