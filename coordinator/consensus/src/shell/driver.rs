//! Drives the core, on the thread of whoever has something for it. Never blocks: what takes time is another thread's.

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
        pending: PendingProposal<R>,
    },
    Change {
        change: MembershipChange,
        pending: PendingChange,
    },
    Read {
        pending: PendingRead,
    },
    /// Said by the log before each `Synced`.
    Room {
        room: WalCapacity,
        stuck: bool,
    },
    /// The log names a snapshot of this index.
    Named {
        index: u64,
    },
}

/// After a change others are told that it is committed, unless a further one has told them. Whoever makes one change after the
/// other is back sooner.
const COMMIT_NOTIFY_DELAY: Duration = Duration::from_millis(5);

/// Ticks that may be taken together, where nothing is to be done in between.
const TICKS_AT_ONCE: u32 = 3;

/// The way to the core.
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
    /// The applied index from which on the peer is ready.
    pub(super) ready_at: u64,
    pub(super) state: PendingRequests<R>,
}

/// What is under way.
pub(super) struct PendingRequests<R> {
    next_id: u64,
    proposals: BTreeMap<u64, PendingProposal<R>>,
    changes: BTreeMap<u64, PendingChange>,
    reads: BTreeMap<u64, PendingRead>,
    /// Writes that are not durable: number, bytes of log at most, when handed over.
    unsynced: VecDeque<(u64, u64, Instant)>,
    queued: u64,
    /// Proposals to be made, in order; they wait only while the next segment is being made.
    /// Bounded like all proposals.
    deferred: VecDeque<(Vec<u8>, PendingProposal<R>)>,
    /// Bytes of log of the proposals taken in this round.
    admitted: u64,
    stuck: bool,
    next_tick: Option<Instant>,
    /// When others are told what is committed, if they have to be.
    tell_at: Option<Instant>,
    /// When another peer was last heard.
    heard: Option<Instant>,
    /// The term and its leader, as the hook was told.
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

    /// One step of the core, and all that it asks for. Of itself it needs one for its next tick, or to tell what is committed.
    fn round(&mut self, work: VecDeque<DriverMessage<R>>) -> Option<Instant> {
        let mut inputs = Vec::with_capacity(work.len() + 1);
        for item in work {
            self.take(item, &mut inputs);
        }
        let ticks = self.ticks(&inputs);
        // Of time that passed before a heartbeat came, nothing counts after it. A leader first hears who still follows.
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
    /// When the core needs a tick. A group of one sleeps until somebody wants something; a leader, until its next
    /// heartbeat is due; who follows, until that should have come.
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

    /// The ticks that are due, as inputs beside these.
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
            // After a pause no more than these: the group did not tick either, as far as we heard.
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
            DriverMessage::Propose { data, pending } => {
                self.state.deferred.push_back((data, pending));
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

    /// Proposes what waits, in order: a small one never overtakes a large one that has to wait.
    fn propose(&mut self, inputs: &mut Vec<RaftInput>) {
        while let Some((data, pending)) = self.state.deferred.pop_front() {
            // Those admitted in the same round are in no write yet, and count as well.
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
                    self.state.deferred.push_front((data, pending));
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

    fn hand_to_apply(&mut self, all: Vec<ApplyItem>) {
        if !all.is_empty() {
            let batch = all.into_iter().map(|what| self.with_pending(what)).collect();
            self.apply.push(ApplyMessage::Batch(batch));
        }
    }

    fn carry_out(&mut self, outputs: RaftOutputs) {
        self.state.admitted = 0;
        // Each thread that is woken may take this one's place for a while. So whoever waits for an answer comes first, then the other
        // peers, who have the longest way; what they are told stands on no write that is not durable yet. At a follower the log
        // comes before what is applied: the leader waits for it.
        let mut apply = outputs.apply;
        if self.core.role() == RaftRole::Leader {
            self.hand_to_apply(std::mem::take(&mut apply));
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
        self.hand_to_apply(apply);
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
            // Without a transport nobody could have offered one; dropped, it counts as lost.
            let download = SnapshotDownload::new(mark, disk, dir, tell);
            if let Some(transport) = &self.config.transport {
                transport.fetch(from, download);
            }
        }
        if outputs.snapshot_wanted || outputs.snapshot_damaged {
            self.apply.push(ApplyMessage::SnapshotNow { anew: outputs.snapshot_damaged });
        }
    }

    /// Puts what is committed and who waits for it together. A change of membership is done by now.
    fn with_pending(&mut self, what: ApplyItem) -> (ApplyItem, Option<PendingProposal<R>>) {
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

/// Bytes of log that an item takes at most.
fn cost(item: &WalItem) -> u64 {
    match item {
        WalItem::Entry(entry) => entry_cost(entry.data.len() + entry.context.len()),
        other => other.size_max() as u64,
    }
}
