//! A complete single-threaded peer, for simulations and for tests that crash at every disk
//! operation.

use std::sync::Arc;

use crate::{
    applier::Applier,
    bootstrap::{self, LoadedPeer},
    config::RaftConfig,
    core::{
        ApplyItem, CoreStatus, EntryPayload, LogWrite, OutboundMessage, RaftCore, RaftInput,
        RaftOutputs, RaftResponse,
    },
    disk::{DirLock, Disk},
    disk_admission::{self, DiskAdmission, DiskState},
    error::{FatalError, ProposeError, ReadError, StartError},
    ids::{PeerId, PeerIdentity},
    log::{AppendError, WalItem, WalWriter},
    machine::StateMachine,
    members::Members,
    snapshot::{self, SnapshotMeta},
};

/// The production core, WAL, snapshots and state machine, driven synchronously by the caller.
#[derive(Debug)]
pub struct LockstepPeer<S> {
    config: RaftConfig,
    disk: Arc<dyn Disk>,
    identity: PeerIdentity,
    core: RaftCore,
    log: WalWriter,
    applier: Applier<S>,
    /// Writes held back because the disk is full or slow.
    held_writes: Vec<LogWrite>,
    /// Whether to simulate a slow disk, on which writes wait for [`LockstepPeer::flush_writes`].
    is_disk_slow: bool,
    repair_notes: Vec<String>,
    _lock: Box<dyn DirLock>,
}

/// The externally visible effects of a step.
#[derive(Debug)]
pub struct StepEffects<R> {
    /// Messages to send.
    pub messages: Vec<OutboundMessage>,
    /// Results of proposals, by proposal ID. A successful reply means that the entry is durable,
    /// committed and applied. Rejected membership changes also appear here.
    pub replies: Vec<(u64, Result<R, ProposeError>)>,
    /// Committed membership changes, as (proposal ID, resulting membership).
    pub membership_changes: Vec<(u64, Members)>,
    /// Results of reads, by read ID. A read that may be served carries the applied index.
    pub reads: Vec<(u64, Result<u64, ReadError>)>,
    /// A snapshot to download from a peer and pass to [`LockstepPeer::receive_snapshot`].
    pub fetch_snapshot: Option<(PeerId, SnapshotMeta)>,
}

impl<R> Default for StepEffects<R> {
    fn default() -> Self {
        Self {
            messages: Vec::new(),
            replies: Vec::new(),
            membership_changes: Vec::new(),
            reads: Vec::new(),
            fetch_snapshot: None,
        }
    }
}

impl<S: StateMachine> LockstepPeer<S> {
    /// Opens the peer's directory and resumes from its contents. `machine` must be in its initial
    /// state.
    ///
    /// # Errors
    ///
    /// See [`start`](crate::start).
    pub fn start(
        config: RaftConfig,
        disk: Arc<dyn Disk>,
        mut machine: S,
    ) -> Result<Self, StartError> {
        let LoadedPeer { identity, log, initial_state, snapshot, repair_notes, lock } =
            bootstrap::load_peer(&config, &disk)?;
        if let Some((meta, bytes)) = snapshot {
            machine.restore(&bytes).map_err(|source| StartError::Restore {
                file: config.dir.join(meta.file_name()),
                source,
            })?;
        }

        let applier = Applier::new(machine, &initial_state);
        let core = RaftCore::new(config.core_config(identity.incarnation), initial_state)?;
        Ok(Self {
            config,
            disk,
            identity,
            core,
            log,
            applier,
            held_writes: Vec::new(),
            is_disk_slow: false,
            repair_notes,
            _lock: lock,
        })
    }

    /// Processes `inputs` and performs all resulting local work. On return, writes are durable
    /// (unless the disk is slow) and committed entries are applied.
    ///
    /// # Errors
    ///
    /// Any error is fatal: the peer must be restarted.
    pub fn step(
        &mut self,
        inputs: impl IntoIterator<Item = RaftInput>,
    ) -> Result<StepEffects<S::Reply>, FatalError> {
        let mut effects = StepEffects::default();
        let mut inputs = self.refuse_proposals_without_space(inputs, &mut effects);
        loop {
            let outputs = self.core.step(inputs);
            inputs = self.dispatch_outputs(outputs, &mut effects)?;
            if inputs.is_empty() {
                return Ok(effects);
            }
        }
    }

