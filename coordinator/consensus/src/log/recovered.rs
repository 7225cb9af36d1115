//! Rebuilds the log's state by replaying WAL items.

use raft::eraftpb::Entry;
use runyard_planted::{Bug, planted};

use super::WalItem;
use crate::{members::Members, snapshot::SnapshotMeta};

/// Index of the implicit entry that represents the cluster's bootstrap. No log starts earlier.
pub(crate) const GENESIS_INDEX: u64 = 1;
/// Term of the bootstrap entry.
pub(crate) const GENESIS_TERM: u64 = 1;

/// All WAL state other than the entries. It is repeated at the start of each segment, so that older
/// segments can be deleted.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct WalMetadata {
    pub(crate) initial_members: Option<Members>,
    /// Number of times that this peer has started.
    pub(crate) incarnation: u64,
    /// Raised by every restore or recovery of the cluster.
    pub(crate) generation: u64,
    pub(crate) term: u64,
    /// The peer that got this peer's vote in `term`, or 0.
    pub(crate) vote: u64,
    pub(crate) commit: u64,
    /// The last two snapshots, oldest first.
    pub(crate) snapshots: Vec<SnapshotMeta>,
}

/// Number of snapshots to retain.
const RETAINED_SNAPSHOTS: usize = 2;

impl WalMetadata {
    pub(crate) fn apply(&mut self, item: &WalItem) {
        match item {
            WalItem::Genesis(members) => {
                self.initial_members = Some(members.clone());
                self.term = self.term.max(GENESIS_TERM);
                self.commit = self.commit.max(GENESIS_INDEX);
            }
            WalItem::Started { incarnation } => self.incarnation = *incarnation,
            WalItem::Generation(generation) => self.generation = *generation,
            WalItem::Vote { term, vote } => (self.term, self.vote) = (*term, *vote),
            WalItem::Entry(_) => {}
            WalItem::Commit(index) => self.commit = self.commit.max(*index),
            WalItem::Snapshot(meta) => {
                let at_same_index =
                    self.snapshots.iter_mut().find(|recorded| recorded.index == meta.index);
                if let Some(recorded) = at_same_index {
                    // The snapshot was saved again because its file was corrupt.
                    recorded.clone_from(meta);
                } else if self.snapshots.iter().all(|recorded| recorded.index < meta.index) {
                    self.snapshots.push(meta.clone());
                    let surplus = self.snapshots.len().saturating_sub(RETAINED_SNAPSHOTS);
                    self.snapshots.drain(..surplus);
                }
            }
        }
    }

    /// Returns the WAL items that reproduce this metadata.
    pub(crate) fn items(&self) -> Vec<WalItem> {
        let mut items: Vec<WalItem> =
            self.initial_members.iter().cloned().map(WalItem::Genesis).collect();
        items.push(WalItem::Started { incarnation: self.incarnation });
        items.push(WalItem::Generation(self.generation));
        items.push(WalItem::Vote { term: self.term, vote: self.vote });
        items.push(WalItem::Commit(self.commit));
        items.extend(self.snapshots.iter().cloned().map(WalItem::Snapshot));
        items
    }

    /// Returns the index up to which the WAL may be compacted: that of the second-newest snapshot,
    /// or 0 if there is none.
    pub(crate) fn compaction_index(&self) -> u64 {
        match self.snapshots.as_slice() {
            [older, _newer] => older.index,
            _ => 0,
        }
    }
}

/// The metadata and entries recovered from the WAL.
#[derive(Debug, Default)]
pub(crate) struct RecoveredWal {
    pub(crate) metadata: WalMetadata,
    /// Contiguous entries, which may start before the snapshots.
    pub(crate) entries: Vec<Entry>,
    /// Index of the snapshot received from a leader that all entries come after, or 0.
    received_snapshot_index: u64,
}

impl RecoveredWal {
    /// Replays one item. The error describes why the item is inconsistent with the log.
    pub(crate) fn add(&mut self, item: WalItem) -> Result<(), &'static str> {
        // Each segment repeats the previous one's snapshot metadata. A received snapshot resets the
        // log only at its first occurrence. The reset also discards entries from another term that
        // went beyond the snapshot.
        let reset_index = match &item {
            WalItem::Snapshot(meta)
                if meta.is_from_peer && !self.metadata.snapshots.contains(meta) =>
            {
                Some(meta.index)
            }
            _ => None,
        };

        self.metadata.apply(&item);
        if let Some(index) = reset_index {
            self.received_snapshot_index = index;
            self.entries.clear();
        }

