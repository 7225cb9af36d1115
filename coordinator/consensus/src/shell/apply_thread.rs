//! The apply thread, which owns the state machine, completes proposals and reads, and triggers
//! snapshots.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, mpsc},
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
    /// Takes a snapshot now. `force` forces one even without new entries, because the last is
    /// corrupt.
    SnapshotNow {
        force: bool,
    },
    /// Takes a snapshot before a shutdown, and sends its index. The sender is dropped if none is saved.
    FinalSnapshot(mpsc::Sender<u64>),
    /// The result of the snapshot thread. `Ok(None)` means that the disk is full.
    SnapshotSaved(Result<Option<SnapshotMeta>, FatalError>),
}

/// How long entries are applied before the state is published and replies are sent.
const TIME_SLICE: Duration = Duration::from_millis(5);

/// Interval between snapshot attempts on a full disk. Each attempt costs time and disk bandwidth.
const SNAPSHOT_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The largest state that gets a snapshot at shutdown, which cannot interrupt the save.
const FINAL_SNAPSHOT_BYTES_MAX: u64 = 64 << 20;

pub(super) struct ApplyThread<S: StateMachine> {
    pub(super) applier: Applier<S>,
    pub(super) inbox: Inbox<ApplyMessage<S::Reply>>,
    pub(super) driver: DriverHandle<S::Reply>,
    pub(super) disk: Arc<dyn Disk>,
    pub(super) config: RaftConfig,
    pub(super) reads: BTreeMap<u64, PendingRead>,
    /// The applied index at which the peer has replayed its log and is ready to serve.
    pub(super) ready_index: u64,
    pub(super) snapshot_thread: Option<HelperThread>,
    /// When to retry a snapshot that could not be saved.
    pub(super) snapshot_retry_at: Option<Instant>,
    /// Set while a shutdown waits for the snapshot that is being saved.
    pub(super) final_snapshot: Option<mpsc::Sender<u64>>,
}

type ApplyQueue<R> = VecDeque<(ApplyItem, Option<PendingProposal<R>>)>;

impl<S: StateMachine> Drop for ApplyThread<S> {
    /// Fails the requests that are still queued. After an error, nothing else would take them.
    fn drop(&mut self) {
        self.inbox.close();
        drop(self.inbox.wait_and_take_all(None));
    }
}

impl<S: StateMachine> ApplyThread<S> {
    /// Runs until the inbox is closed and drained.
    pub(super) fn run(mut self) -> Result<(), FatalError> {
        let mut queue: ApplyQueue<S::Reply> = VecDeque::new();
        loop {
            // With entries pending, poll the inbox without blocking, so that reads do not wait for
            // a long batch.
            if queue.is_empty() || self.inbox.has_items() {
                let deadline = if queue.is_empty() { self.snapshot_retry_at } else { None };
                let Some(messages) = self.inbox.wait_and_take_all(deadline) else { break };
                for message in messages {
                    self.handle_message(message, &mut queue)?;
                }
            }
            self.apply_time_slice(&mut queue)?;
        }
        Ok(())
    }