    /// Turns the slow-disk simulation on or off. While it is on, the peer keeps running but its
    /// writes wait for [`flush_writes`](Self::flush_writes).
    pub fn set_slow_disk(&mut self, is_disk_slow: bool) {
        self.is_disk_slow = is_disk_slow;
    }

    /// Returns whether a follower may not know the commit index. If so, send
    /// [`RaftInput::NotifyCommit`] unless another message informs it first.
    pub fn needs_commit_notification(&self) -> bool {
        self.core.needs_commit_notification()
    }

    /// Returns whether any writes are pending.
    pub fn is_writing(&self) -> bool {
        !self.held_writes.is_empty()
    }

    /// Makes pending writes durable, as far as free space allows.
    ///
    /// # Errors
    ///
    /// See [`step`](Self::step).
    pub fn flush_writes(&mut self) -> Result<StepEffects<S::Reply>, FatalError> {
        let synced = self.flush_held_writes()?.map(|write| RaftInput::Synced { write });
        self.step(synced)
    }

    /// Saves and installs a downloaded snapshot if it matches `meta`. Otherwise reports a failed
    /// download to the core.
    ///
    /// # Errors
    ///
    /// See [`step`](Self::step).
    pub fn receive_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        bytes: &[u8],
    ) -> Result<StepEffects<S::Reply>, FatalError> {
        let index = meta.index;
        let expected = SnapshotMeta::for_state(index, meta.term, meta.members.clone(), bytes);
        if !meta.is_from_peer || expected.digest != meta.digest || expected.bytes != meta.bytes {
            return self.step([RaftInput::SnapshotDownloadFailed { index }]);
        }

        snapshot::save(self.disk.as_ref(), &self.config.dir, meta, bytes)
            .map_err(|e| FatalError::new("saving", &self.config.dir.join(meta.file_name()), e))?;
        self.step([RaftInput::SnapshotReceived { index }])
    }

    /// Returns the contents of a local snapshot that was offered to another peer. On `None`, the
    /// caller should send this peer [`RaftInput::SnapshotDamaged`].
    pub fn snapshot_bytes(&self, meta: &SnapshotMeta) -> Option<Vec<u8>> {
        let recorded =
            self.log.metadata.snapshots.iter().find(|local| local.index == meta.index)?;
        snapshot::load(self.disk.as_ref(), &self.config.dir, recorded).ok()
    }

    /// Takes a snapshot now.
    ///
    /// # Errors
    ///
    /// See [`step`](Self::step).
    pub fn snapshot_now(&mut self) -> Result<StepEffects<S::Reply>, FatalError> {
        let inputs = self.save_snapshot()?;
        self.step(inputs)
    }

    /// Returns the state machine.
    pub fn machine(&self) -> &S {
        self.applier.machine()
    }

    /// Returns the core's status.
    pub fn status(&self) -> CoreStatus {
        self.core.status()
    }

    /// Returns the term of an entry, or `None` if it is no longer in memory. Used to check that the
    /// peers' logs match.
    pub fn term_of(&self, index: u64) -> Option<u64> {
        self.core.term_of(index)
    }

    /// Returns this peer's identity.
    pub fn identity(&self) -> &PeerIdentity {
        &self.identity
    }

    /// Returns the anomalies that were repaired at startup.
    pub fn repair_notes(&self) -> &[String] {
        &self.repair_notes
    }

    /// Returns the disk's free-space state.
    pub fn disk_state(&self) -> DiskState {
        if !self.held_writes.is_empty() && !self.is_disk_slow {
            return DiskState::ReadOnly;
        }
        let queued_bytes = 0;
        disk_admission::state(self.log.capacity(), queued_bytes, self.config.segment_bytes)
    }

    fn refuse_proposals_without_space(
        &self,
        inputs: impl IntoIterator<Item = RaftInput>,
        effects: &mut StepEffects<S::Reply>,
    ) -> Vec<RaftInput> {
        let capacity = self.log.capacity();
        let mut queued_bytes = 0;
        let mut admitted = Vec::new();
        for input in inputs {
            if let RaftInput::Propose { id, data } = &input {
                let admission = disk_admission::decide(
                    capacity,
                    queued_bytes,
                    self.config.segment_bytes,
                    data.len(),
                );
                // This peer allocates segments synchronously, so there is never anything to wait
                // for.
                if admission != DiskAdmission::Yes {
                    effects.replies.push((*id, Err(ProposeError::DiskFull)));
                    continue;
                }
                queued_bytes += crate::log::writer::entry_wal_bytes(data.len());
            }
            admitted.push(input);
        }
        admitted
    }

    fn dispatch_outputs(
        &mut self,
        outputs: RaftOutputs,
        effects: &mut StepEffects<S::Reply>,
    ) -> Result<Vec<RaftInput>, FatalError> {
        let mut next_inputs = Vec::new();
        effects.messages.extend(outputs.messages);
        effects.fetch_snapshot = outputs.fetch_snapshot.or(effects.fetch_snapshot.take());
        for response in outputs.responses {
            match response {
                RaftResponse::Refused { id, error } => effects.replies.push((id, Err(error))),
                RaftResponse::ReadAt { id, index } => self.applier.register_read(index, id),
                RaftResponse::ReadRefused { id, error } => effects.reads.push((id, Err(error))),
            }
        }

        self.held_writes.extend(outputs.writes);
        if !self.is_disk_slow
            && let Some(write) = self.flush_held_writes()?
        {
            next_inputs.push(RaftInput::Synced { write });
        }

        let applied_before = self.applier.applied();
        for item in outputs.apply {
            if let ApplyItem::Entry {
                proposal: Some(id),
                body: EntryPayload::Members(members),
                ..
            } = &item
            {
                effects.membership_changes.push((*id, members.clone()));
            }
            let reply = self.applier.apply(item, self.disk.as_ref(), &self.config.dir)?;
            effects.replies.extend(reply.map(|(id, reply)| (id, Ok(reply))));
        }

        let applied = self.applier.applied();
        let served_read_ids = self.applier.publish();
        effects.reads.extend(served_read_ids.into_iter().map(|id| (id, Ok(applied))));
        if applied > applied_before {
            next_inputs.push(RaftInput::Applied { index: applied });
        }

        if outputs.snapshot_damaged {
            self.applier.record_snapshot_corruption();
        }
        let is_snapshot_requested = outputs.snapshot_wanted || outputs.snapshot_damaged;
        if self.applier.snapshot_due(&self.config) || is_snapshot_requested {
            next_inputs.extend(self.save_snapshot()?);
        }
        Ok(next_inputs)
    }

    /// Writes as many held writes as free space allows. Returns the number of the last one made
    /// durable.
    fn flush_held_writes(&mut self) -> Result<Option<u64>, FatalError> {
        self.log.ensure_reserve_segment()?;

        let mut last_durable = None;
        let mut recorded_snapshot = false;
        while !self.held_writes.is_empty() {
            let mut write = self.held_writes.remove(0);
            match self.log.append(&write.items) {
                Ok(()) => {
                    recorded_snapshot |=
                        write.items.iter().any(|item| matches!(item, WalItem::Snapshot(_)));
                    last_durable = Some(write.number);
                }
                Err(AppendError::Fatal(fatal)) => return Err(fatal),
                Err(AppendError::NoSpace { written }) => {
                    write.items.drain(..written);
                    self.held_writes.insert(0, write);
                    break;
                }
            }
            self.log.ensure_reserve_segment()?;
        }

        if recorded_snapshot {
            self.log.compact()?;
            let dir = &self.config.dir;
            let snapshots = &self.log.metadata.snapshots;
            snapshot::prune(
                self.disk.as_ref(),
                dir,
                snapshots,
                snapshot::PruneMode::UnrecordedAndOlder,
            )
            .map_err(|e| FatalError::new("tidying", dir, e))?;
            self.log.ensure_reserve_segment()?;
        }
        Ok(last_durable)
    }

    fn save_snapshot(&mut self) -> Result<Vec<RaftInput>, FatalError> {
        let Some(capture) = self.applier.capture_snapshot() else { return Ok(Vec::new()) };
        let meta = capture.save(self.disk.as_ref(), &self.config.dir)?;
        match &meta {
            Some(meta) => self.applier.record_snapshot_size(meta.bytes),
            None => self.applier.record_snapshot_save_failure(),
        }
        Ok(meta.into_iter().map(RaftInput::SnapshotSaved).collect())
    }
}
