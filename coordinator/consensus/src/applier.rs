//! Applies committed entries to the state machine and decides when a snapshot is due.

use std::{collections::BTreeSet, path::Path};

use crate::{
    config::RaftConfig,
    core::{ApplyItem, EntryPayload, InitialState},
    disk::Disk,
    error::FatalError,
    machine::{SnapshotSerializer, StateMachine},
    members::Members,
    snapshot::{self, SnapshotMeta},
};

/// Owns the state machine and tracks its applied index.
#[derive(Debug)]
pub(crate) struct Applier<S> {
    machine: S,
    applied: u64,
    published_index: u64,
    term: u64,
    members: Members,
    entries_since_snapshot: u64,
    bytes_since_snapshot: u64,
    /// The entry and byte counters at the last capture, restored if that snapshot is not saved.
    counters_at_capture: (u64, u64),
    /// Size of the newest snapshot.
    snapshot_bytes: u64,
    /// Reads waiting for an index to be applied, as (index, read ID).
    reads: BTreeSet<(u64, u64)>,
}

/// State captured for a snapshot, not yet serialized or saved.
pub(crate) struct CapturedSnapshot {
    index: u64,
    term: u64,
    members: Members,
    serializer: SnapshotSerializer,
}

impl CapturedSnapshot {
    /// Serializes and saves the snapshot, which is slow. Returns the metadata to record in the WAL,
    /// or `None` if the disk is full.
    pub(crate) fn save(
        self,
        disk: &dyn Disk,
        dir: &Path,
    ) -> Result<Option<SnapshotMeta>, FatalError> {
        let bytes = (self.serializer)();
        let meta = SnapshotMeta::for_state(self.index, self.term, self.members, &bytes);

        match snapshot::save(disk, dir, &meta, &bytes) {
            Ok(()) => Ok(Some(meta)),
            // The WAL still holds the entries that the snapshot would have covered, and the caller
            // retries.
            Err(error) if error.kind() == std::io::ErrorKind::StorageFull => {
                tracing::warn!(index = self.index, "failed to save snapshot: disk is full");
                Ok(None)
            }
            Err(error) => Err(FatalError::new("saving", &dir.join(meta.file_name()), error)),
        }
    }
}

impl<S: StateMachine> Applier<S> {
    /// Creates an applier for `machine`, whose state must be that at `initial_state.applied`.
    /// Replayed entries count towards the next snapshot, so a server that restarts often still
    /// takes snapshots.
    pub(crate) fn new(machine: S, initial_state: &InitialState) -> Self {
        Self {
            machine,
            applied: initial_state.applied,
            published_index: 0,
            term: initial_state.applied_term,
            members: initial_state.members.clone(),
            entries_since_snapshot: 0,
            bytes_since_snapshot: 0,
            counters_at_capture: (0, 0),
            snapshot_bytes: initial_state.snapshot.as_ref().map_or(0, |meta| meta.bytes),
            reads: BTreeSet::new(),
        }
    }

    pub(crate) fn applied(&self) -> u64 {
        self.applied
    }

    pub(crate) fn machine(&self) -> &S {
        &self.machine
    }

    /// Applies an entry or restores a snapshot. Returns the proposal ID and reply if this peer
    /// proposed the command.
    pub(crate) fn apply(
        &mut self,
        item: ApplyItem,
        disk: &dyn Disk,
        dir: &Path,
    ) -> Result<Option<(u64, S::Reply)>, FatalError> {
        match item {
            ApplyItem::Entry { index, term, proposal, body } => {
                if let EntryPayload::Command(data) = &body {
                    let cannot_apply =
                        |reason| FatalError::CannotApply { index, dir: dir.to_owned(), reason };
                    // Fails if this binary does not support the command.
                    self.machine.admit(index, data).map_err(cannot_apply)?;
                }

                (self.applied, self.term) = (index, term);
                self.entries_since_snapshot += 1;
                match body {
                    EntryPayload::NoOp => Ok(None),
                    EntryPayload::Members(members) => {
                        self.members = members;
                        Ok(None)
                    }
                    EntryPayload::Command(data) => {
                        self.bytes_since_snapshot += data.len() as u64;
                        let reply = self.machine.apply(index, &data);
                        Ok(proposal.map(|id| (id, reply)))
                    }
                }
            }
            ApplyItem::Restore(meta) => {
                let file = dir.join(meta.file_name());
                let restore_error =
                    |reason: String| FatalError::Internal(format!("{}: {reason}", file.display()));
                let bytes =
                    snapshot::load(disk, dir, &meta).map_err(|e| restore_error(e.to_string()))?;
                self.machine.restore(&bytes).map_err(|e| restore_error(e.to_string()))?;

                (self.applied, self.term) = (meta.index, meta.term);
                self.members = meta.members;
                self.snapshot_bytes = meta.bytes;
                (self.entries_since_snapshot, self.bytes_since_snapshot) = (0, 0);
                self.counters_at_capture = (0, 0);
                Ok(None)
            }
        }
    }

