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
    disk_admission::{self, DiskAdmission, DiskState, SLOW_DISK_THRESHOLD},
    error::ProposeError,
    ids::PeerId,
    log::{WalCapacity, WalItem, writer::entry_wal_bytes},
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
    ChangeMembership {
        change: MembershipChange,
        pending: PendingChange,
    },
    Read {
        pending: PendingRead,
    },
    /// The WAL's capacity, sent by the WAL thread before each `Synced`.
    Capacity {
        capacity: WalCapacity,
        /// Whether a full disk keeps pending items from being written.
        is_wal_blocked: bool,
    },
    /// The WAL has recorded a snapshot at this index.
    SnapshotRecorded {
        index: u64,
    },
}

/// Delay before followers are notified of a commit, unless a later entry has carried the commit
/// index. A client making consecutive changes sends its next one sooner than this.
const COMMIT_NOTIFY_DELAY: Duration = Duration::from_millis(5);

/// Maximum number of ticks batched into one step, when there is nothing to do in between.
const TICKS_PER_STEP_MAX: u32 = 3;

/// A handle for submitting messages to the core.
pub(super) type DriverHandle<R> = Combiner<RaftDriver<R>>;

pub(super) struct RaftDriver<R: Send + 'static> {
    pub(super) core: RaftCore,
    pub(super) handle: DriverHandle<R>,
    pub(super) log_inbox: Inbox<LogThreadMessage>,
    pub(super) apply_inbox: Inbox<ApplyMessage<R>>,
    pub(super) shared_status: SharedStatus,
    pub(super) config: RaftConfig,
    pub(super) disk: Arc<dyn Disk>,
    pub(super) capacity: WalCapacity,
    /// The applied index at which the peer has replayed its log and is ready to serve.
    pub(super) ready_index: u64,
    pub(super) state: PendingRequests<R>,
}

/// The driver's in-flight requests, pending writes and timers.
pub(super) struct PendingRequests<R> {
    next_id: u64,
    proposals: BTreeMap<u64, PendingProposal<R>>,
    membership_changes: BTreeMap<u64, PendingChange>,
    reads: BTreeMap<u64, PendingRead>,
    /// Writes that are not yet durable, as (number, maximum WAL bytes, submission time).
    unsynced_writes: VecDeque<(u64, u64, Instant)>,
    /// The sum of the WAL bytes of `unsynced_writes`.
    queued_bytes: u64,
    /// Proposals not yet passed to the core, in order, as (data, required term, proposal). They
    /// wait only while the next segment is being allocated, and count towards the proposal limits.
    deferred_proposals: VecDeque<(Vec<u8>, Option<u64>, PendingProposal<R>)>,
    /// WAL bytes of the proposals admitted in this round.
    admitted_bytes: u64,
    is_wal_blocked: bool,
    next_tick: Option<Instant>,
    /// When to send followers the commit index, if they need it.
    notify_commit_at: Option<Instant>,
    /// When a message from another peer last arrived.
    last_message_at: Option<Instant>,
    /// The term and leader last passed to the `on_leader` hook.
    reported_leader: Option<(u64, Option<PeerId>)>,
}

impl<R> PendingRequests<R> {
    pub(super) fn new() -> Self {
        Self {
            next_id: 0,
            proposals: BTreeMap::new(),
            membership_changes: BTreeMap::new(),
            reads: BTreeMap::new(),
            unsynced_writes: VecDeque::new(),
            queued_bytes: 0,
            deferred_proposals: VecDeque::new(),
            admitted_bytes: 0,
            is_wal_blocked: false,
            next_tick: None,
            notify_commit_at: None,
            last_message_at: None,
            reported_leader: None,
        }
    }
}