        match item {
            WalItem::Entry(entry) => self.add_entry(entry),
            _ => Ok(()),
        }
    }

    fn add_entry(&mut self, entry: Entry) -> Result<(), &'static str> {
        if entry.index <= self.received_snapshot_index {
            return Err("an entry is older than a received snapshot");
        }

        if let Some(first_index) = self.entries.first().map(|first| first.index) {
            if entry.index > self.last_index() + 1 {
                return Err("gap between entries");
            }
            // The entries being replaced may start in a segment that has since been deleted, and
            // continue in this one.
            let position = usize::try_from(entry.index.saturating_sub(first_index))
                .map_err(|_| "too many entries")?;
            if planted(Bug::SuffixKept) && position < self.entries.len() {
                self.entries[position] = entry;
                return Ok(());
            }
            self.entries.truncate(position);
        }

        // A gap after `received_snapshot_index` is allowed: if the snapshot item was a repeat,
        // those entries have since been compacted. Startup checks that the log continues the
        // selected snapshot.
        let previous_term = self.entries.last().map_or(0, |last| last.term);
        if entry.term < previous_term {
            return Err("an entry has an older term than the previous entry");
        }
        self.entries.push(entry);
        Ok(())
    }

    /// Returns the last index in the log.
    pub(crate) fn last_index(&self) -> u64 {
        match self.entries.last() {
            Some(last) => last.index,
            None => self.received_snapshot_index.max(GENESIS_INDEX),
        }
    }

    /// Returns whether the log holds every entry from `index + 1` to its end.
    pub(crate) fn has_all_entries_after(&self, index: u64) -> bool {
        match self.entries.first() {
            Some(first) => first.index <= index + 1 && index <= self.last_index(),
            None => index == self.last_index(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, term: u64) -> WalItem {
        WalItem::Entry(Entry { index, term, ..Entry::default() })
    }

    #[test]
    fn wal_entry_overwrites_all_entries_from_its_index() {
        let mut log = RecoveredWal::default();
        for item in [entry(2, 1), entry(3, 1), entry(4, 1), entry(3, 2)] {
            log.add(item).expect("possible");
        }
        let terms: Vec<_> = log.entries.iter().map(|e| (e.index, e.term)).collect();
        assert_eq!(terms, [(2, 1), (3, 2)]);
        assert!(
            log.has_all_entries_after(1)
                && log.has_all_entries_after(3)
                && !log.has_all_entries_after(0)
                && !log.has_all_entries_after(4)
        );
    }

    #[test]
    fn overwritten_wal_range_may_start_in_deleted_segment() {
        let mut log = RecoveredWal::default();
        for item in [entry(250, 1), entry(251, 1), entry(249, 2), entry(250, 2)] {
            log.add(item).expect("possible");
        }
        assert_eq!(indexes(&log), [(249, 2), (250, 2)]);
    }

    #[test]
    fn wal_rejects_index_gaps_and_decreasing_terms() {
        for items in [[entry(2, 1), entry(4, 1)], [entry(2, 2), entry(3, 1)]] {
            let mut log = RecoveredWal::default();
            let added: Result<Vec<()>, _> = items.into_iter().map(|item| log.add(item)).collect();
            assert!(added.is_err());
        }
    }

    #[test]
    fn wal_metadata_round_trips_through_its_items() {
        let mut metadata = WalMetadata::default();
        metadata.apply(&WalItem::Genesis(Members::with_only_voters(vec![3])));
        for index in [4, 8, 12] {
            let members = Members::with_only_voters(vec![3]);
            metadata.apply(&WalItem::Snapshot(SnapshotMeta {
                index,
                members,
                ..SnapshotMeta::default()
            }));
        }
        assert_eq!(metadata.compaction_index(), 8);
        let mut again = WalMetadata::default();
        metadata.items().iter().for_each(|item| again.apply(item));
        assert_eq!(again, metadata);
    }

    fn received(index: u64, term: u64) -> WalItem {
        let members = Members::with_only_voters(vec![3]);
        WalItem::Snapshot(SnapshotMeta {
            index,
            term,
            members,
            is_from_peer: true,
            ..SnapshotMeta::default()
        })
    }

    fn indexes(log: &RecoveredWal) -> Vec<(u64, u64)> {
        log.entries.iter().map(|entry| (entry.index, entry.term)).collect()
    }

    #[test]
    fn received_snapshot_repeated_in_segment_metadata_does_not_reset_log() {
        // The oldest retained segment starts long after the entry that follows the snapshot.
        let mut log = RecoveredWal::default();
        for item in [received(100, 2), entry(600, 2), received(100, 2), entry(601, 2)] {
            log.add(item).expect("possible");
        }
        assert_eq!(indexes(&log), [(600, 2), (601, 2)]);
        assert!(
            !log.has_all_entries_after(100)
                && log.has_all_entries_after(599)
                && log.has_all_entries_after(601)
        );
        assert!(log.add(entry(99, 3)).is_err(), "older than what was received");
    }

    #[test]
    fn received_snapshot_discards_later_entries_of_conflicting_term() {
        let mut log = RecoveredWal::default();
        for item in [entry(2, 1), entry(3, 1), entry(4, 1), received(3, 2)] {
            log.add(item).expect("possible");
        }
        assert_eq!((indexes(&log), log.last_index()), (vec![], 3));
        log.add(entry(4, 2)).expect("possible");
        assert_eq!(indexes(&log), [(4, 2)]);
        assert!(log.has_all_entries_after(3) && !log.has_all_entries_after(2));
    }
}
