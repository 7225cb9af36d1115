//! Feeds the state machine, and knows when a snapshot is due.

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

/// The state machine and how far it is.
#[derive(Debug)]
pub(crate) struct Applier<S> {
    machine: S,
    applied: u64,
    published: u64,
    term: u64,
    members: Members,
    entries_since: u64,
    bytes_since: u64,
    /// What the last capture counted, in case it is not saved.
    captured: (u64, u64),
    /// The size of the newest snapshot.
    snapshot_bytes: u64,
    /// Reads that wait for an index: (index, read).
    reads: BTreeSet<(u64, u64)>,
}

/// A state, captured to be saved.
pub(crate) struct CapturedSnapshot {
    index: u64,
    term: u64,
    members: Members,
    serialise: SnapshotSerializer,
}

impl CapturedSnapshot {
    /// Serialises and saves it; slow. The mark is what the log is to name.
    pub(crate) fn save(
        self,
        disk: &dyn Disk,
        dir: &Path,
    ) -> Result<Option<SnapshotMeta>, FatalError> {
        let bytes = (self.serialise)();
        let mark = SnapshotMeta::of(self.index, self.term, self.members, &bytes);
        match snapshot::save(disk, dir, &mark, &bytes) {
            Ok(()) => Ok(Some(mark)),
            // The log keeps what the snapshot would have had; the caller tries again.
            Err(error) if error.kind() == std::io::ErrorKind::StorageFull => {
                tracing::warn!(index = self.index, "no room for a snapshot");
                Ok(None)
            }
            Err(error) => Err(FatalError::new("saving", &dir.join(mark.file_name()), error)),
        }
    }
}

impl<S: StateMachine> Applier<S> {
    /// `machine` is as it was where `boot` begins. What is replayed from the log counts towards the next snapshot, so that
    /// a server that restarts often takes one all the same.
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

    /// Applies one thing; the reply is that of a proposal made here.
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

    /// Lets the world see what was applied; the reads that may now be served.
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

    /// A read waits for `index`; the next [`publish`](Self::publish) may serve it.
    pub(crate) fn wait(&mut self, index: u64, id: u64) {
        self.reads.insert((index, id));
    }

    pub(crate) fn snapshot_due(&self, config: &RaftConfig) -> bool {
        let (least, most) = config.snapshot_every_bytes;
        self.entries_since >= config.snapshot_every_entries
            || self.bytes_since >= self.snapshot_bytes.clamp(least, most)
    }

    /// A snapshot of so many bytes is there.
    pub(crate) fn saved(&mut self, bytes: u64) {
        self.snapshot_bytes = bytes;
    }

    /// The last capture was not saved: it is as if it had not been made.
    pub(crate) fn not_saved(&mut self) {
        let (entries, bytes) = std::mem::take(&mut self.captured);
        self.entries_since += entries;
        self.bytes_since += bytes;
    }

    /// The last snapshot is damaged: the next one is taken even if nothing happened since.
    pub(crate) fn not_kept(&mut self) {
        self.entries_since = self.entries_since.max(1);
    }

    /// Captures the state, unless nothing happened since the last time.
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
    fn the_log_may_grow_with_the_snapshot_between_two_bounds() {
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
                members: Members::of_voters(vec![1]),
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