    fn handle_message(
        &mut self,
        message: ApplyMessage<S::Reply>,
        queue: &mut ApplyQueue<S::Reply>,
    ) -> Result<(), FatalError> {
        match message {
            ApplyMessage::Batch(batch) => queue.extend(batch),
            ApplyMessage::Read { id, index, pending } => {
                self.applier.register_read(index, id);
                self.reads.insert(id, pending);
            }
            ApplyMessage::SnapshotNow { force } => {
                if force {
                    self.applier.record_snapshot_corruption();
                }
                self.save_snapshot();
            }
            ApplyMessage::FinalSnapshot(saved) => {
                if self.applier.snapshot_bytes() <= FINAL_SNAPSHOT_BYTES_MAX {
                    self.save_snapshot();
                }
                self.final_snapshot = self.snapshot_thread.is_some().then_some(saved);
            }
            ApplyMessage::SnapshotSaved(mut result) => {
                self.snapshot_thread = None;
                if let Some(saved) = self.final_snapshot.take() {
                    match &result {
                        Ok(Some(meta)) => {
                            // The caller may have given up.
                            let _ = saved.send(meta.index);
                        }
                        Ok(None) => {}
                        // The WAL still holds all entries.
                        Err(error) => {
                            tracing::warn!(%error, "failed to save snapshot before shutdown");
                            result = Ok(None);
                        }
                    }
                }
                match result? {
                    Some(meta) => {
                        self.applier.record_snapshot_size(meta.bytes);
                        self.driver.enqueue(DriverMessage::Input(RaftInput::SnapshotSaved(meta)));
                    }
                    None => {
                        self.applier.record_snapshot_save_failure();
                        self.snapshot_retry_at = Some(Instant::now() + SNAPSHOT_RETRY_INTERVAL);
                    }
                }
            }
        }
        Ok(())
    }

    fn apply_time_slice(&mut self, queue: &mut ApplyQueue<S::Reply>) -> Result<(), FatalError> {
        let deadline = Instant::now() + TIME_SLICE;
        let applied_before = self.applier.applied();
        let mut replies = Vec::new();
        let mut failure = None;
        while let Some((item, pending)) = queue.pop_front() {
            let reply = match self.applier.apply(item, self.disk.as_ref(), &self.config.dir) {
                Ok(reply) => reply,
                Err(fatal) => {
                    failure = Some(fatal);
                    break;
                }
            };
            if let (Some(pending), Some((_proposal_id, reply))) = (pending, reply) {
                replies.push((pending, reply));
            }

            // Do not publish before the peer is ready: there are no readers yet, and published
            // state must be copied before it is modified.
            if Instant::now() >= deadline && self.applier.applied() >= self.ready_index {
                break;
            }
        }

        let applied = self.applier.applied();
        // Publishing the state returns the reads that it can now answer.
        for read_id in self.applier.publish() {
            if let Some(pending) = self.reads.remove(&read_id) {
                pending.complete(Ok(applied));
            }
        }
        for (pending, reply) in replies {
            pending.complete(Ok(reply));
        }

        // Fail only now, after the earlier entries are applied and their replies sent.
        if let Some(fatal) = failure {
            return Err(fatal);
        }
        if applied > applied_before {
            self.driver
                .enqueue_and_run([DriverMessage::Input(RaftInput::Applied { index: applied })]);
        }

        let may_save = self.snapshot_retry_at.is_none_or(|at| Instant::now() >= at);
        if may_save {
            self.snapshot_retry_at = None;
        }
        if may_save && self.applier.snapshot_due(&self.config) {
            self.save_snapshot();
        }
        Ok(())
    }

    /// Captures the state and saves it on a helper thread. Does nothing if a save is already
    /// running.
    fn save_snapshot(&mut self) {
        if self.snapshot_thread.is_some() {
            return;
        }
        let Some(capture) = self.applier.capture_snapshot() else { return };

        let disk = self.disk.clone();
        let dir = self.config.dir.clone();
        let inbox = self.inbox.clone();
        let save = move || capture.save(disk.as_ref(), &dir);
        let on_done = move |result: Result<Result<_, FatalError>, HelperPanicked>| {
            let result =
                result.unwrap_or_else(|panicked| Err(FatalError::Internal(panicked.to_string())));
            inbox.push(ApplyMessage::SnapshotSaved(result));
        };

        match HelperThread::spawn("snapshot", save, on_done) {
            Ok(helper) => self.snapshot_thread = Some(helper),
            Err(error) => {
                tracing::warn!(%error, "failed to spawn snapshot thread; will retry");
                self.applier.record_snapshot_save_failure();
                self.snapshot_retry_at = Some(Instant::now() + SNAPSHOT_RETRY_INTERVAL);
            }
        }
    }
}
