//! The in-memory tail of the log, durable or not, which serves as the `Storage` for raft-rs.

use std::{cell::Cell, collections::VecDeque};

use bytes::Bytes;
use raft::{
    Error, GetEntriesContext, RaftState, Result, Storage, StorageError,
    eraftpb::{Entry, HardState, Snapshot},
};

use super::io::InitialState;
use crate::{codec::FieldReader, ids::PeerId, members::Members, snapshot::SnapshotMeta};

/// The most recent log entries, bounded by the span between two snapshots. A peer that is further
/// behind is sent a snapshot.
#[derive(Debug)]
pub(super) struct LogTail {
    initial_hard_state: HardState,
    initial_members: Members,
    /// Index and term of the entry before the first one in `entries`.
    compacted: (u64, u64),
    entries: VecDeque<Entry>,
    snapshot: Option<SnapshotMeta>,
    /// Whether raft-rs has requested a snapshot that does not exist yet.
    snapshot_wanted: Cell<bool>,
}

impl LogTail {
    pub(super) fn new(initial_state: InitialState) -> Self {
        let initial_hard_state = HardState {
            term: initial_state.term,
            vote: initial_state.vote,
            commit: initial_state.commit,
            ..HardState::default()
        };
        Self {
            initial_hard_state,
            initial_members: initial_state.members,
            compacted: (initial_state.applied, initial_state.applied_term),
            entries: initial_state.entries.into(),
            snapshot: initial_state.snapshot,
            snapshot_wanted: Cell::new(false),
        }
    }

    /// Returns whether an unavailable snapshot was requested since the last call.
    pub(super) fn take_snapshot_wanted(&self) -> bool {
        self.snapshot_wanted.take()
    }

    fn last_entry_index(&self) -> u64 {
        self.compacted.0 + self.entries.len() as u64
    }

    /// Returns the position of `index` in `entries`. `index` must be after `compacted`.
    fn position(&self, index: u64) -> usize {
        usize::try_from(index - self.compacted.0 - 1).unwrap_or(usize::MAX)
    }

    pub(super) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        // Raft never overwrites applied entries, so `first` never precedes this tail.
        self.entries.truncate(self.position(first.index.max(self.compacted.0 + 1)));
        self.entries.extend(entries.iter().cloned());
    }

    /// Drops the entries up to and including `index`, but remembers the last one's term.
    pub(super) fn drop_entries_through(&mut self, index: u64) {
        while self.entries.front().is_some_and(|first| first.index <= index) {
            if let Some(first) = self.entries.pop_front() {
                self.compacted = (first.index, first.term);
            }
        }
    }

    /// Records a new snapshot and drops the entries up to the previous one. A peer that needs them
    /// is sent the new snapshot.
    pub(super) fn record_saved_snapshot(&mut self, meta: &SnapshotMeta) {
        // A newer snapshot may have been received in the meantime.
        if self.snapshot.as_ref().is_some_and(|current| current.index >= meta.index) {
            return;
        }
        if let Some(previous) = self.snapshot.replace(meta.clone()) {
            self.drop_entries_through(previous.index);
        }
    }

    /// Marks the snapshot at `index` as unreadable. Returns whether it was the one offered to other
    /// peers. If so, none is offered until there is a new one.
    pub(super) fn forget_damaged_snapshot(&mut self, index: u64) -> bool {
        self.snapshot.take_if(|current| current.index == index).is_some()
    }

    /// Resets the log to start after a received snapshot.
    pub(super) fn restore(&mut self, meta: &SnapshotMeta) {
        self.entries.clear();
        self.compacted = (meta.index, meta.term);
        self.snapshot = Some(meta.clone());
    }
}

impl Storage for LogTail {
    fn initial_state(&self) -> Result<RaftState> {
        Ok(RaftState::new(self.initial_hard_state.clone(), self.initial_members.to_raft()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> Result<Vec<Entry>> {
        if low <= self.compacted.0 {
            return Err(Error::Store(StorageError::Compacted));
        }
        if high > self.last_entry_index() + 1 {
            return Err(Error::Store(StorageError::Unavailable));
        }

        let mut remaining_bytes = max_size.into().unwrap_or(u64::MAX);
        let mut entries = Vec::new();
        for entry in self.entries.range(self.position(low)..self.position(high)) {
            let size = (entry.data.len() + entry.context.len() + crate::log::record::ENTRY_OVERHEAD)
                as u64;
            if size > remaining_bytes && !entries.is_empty() {
                break;
            }
            remaining_bytes = remaining_bytes.saturating_sub(size);
            entries.push(entry.clone());
        }
        Ok(entries)
    }

    fn term(&self, index: u64) -> Result<u64> {
        if index == self.compacted.0 {
            return Ok(self.compacted.1);
        }
        if index < self.compacted.0 {
            return Err(Error::Store(StorageError::Compacted));
        }
        let entry = self.entries.get(self.position(index));
        entry.map(|entry| entry.term).ok_or(Error::Store(StorageError::Unavailable))
    }

    fn first_index(&self) -> Result<u64> {
        Ok(self.compacted.0 + 1)
    }

    fn last_index(&self) -> Result<u64> {
        Ok(self.last_entry_index())
    }

    fn snapshot(&self, request_index: u64, to: u64) -> Result<Snapshot> {
        // The snapshot must list the recipient as a member, and the entries after it must still be
        // in memory.
        let is_usable = |meta: &&SnapshotMeta| {
            meta.index >= request_index.max(self.compacted.0) && meta.members.contains(PeerId(to))
        };
        match self.snapshot.as_ref().filter(is_usable) {
            Some(meta) => Ok(to_raft_snapshot(meta)),
            None => {
                self.snapshot_wanted.set(true);
                Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable))
            }
        }
    }
}

/// Builds a raft-rs `Snapshot` that carries only the snapshot's metadata, not its contents.
pub(super) fn to_raft_snapshot(meta: &SnapshotMeta) -> Snapshot {
    let mut bytes = Vec::new();
    meta.encode(&mut bytes);

    let mut snapshot = Snapshot { data: Bytes::from(bytes), ..Snapshot::default() };
    let metadata = snapshot.mut_metadata();
    metadata.index = meta.index;
    metadata.term = meta.term;
    metadata.set_conf_state(meta.members.to_raft());
    snapshot
}

/// Extracts the metadata from a raft-rs `Snapshot`. Returns `None` if it is malformed or
/// inconsistent.
pub(super) fn parse_snapshot_meta(snapshot: &Snapshot) -> Option<SnapshotMeta> {
    let mut meta = SnapshotMeta::decode(&mut FieldReader::new(&snapshot.data)).ok()?;
    let metadata = snapshot.get_metadata();
    let members = Members::from_raft(metadata.get_conf_state());
    let is_consistent = (meta.index, meta.term) == (metadata.index, metadata.term)
        && meta.members == members
        && meta.members.is_valid_membership();

    meta.is_from_peer = true;
    is_consistent.then_some(meta)
}