impl<R: Send + 'static> CombinerWorker for RaftDriver<R> {
    type Item = DriverMessage<R>;

    /// Steps the core once and dispatches its outputs. Returns the time of the next tick or commit
    /// notification.
    fn round(&mut self, messages: VecDeque<DriverMessage<R>>) -> Option<Instant> {
        let mut inputs = Vec::with_capacity(messages.len() + 1);
        for message in messages {
            self.handle_message(message, &mut inputs);
        }

        let ticks = self.due_ticks(&inputs);
        // A follower processes ticks first, so that time that passed before a heartbeat is not
        // counted after it. A leader processes messages first, to learn which followers are still
        // active.
        let position = if self.core.role() == RaftRole::Follower { 0 } else { inputs.len() };
        inputs.splice(position..position, ticks);
        if self.state.notify_commit_at.take_if(|due_at| Instant::now() >= *due_at).is_some() {
            inputs.push(RaftInput::NotifyCommit);
        }

        let outputs = self.core.step(inputs);
        if self.core.needs_commit_notification() {
            self.state.notify_commit_at.get_or_insert_with(|| Instant::now() + COMMIT_NOTIFY_DELAY);
        } else {
            self.state.notify_commit_at = None;
        }

        self.dispatch_outputs(outputs);
        self.publish_status();
        [self.next_tick(), self.state.notify_commit_at].into_iter().flatten().min()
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
        let due_at = *self.state.next_tick.get_or_insert_with(|| Instant::now() + tick);
        let role = self.core.role();
        // Heartbeats go out at every second tick. A follower allows half a tick more.
        Some(match self.state.last_message_at {
            _ if role == RaftRole::Leader && self.state.unsynced_writes.is_empty() => due_at + tick,
            Some(last_message_at) if role == RaftRole::Follower => {
                due_at.max(last_message_at + tick * 5 / 2)
            }
            _ => due_at,
        })
    }

    /// Returns the ticks due alongside `inputs`, plus `TransferLeadership` if the disk is slow.
    fn due_ticks(&mut self, inputs: &[RaftInput]) -> Vec<RaftInput> {
        let now = Instant::now();
        let tick = self.config.tick;
        let mut ticks = Vec::new();
        if inputs.iter().any(|input| matches!(input, RaftInput::Message(_))) {
            self.state.last_message_at = Some(now);
        }

        if let Some(mut due_at) = self.state.next_tick.filter(|due_at| now >= *due_at) {
            for _ in 0..TICKS_PER_STEP_MAX {
                if now >= due_at {
                    ticks.push(RaftInput::Tick);
                    due_at += tick;
                }
            }
            // Skip any further ticks missed during a pause: as far as this peer knows, the cluster
            // did not tick either.
            self.state.next_tick = Some(if now >= due_at { now + tick } else { due_at });

            let oldest = self.state.unsynced_writes.front();
            if oldest.is_some_and(|(_, _, submitted_at)| {
                now.duration_since(*submitted_at) > SLOW_DISK_THRESHOLD
            }) {
                ticks.push(RaftInput::TransferLeadership);
            }
        }
        ticks
    }

    fn handle_message(&mut self, message: DriverMessage<R>, inputs: &mut Vec<RaftInput>) {
        match message {
            DriverMessage::Input(input) => {
                if let RaftInput::Synced { write } = &input {
                    self.handle_synced(*write);
                }
                inputs.push(input);
            }
            DriverMessage::Propose { data, term, pending } => {
                self.state.deferred_proposals.push_back((data, term, pending));
                self.admit_deferred(inputs);
            }
            DriverMessage::ChangeMembership { change, pending } => {
                let id = self.allocate_id();
                self.state.membership_changes.insert(id, pending);
                inputs.push(RaftInput::ChangeMembership { id, change });
            }
            DriverMessage::Read { pending } => {
                let id = self.allocate_id();
                self.state.reads.insert(id, pending);
                inputs.push(RaftInput::Read { id });
            }
            DriverMessage::Capacity { capacity, is_wal_blocked } => {
                self.capacity = capacity;
                self.state.is_wal_blocked = is_wal_blocked;
                self.admit_deferred(inputs);
            }
            DriverMessage::SnapshotRecorded { index } => {
                self.shared_status.update(|status| status.snapshot_index = index)
            }
        }
    }

    /// Admits deferred proposals in order, so that a small one never overtakes a large one that has
    /// to wait.
    fn admit_deferred(&mut self, inputs: &mut Vec<RaftInput>) {
        while let Some((data, term, pending)) = self.state.deferred_proposals.pop_front() {
            // The term can be checked before the step: inputs queued ahead of this proposal cannot
            // make this peer the leader of a new term, which takes a round of votes.
            if term.is_some_and(|term| term != self.core.term()) {
                pending.complete(Err(ProposeError::NotLeader { hint: self.core.status().leader }));
                continue;
            }

            // Also count the proposals admitted in this round, which are not in a write yet.
            let queued_bytes = self.state.queued_bytes + self.state.admitted_bytes;
            match disk_admission::decide(
                self.capacity,
                queued_bytes,
                self.config.segment_bytes,
                data.len(),
            ) {
                _ if self.state.is_wal_blocked => pending.complete(Err(ProposeError::DiskFull)),
                DiskAdmission::No => pending.complete(Err(ProposeError::DiskFull)),
                DiskAdmission::Yes => {
                    self.state.admitted_bytes += entry_wal_bytes(data.len());
                    let id = self.allocate_id();
                    self.state.proposals.insert(id, pending);
                    inputs.push(RaftInput::Propose { id, data });
                }
                DiskAdmission::Wait => {
                    self.state.deferred_proposals.push_front((data, term, pending));
                    return;
                }
            }
        }
    }

    fn allocate_id(&mut self) -> u64 {
        self.state.next_id += 1;
        self.state.next_id
    }

    fn handle_synced(&mut self, write: u64) {
        while self.state.unsynced_writes.front().is_some_and(|(number, _, _)| *number <= write) {
            if let Some((_, bytes, _)) = self.state.unsynced_writes.pop_front() {
                self.state.queued_bytes -= bytes;
            }
        }
    }

    fn send_to_applier(&mut self, items: Vec<ApplyItem>) {
        if !items.is_empty() {
            let batch =
                items.into_iter().map(|item| self.pair_with_pending_proposal(item)).collect();
            self.apply_inbox.push(ApplyMessage::Batch(batch));
        }
    }

    fn dispatch_outputs(&mut self, outputs: RaftOutputs) {
        self.state.admitted_bytes = 0;

        // Each thread woken here may preempt this one, so the order matters. Callers waiting for a
        // reply come first, then the other peers, which have the longest latency. These messages
        // depend on no pending write. On a follower, WAL writes come before applying, because the
        // leader is waiting for them.
        let mut apply = outputs.apply;
        if self.core.role() == RaftRole::Leader {
            self.send_to_applier(std::mem::take(&mut apply));
        }
        if let Some(transport) = &self.config.transport {
            for message in outputs.messages {
                transport.send(message);
            }
        }
        for write in outputs.writes {
            let bytes = write.items.iter().map(wal_bytes).sum();
            self.state.unsynced_writes.push_back((write.number, bytes, Instant::now()));
            self.state.queued_bytes += bytes;
            self.log_inbox.push(LogThreadMessage::Write(write));
        }
        self.send_to_applier(apply);

        for response in outputs.responses {
            match response {
                RaftResponse::Refused { id, error } => {
                    if let Some(pending) = self.state.proposals.remove(&id) {
                        pending.complete(Err(error));
                    } else if let Some(pending) = self.state.membership_changes.remove(&id) {
                        pending.complete(Err(error));
                    }
                }
                RaftResponse::ReadAt { id, index } => {
                    if let Some(pending) = self.state.reads.remove(&id) {
                        self.apply_inbox.push(ApplyMessage::Read { id, index, pending });
                    }
                }
                RaftResponse::ReadRefused { id, error } => {
                    if let Some(pending) = self.state.reads.remove(&id) {
                        pending.complete(Err(error));
                    }
                }
            }
        }

        if let Some((from, meta)) = outputs.fetch_snapshot {
            let handle = self.handle.clone();
            let send_input = Box::new(move |input| handle.enqueue(DriverMessage::Input(input)));
            // Without a transport, no peer could have offered a snapshot. A dropped download is
            // reported as failed.
            let download =
                SnapshotDownload::new(meta, self.disk.clone(), self.config.dir.clone(), send_input);
            if let Some(transport) = &self.config.transport {
                transport.fetch(from, download);
            }
        }

        if outputs.snapshot_wanted || outputs.snapshot_damaged {
            self.apply_inbox.push(ApplyMessage::SnapshotNow { force: outputs.snapshot_damaged });
        }
    }

    /// Pairs a committed item with the proposal waiting for it. A membership change is already
    /// complete at this point, so its caller is notified here.
    fn pair_with_pending_proposal(
        &mut self,
        item: ApplyItem,
    ) -> (ApplyItem, Option<PendingProposal<R>>) {
        let pending = match &item {
            ApplyItem::Entry {
                proposal: Some(id), body: EntryPayload::Members(members), ..
            } => {
                if let Some(pending) = self.state.membership_changes.remove(id) {
                    pending.complete(Ok(members.clone()));
                }
                None
            }
            ApplyItem::Entry { proposal: Some(id), .. } => self.state.proposals.remove(id),
            ApplyItem::Entry { .. } | ApplyItem::Restore(_) => None,
        };
        (item, pending)
    }

    fn publish_status(&mut self) {
        let core = self.core.status();
        let leader = Some((core.term, core.leader));
        if let Some(hook) = &self.config.on_leader
            && self.state.reported_leader != leader
        {
            self.state.reported_leader = leader;
            hook(&core);
        }

        let disk = if self.state.is_wal_blocked {
            DiskState::ReadOnly
        } else {
            disk_admission::state(self.capacity, self.state.queued_bytes, self.config.segment_bytes)
        };
        self.shared_status.update(|status| {
            status.ready |= core.applied >= self.ready_index;
            status.disk = disk;
            status.set_core(core);
        });
    }
}

/// Returns the maximum WAL space that an item takes, in bytes.
fn wal_bytes(item: &WalItem) -> u64 {
    match item {
        WalItem::Entry(entry) => entry_wal_bytes(entry.data.len() + entry.context.len()),
        _ => item.size_max() as u64,
    }
}
