//! The in-memory tail of the log, durable or not, which serves as the `Storage` for raft-rs.

use std::{cell::Cell, collections::VecDeque};

use bytes::Bytes;
use raft::{
    Error, GetEntriesContext, RaftState, Result, Storage, StorageError,
    eraftpb::{Entry, HardState, Snapshot},
};

use super::io::InitialState;
use crate::{ids::PeerId, log::codec::FieldReader, members::Members, snapshot::SnapshotMeta};

/// The most recent log entries, bounded by the span between two snapshots. A peer that is further
/// behind is sent a snapshot.
#[derive(Debug)]
pub(super) struct LogTail {
    start: HardState,
    start_members: Members,
    /// Index and term of the entry before the first one in `entries`.
    before: (u64, u64),
    entries: VecDeque<Entry>,
    snapshot: Option<SnapshotMeta>,
    /// Whether raft-rs has requested a snapshot that does not exist yet.
    snapshot_wanted: Cell<bool>,
}

impl LogTail {
    pub(super) fn new(boot: InitialState) -> Self {
        let start = HardState {
            term: boot.term,
            vote: boot.vote,
            commit: boot.commit,
            ..HardState::default()
        };
        Self {
            start,
            start_members: boot.members,
            before: (boot.applied, boot.applied_term),
            entries: boot.entries.into(),
            snapshot: boot.snapshot,
            snapshot_wanted: Cell::new(false),
        }
    }

    /// Returns whether an unavailable snapshot was requested since the last call.
    pub(super) fn take_snapshot_wanted(&self) -> bool {
        self.snapshot_wanted.take()
    }

    fn last(&self) -> u64 {
        self.before.0 + self.entries.len() as u64
    }

    /// Returns the position of `index` in `entries`. `index` must be after `before`.
    fn at(&self, index: u64) -> usize {
        usize::try_from(index - self.before.0 - 1).unwrap_or(usize::MAX)
    }

    pub(super) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        // Raft never overwrites applied entries, so `first` never precedes this tail.
        self.entries.truncate(self.at(first.index.max(self.before.0 + 1)));
        self.entries.extend(entries.iter().cloned());
    }

    /// Drops the entries up to and including `index`, but remembers the last one's term.
    pub(super) fn drop_entries_through(&mut self, index: u64) {
        while self.entries.front().is_some_and(|first| first.index <= index) {
            if let Some(first) = self.entries.pop_front() {
                self.before = (first.index, first.term);
            }
        }
    }

    /// Records a new snapshot and drops the entries up to the previous one. A peer that needs them
    /// is sent the new snapshot.
    pub(super) fn record_saved_snapshot(&mut self, mark: &SnapshotMeta) {
        // A newer snapshot may have been received in the meantime.
        if self.snapshot.as_ref().is_some_and(|known| known.index >= mark.index) {
            return;
        }
        if let Some(older) = self.snapshot.replace(mark.clone()) {
            self.drop_entries_through(older.index);
        }
    }

    /// Marks the snapshot at `index` as unreadable. Returns whether it was the one offered to other
    /// peers. If so, none is offered until there is a new one.
    pub(super) fn snapshot_damaged(&mut self, index: u64) -> bool {
        self.snapshot.take_if(|known| known.index == index).is_some()
    }

    /// Resets the log to start after a received snapshot.
    pub(super) fn restore(&mut self, mark: &SnapshotMeta) {
        self.entries.clear();
        self.before = (mark.index, mark.term);
        self.snapshot = Some(mark.clone());
    }
}

impl Storage for LogTail {
    fn initial_state(&self) -> Result<RaftState> {
        Ok(RaftState::new(self.start.clone(), self.start_members.to_raft()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> Result<Vec<Entry>> {
        if low <= self.before.0 {
            return Err(Error::Store(StorageError::Compacted));
        }
        if high > self.last() + 1 {
            return Err(Error::Store(StorageError::Unavailable));
        }
        let mut room = max_size.into().unwrap_or(u64::MAX);
        let mut found = Vec::new();
        for entry in self.entries.range(self.at(low)..self.at(high)) {
            let size = (entry.data.len() + entry.context.len() + crate::log::record::ENTRY_OVERHEAD)
                as u64;
            if size > room && !found.is_empty() {
                break;
            }
            room = room.saturating_sub(size);
            found.push(entry.clone());
        }
        Ok(found)
    }

    fn term(&self, index: u64) -> Result<u64> {
        if index == self.before.0 {
            return Ok(self.before.1);
        }
        if index < self.before.0 {
            return Err(Error::Store(StorageError::Compacted));
        }
        let entry = self.entries.get(self.at(index));
        entry.map(|entry| entry.term).ok_or(Error::Store(StorageError::Unavailable))
    }

    fn first_index(&self) -> Result<u64> {
        Ok(self.before.0 + 1)
    }

    fn last_index(&self) -> Result<u64> {
        Ok(self.last())
    }

    fn snapshot(&self, request_index: u64, to: u64) -> Result<Snapshot> {
        // The snapshot must list the recipient as a member, and the entries after it must still be
        // in memory.
        let serves = |mark: &&SnapshotMeta| {
            mark.index >= request_index.max(self.before.0) && mark.members.has(PeerId(to))
        };
        match self.snapshot.as_ref().filter(serves) {
            Some(mark) => Ok(name(mark)),
            None => {
                self.snapshot_wanted.set(true);
                Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable))
            }
        }
    }
}

/// Builds a raft-rs `Snapshot` that carries only the snapshot's metadata, not its contents.
pub(super) fn name(mark: &SnapshotMeta) -> Snapshot {
    let mut bytes = Vec::new();
    mark.encode(&mut bytes);
    let mut snapshot = Snapshot { data: Bytes::from(bytes), ..Snapshot::default() };
    let metadata = snapshot.mut_metadata();
    metadata.index = mark.index;
    metadata.term = mark.term;
    metadata.set_conf_state(mark.members.to_raft());
    snapshot
}

/// Extracts the metadata from a raft-rs `Snapshot`. Returns `None` if it is malformed or
/// inconsistent.
pub(super) fn parse_snapshot_meta(snapshot: &Snapshot) -> Option<SnapshotMeta> {
    let mut mark = SnapshotMeta::decode(&mut FieldReader::new(&snapshot.data)).ok()?;
    let metadata = snapshot.get_metadata();
    let members = Members::from_raft(metadata.get_conf_state());
    let same =
        (mark.index, mark.term) == (metadata.index, metadata.term) && mark.members == members;
    let same = same && mark.members.is_valid_membership();
    mark.received = true;
    same.then_some(mark)
}
