//! The apply thread, which owns the state machine, completes proposals and reads, and triggers
//! snapshots.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use super::{
    driver::{DriverHandle, DriverMessage},
    helper::{HelperPanicked, HelperThread},
    inbox::Inbox,
    pending::{PendingProposal, PendingRead},
};
use crate::{
    applier::Applier,
    config::RaftConfig,
    core::{ApplyItem, RaftInput},
    disk::Disk,
    error::FatalError,
    machine::StateMachine,
    snapshot::SnapshotMeta,
};

pub(super) enum ApplyMessage<R> {
    Batch(VecDeque<(ApplyItem, Option<PendingProposal<R>>)>),
    Read {
        id: u64,
        index: u64,
        pending: PendingRead,
    },
    /// Takes a snapshot now. `anew` forces one even without new entries, because the last is
    /// corrupt.
    SnapshotNow {
        anew: bool,
    },
    SnapshotSaved(Result<Option<SnapshotMeta>, FatalError>),
}

/// How long entries are applied before the state is published and replies are sent.
const SLICE: Duration = Duration::from_millis(5);

/// Interval between snapshot attempts on a full disk. Each attempt costs time and disk bandwidth.
const SNAPSHOT_RETRY_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct ApplyThread<S: StateMachine> {
    pub(super) applier: Applier<S>,
    pub(super) inbox: Inbox<ApplyMessage<S::Reply>>,
    pub(super) raft: DriverHandle<S::Reply>,
    pub(super) disk: Arc<dyn Disk>,
    pub(super) config: RaftConfig,
    pub(super) reads: BTreeMap<u64, PendingRead>,
    /// The applied index at which the peer becomes ready.
    pub(super) ready_at: u64,
    pub(super) saving: Option<HelperThread>,
    /// When to retry a snapshot that could not be saved.
    pub(super) save_again_at: Option<Instant>,
}

type ApplyQueue<R> = VecDeque<(ApplyItem, Option<PendingProposal<R>>)>;

impl<S: StateMachine> ApplyThread<S> {
    /// Runs until the inbox is closed and drained.
    pub(super) fn run(mut self) -> Result<(), FatalError> {
        let mut waiting: ApplyQueue<S::Reply> = VecDeque::new();
        loop {
            // With entries pending, poll the inbox without blocking, so that reads do not wait for
            // a long batch.
            if waiting.is_empty() || self.inbox.has_items() {
                let until = self.save_again_at.filter(|_| waiting.is_empty());
                let Some(work) = self.inbox.take(until) else { break };
                for item in work {
                    self.take(item, &mut waiting)?;
                }
            }
            self.slice(&mut waiting)?;
        }
        Ok(())
    }

    fn take(
        &mut self,
        item: ApplyMessage<S::Reply>,
        waiting: &mut ApplyQueue<S::Reply>,
    ) -> Result<(), FatalError> {
        match item {
            ApplyMessage::Batch(batch) => waiting.extend(batch),
            ApplyMessage::Read { id, index, pending } => {
                self.applier.wait(index, id);
                self.reads.insert(id, pending);
            }
            ApplyMessage::SnapshotNow { anew } => {
                if anew {
                    self.applier.record_snapshot_corruption();
                }
                self.save_snapshot();
            }
            ApplyMessage::SnapshotSaved(saved) => {
                self.saving = None;
                match saved? {
                    Some(mark) => {
                        self.applier.saved(mark.bytes);
                        self.raft.leave(DriverMessage::Input(RaftInput::SnapshotSaved(mark)));
                    }
                    None => {
                        self.applier.record_snapshot_save_failure();
                        self.save_again_at = Some(Instant::now() + SNAPSHOT_RETRY_INTERVAL);
                    }
                }
            }
        }
        Ok(())
    }

    fn slice(&mut self, waiting: &mut ApplyQueue<S::Reply>) -> Result<(), FatalError> {
        let until = Instant::now() + SLICE;
        let before = self.applier.applied();
        let mut replies = Vec::new();
        let mut stopped = None;
        while let Some((what, pending)) = waiting.pop_front() {
            let reply = match self.applier.apply(what, self.disk.as_ref(), &self.config.dir) {
                Ok(reply) => reply,
                Err(fatal) => {
                    stopped = Some(fatal);
                    break;
                }
            };
            if let (Some(pending), Some((_, reply))) = (pending, reply) {
                replies.push((pending, reply));
            }
            // Do not publish before the peer is ready: there are no readers yet, and published
            // state must be copied before it is modified.
            if Instant::now() >= until && self.applier.applied() >= self.ready_at {
                break;
            }
        }
        let applied = self.applier.applied();
        for id in self.applier.publish() {
            if let Some(pending) = self.reads.remove(&id) {
                pending.answer(Ok(applied));
            }
        }
        for (pending, reply) in replies {
            pending.answer(Ok(reply));
        }
        // Fail only now, after the earlier entries are applied and their replies sent.
        if let Some(fatal) = stopped {
            return Err(fatal);
        }
        if applied > before {
            self.raft.bring([DriverMessage::Input(RaftInput::Applied { index: applied })]);
        }
        let again = self.save_again_at.is_none_or(|at| Instant::now() >= at);
        if again {
            self.save_again_at = None;
        }
        if again && self.applier.snapshot_due(&self.config) {
            self.save_snapshot();
        }
        Ok(())
    }

    /// Captures the state and saves it on a helper thread. Does nothing if a save is already
    /// running.
    fn save_snapshot(&mut self) {
        if self.saving.is_some() {
            return;
        }
        let Some(capture) = self.applier.capture() else { return };
        let (disk, dir, inbox) = (self.disk.clone(), self.config.dir.clone(), self.inbox.clone());
        let save = move || capture.save(disk.as_ref(), &dir);
        let done = move |saved: Result<Result<_, FatalError>, HelperPanicked>| {
            let saved =
                saved.unwrap_or_else(|panicked| Err(FatalError::Broken(panicked.to_string())));
            inbox.push(ApplyMessage::SnapshotSaved(saved));
        };
        match HelperThread::spawn("snapshot", save, done) {
            Ok(helper) => self.saving = Some(helper),
            Err(error) => {
                tracing::warn!(%error, "failed to spawn snapshot thread; will retry");
                self.applier.record_snapshot_save_failure();
                self.save_again_at = Some(Instant::now() + SNAPSHOT_RETRY_INTERVAL);
            }
        }
    }
}
