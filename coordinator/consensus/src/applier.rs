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
    published: u64,
    term: u64,
    members: Members,
    entries_since: u64,
    bytes_since: u64,
    /// The entry and byte counters at the last capture, restored if that snapshot is not saved.
    captured: (u64, u64),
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
    serialise: SnapshotSerializer,
}

impl CapturedSnapshot {
    /// Serializes and saves the snapshot, which is slow. Returns the metadata to record in the WAL,
    /// or `None` if the disk is full.
    pub(crate) fn save(
        self,
        disk: &dyn Disk,
        dir: &Path,
    ) -> Result<Option<SnapshotMeta>, FatalError> {
        let bytes = (self.serialise)();
        let mark = SnapshotMeta::of(self.index, self.term, self.members, &bytes);
        match snapshot::save(disk, dir, &mark, &bytes) {
            Ok(()) => Ok(Some(mark)),
            // The WAL still holds the entries that the snapshot would have covered, and the caller
            // retries.
            Err(error) if error.kind() == std::io::ErrorKind::StorageFull => {
                tracing::warn!(index = self.index, "failed to save snapshot: disk is full");
                Ok(None)
            }
            Err(error) => Err(FatalError::new("saving", &dir.join(mark.file_name()), error)),
        }
    }
}

impl<S: StateMachine> Applier<S> {
    /// Creates an applier for `machine`, whose state must be that at `boot.applied`. Replayed
    /// entries count towards the next snapshot, so a server that restarts often still takes
    /// snapshots.
    pub(crate) fn new(machine: S, boot: &InitialState) -> Self {
        Self {
            machine,
            applied: boot.applied,
            published: 0,
            term: boot.applied_term,
            members: boot.members.clone(),
            entries_since: 0,
            bytes_since: 0,
            captured: (0, 0),
            snapshot_bytes: boot.snapshot.as_ref().map_or(0, |mark| mark.bytes),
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
        what: ApplyItem,
        disk: &dyn Disk,
        dir: &Path,
    ) -> Result<Option<(u64, S::Reply)>, FatalError> {
        match what {
            ApplyItem::Entry { index, term, proposal, body } => {
                if let EntryPayload::Command(data) = &body {
                    let stop = |why| FatalError::CannotApply { index, dir: dir.to_owned(), why };
                    self.machine.admit(index, data).map_err(stop)?;
                }
                (self.applied, self.term) = (index, term);
                self.entries_since += 1;
                match body {
                    EntryPayload::Nothing => Ok(None),
                    EntryPayload::Members(members) => {
                        self.members = members;
                        Ok(None)
                    }
                    EntryPayload::Command(data) => {
                        self.bytes_since += data.len() as u64;
                        let reply = self.machine.apply(index, &data);
                        Ok(proposal.map(|id| (id, reply)))
                    }
                }
            }
            ApplyItem::Restore(mark) => {
                let file = dir.join(mark.file_name());
                let broken =
                    |what: String| FatalError::Broken(format!("{}: {what}", file.display()));
                let bytes = snapshot::load(disk, dir, &mark).map_err(|e| broken(e.to_string()))?;
                self.machine.restore(&bytes).map_err(|e| broken(e.to_string()))?;
                (self.applied, self.term) = (mark.index, mark.term);
                self.members = mark.members;
                self.snapshot_bytes = mark.bytes;
                (self.entries_since, self.bytes_since) = (0, 0);
                self.captured = (0, 0);
                Ok(None)
            }
        }
    }

    /// Makes the applied state visible to readers. Returns the IDs of the reads that can now be
    /// served.
    pub(crate) fn publish(&mut self) -> Vec<u64> {
        if self.published < self.applied {
            self.published = self.applied;
            self.machine.publish(self.applied);
        }
        let mut served = Vec::new();
        while let Some((index, id)) = self.reads.first().copied().filter(|r| r.0 <= self.applied) {
            self.reads.remove(&(index, id));
            served.push(id);
        }
        served
    }

    /// Registers a read that waits for `index`. The next [`publish`](Self::publish) may serve it.
    pub(crate) fn wait(&mut self, index: u64, id: u64) {
        self.reads.insert((index, id));
    }

    pub(crate) fn snapshot_due(&self, config: &RaftConfig) -> bool {
        let (least, most) = config.snapshot_every_bytes;
        self.entries_since >= config.snapshot_every_entries
            || self.bytes_since >= self.snapshot_bytes.clamp(least, most)
    }

    /// Records the size of a newly saved snapshot.
    pub(crate) fn saved(&mut self, bytes: u64) {
        self.snapshot_bytes = bytes;
    }

    /// Restores the counters after the last capture could not be saved.
    pub(crate) fn record_snapshot_save_failure(&mut self) {
        let (entries, bytes) = std::mem::take(&mut self.captured);
        self.entries_since += entries;
        self.bytes_since += bytes;
    }

    /// Lets the next capture proceed even without new entries, because the last snapshot is
    /// corrupt.
    pub(crate) fn record_snapshot_corruption(&mut self) {
        self.entries_since = self.entries_since.max(1);
    }

    /// Captures the state for a snapshot. Returns `None` if nothing was applied since the last
    /// capture.
    pub(crate) fn capture(&mut self) -> Option<CapturedSnapshot> {
        if self.entries_since == 0 {
            return None;
        }
        self.captured = (self.entries_since, self.bytes_since);
        (self.entries_since, self.bytes_since) = (0, 0);
        Some(CapturedSnapshot {
            index: self.applied,
            term: self.term,
            members: self.members.clone(),
            serialise: self.machine.snapshot(),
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
            let boot = InitialState {
                term: 1,
                vote: 0,
                commit: 0,
                applied: 0,
                applied_term: 0,
                members: Members::with_only_voters(vec![1]),
                entries: Vec::new(),
                snapshot: None,
            };
            let mut applier = Applier::new(NoopMachine, &boot);
            applier.saved(snapshot);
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