    /// Makes the applied state visible to readers. Returns the IDs of the reads that can now be
    /// served.
    pub(crate) fn publish(&mut self) -> Vec<u64> {
        if self.published_index < self.applied {
            self.published_index = self.applied;
            self.machine.publish(self.applied);
        }

        let mut served = Vec::new();
        while let Some(&(index, id)) = self.reads.first()
            && index <= self.applied
        {
            self.reads.remove(&(index, id));
            served.push(id);
        }
        served
    }

    /// Registers a read that waits for `index`. The next [`publish`](Self::publish) may serve it.
    pub(crate) fn register_read(&mut self, index: u64, id: u64) {
        self.reads.insert((index, id));
    }

    pub(crate) fn snapshot_due(&self, config: &RaftConfig) -> bool {
        let (min_bytes, max_bytes) = config.snapshot_every_bytes;
        self.entries_since_snapshot >= config.snapshot_every_entries
            || self.bytes_since_snapshot >= self.snapshot_bytes.clamp(min_bytes, max_bytes)
    }

    /// Returns the size of the newest snapshot.
    pub(crate) fn snapshot_bytes(&self) -> u64 {
        self.snapshot_bytes
    }

    /// Records the size of a newly saved snapshot.
    pub(crate) fn record_snapshot_size(&mut self, bytes: u64) {
        self.snapshot_bytes = bytes;
    }

    /// Restores the counters after the last capture could not be saved.
    pub(crate) fn record_snapshot_save_failure(&mut self) {
        let (entries, bytes) = std::mem::take(&mut self.counters_at_capture);
        self.entries_since_snapshot += entries;
        self.bytes_since_snapshot += bytes;
    }

    /// Lets the next capture proceed even without new entries, because the last snapshot is
    /// corrupt.
    pub(crate) fn record_snapshot_corruption(&mut self) {
        self.entries_since_snapshot = self.entries_since_snapshot.max(1);
    }

    /// Captures the state for a snapshot. Returns `None` if nothing was applied since the last
    /// capture.
    pub(crate) fn capture_snapshot(&mut self) -> Option<CapturedSnapshot> {
        if self.entries_since_snapshot == 0 {
            return None;
        }

        self.counters_at_capture = (self.entries_since_snapshot, self.bytes_since_snapshot);
        (self.entries_since_snapshot, self.bytes_since_snapshot) = (0, 0);
        Some(CapturedSnapshot {
            index: self.applied,
            term: self.term,
            members: self.members.clone(),
            serializer: self.machine.snapshot(),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;
    use crate::{
        error::RestoreError,
        ids::{ClusterId, PeerId},
        sim::SimDisk,
    };

    struct NoopMachine;

    impl StateMachine for NoopMachine {
        type Reply = ();

        fn apply(&mut self, _: u64, _: &[u8]) {}

        fn snapshot(&self) -> SnapshotSerializer {
            Box::new(Vec::new)
        }

        fn restore(&mut self, _: &[u8]) -> Result<(), RestoreError> {
            Ok(())
        }
    }

    #[test]
    fn snapshot_threshold_scales_with_snapshot_size_within_bounds() {
        let (dir, disk) = (PathBuf::from("/data"), SimDisk::new());
        let mut config = RaftConfig::new(dir.clone(), ClusterId(1), PeerId(1));
        config.snapshot_every_bytes = (1_000, 5_000);
        for (snapshot, due) in [(0, 1_000), (400, 1_000), (3_000, 3_000), (90_000, 5_000)] {
            let initial_state = InitialState {
                term: 1,
                vote: 0,
                commit: 0,
                applied: 0,
                applied_term: 0,
                members: Members::with_only_voters(vec![1]),
                entries: Vec::new(),
                snapshot: None,
            };
            let mut applier = Applier::new(NoopMachine, &initial_state);
            applier.record_snapshot_size(snapshot);
            let mut bytes = 0;
            while !applier.snapshot_due(&config) {
                bytes += 100;
                let body = EntryPayload::Command(vec![7; 100].into());
                let entry = ApplyItem::Entry { index: bytes, term: 1, proposal: None, body };
                applier.apply(entry, &disk, &dir).expect("applied");
            }
            assert_eq!(bytes, due, "after a snapshot of {snapshot} bytes");
        }
    }
}
