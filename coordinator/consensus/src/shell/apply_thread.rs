//! Owns the state machine.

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
    /// `anew`: the last one is damaged.
    SnapshotNow {
        anew: bool,
    },
    SnapshotSaved(Result<Option<SnapshotMeta>, FatalError>),
}

/// Entries are applied for this long before others see them and replies go out.
const SLICE: Duration = Duration::from_millis(5);

/// How often a full disk is asked for room for a snapshot: writing one takes time and bandwidth.
const SNAPSHOT_RETRY_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct ApplyThread<S: StateMachine> {
    pub(super) applier: Applier<S>,
    pub(super) inbox: Inbox<ApplyMessage<S::Reply>>,
    pub(super) raft: DriverHandle<S::Reply>,
    pub(super) disk: Arc<dyn Disk>,
    pub(super) config: RaftConfig,
    pub(super) reads: BTreeMap<u64, PendingRead>,
    /// The applied index from which on the peer is ready.
    pub(super) ready_at: u64,
    pub(super) saving: Option<HelperThread>,
    /// When a snapshot that found no room is tried again.
    pub(super) save_again_at: Option<Instant>,
}

type ApplyQueue<R> = VecDeque<(ApplyItem, Option<PendingProposal<R>>)>;

impl<S: StateMachine> ApplyThread<S> {
    /// Until the inbox is closed and all in it is applied.
    pub(super) fn run(mut self) -> Result<(), FatalError> {
        let mut waiting: ApplyQueue<S::Reply> = VecDeque::new();
        loop {
            // With work at hand, only look what else came; reads must not wait for a long batch.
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
                    self.applier.not_kept();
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
                        self.applier.not_saved();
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
            // Before the peer is ready nobody looks, and what others have seen must be copied before it changes.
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
        // What came before it is done, and its callers know.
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

    /// Captures the state here and saves it elsewhere; one at a time.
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
                tracing::warn!(%error, "no thread to save a snapshot; trying again");
                self.applier.not_saved();
                self.save_again_at = Some(Instant::now() + SNAPSHOT_RETRY_INTERVAL);
            }
        }
    }
}
