//! Appends WAL records, rotates segments and deletes old ones.

use std::{collections::VecDeque, io, path::PathBuf, sync::Arc};

use runyard_planted::{Bug, planted};

use super::{
    WalItem, WalMetadata,
    record::{self, RECORD_HEADER_BYTES},
    sector::{SECTOR_BYTES, SECTOR_PAYLOAD_BYTES, sectors_for},
    segment::{self, SegmentHeader},
};
use crate::{
    disk::{Disk, DiskFile},
    error::FatalError,
    ids::{ClusterId, PeerId},
};

/// The remaining capacity of the WAL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WalCapacity {
    /// State of the next segment.
    pub(crate) reserve: ReserveState,
    /// Bytes left in the active segment.
    pub(crate) segment_free_bytes: u64,
}

/// State of the preallocated segment that the WAL uses next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReserveState {
    /// The segment exists.
    Ready,
    /// The segment is being allocated. Whether there is enough free space is not yet known.
    Allocating,
    /// There is not enough free space for the segment.
    DiskFull,
}

/// An error from appending to the WAL.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AppendError {
    /// The active segment is full and there is no reserve. The items from index `written` on were
    /// not written, and can be retried once there is a reserve.
    #[error("the WAL is full and has no reserve segment")]
    NoSpace {
        /// Number of leading items that are durable.
        written: usize,
    },
    #[error(transparent)]
    Fatal(#[from] FatalError),
}

/// Target size of a record, in bytes. A single entry may exceed it.
const RECORD_TARGET_BYTES: usize = 1 << 20;

/// A segment that is part of the WAL.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SegmentInUse {
    pub(crate) sequence: u64,
    /// The highest entry index in the segment, or 0 if it has no entries.
    pub(crate) last_index: u64,
}

/// Appends to the end of the WAL.
#[derive(Debug)]
pub(crate) struct WalWriter {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) dir: PathBuf,
    pub(crate) cluster_id: ClusterId,
    pub(crate) peer: PeerId,
    /// Size of newly allocated segments.
    pub(crate) segment_bytes: u64,
    pub(crate) metadata: WalMetadata,
    /// Segments from oldest to newest. Never empty; the last is the active one.
    pub(crate) segments: VecDeque<SegmentInUse>,
    pub(crate) file: Box<dyn DiskFile>,
    pub(crate) file_bytes: u64,
    pub(crate) write_offset: u64,
    /// The last record's checksum, from which the next one is chained.
    pub(crate) crc: u32,
    pub(crate) next_record: u64,
    pub(crate) has_reserve: bool,
}

impl WalWriter {
    /// Appends `items` durably and in order, in one record if they fit. The writer must not be used
    /// after any error other than `NoSpace`.
    pub(crate) fn append(&mut self, items: &[WalItem]) -> Result<(), AppendError> {
        let mut written = 0;
        while written < items.len() {
            let count = batch_len(&items[written..], self.record_target_bytes());
            let batch = &items[written..written + count];
            self.append_record(batch).map_err(|error| match error {
                AppendError::NoSpace { .. } => AppendError::NoSpace { written },
                fatal => fatal,
            })?;
            written += count;
        }
        Ok(())
    }

    fn append_record(&mut self, items: &[WalItem]) -> Result<(), AppendError> {
        let size: usize = items.iter().map(WalItem::size_max).sum();
        let record_bytes = (sectors_for(RECORD_HEADER_BYTES + size) * SECTOR_BYTES) as u64;

        // The segment may be empty if power failed between its creation and its first record.
        let is_segment_empty = self.write_offset == SECTOR_BYTES as u64;
        let mut with_metadata = Vec::new();
        let items = if !is_segment_empty && self.write_offset + record_bytes <= self.file_bytes {
            items
        } else {
            if !is_segment_empty {
                self.rotate_segment()?;
            }
            with_metadata.extend(self.metadata.items());
            with_metadata.extend_from_slice(items);
            &with_metadata
        };

        let (bytes, crc) = record::encode_record(items, self.next_record, self.crc);
        if self.write_offset + bytes.len() as u64 > self.file_bytes {
            let reason = format!(
                "a record of {} bytes does not fit in a segment of {} bytes",
                bytes.len(),
                self.file_bytes
            );
            return Err(self.fatal("fitting", io::Error::other(reason)).into());
        }

        self.file.write_at(self.write_offset, &bytes).map_err(|e| self.fatal("writing", e))?;
        if !planted(Bug::AckBeforeSync) {
            self.file.sync().map_err(|e| self.fatal("syncing", e))?;
        }

        self.write_offset += bytes.len() as u64;
        self.crc = crc;
        self.next_record += 1;
        let segment = self.segments.back_mut().expect("a log has a segment");
        for item in items {
            self.metadata.apply(item);
            if let WalItem::Entry(entry) = item {
                segment.last_index = segment.last_index.max(entry.index);
            }
        }
        Ok(())
    }

    /// Rotates to the reserve segment: writes its header, syncs it, renames it and syncs the
    /// directory. Only then does it become the active segment.
    fn rotate_segment(&mut self) -> Result<(), AppendError> {
        if !self.has_reserve {
            return Err(AppendError::NoSpace { written: 0 });
        }

        let sequence = self.sequence() + 1;
        let reserve_path = segment::reserve_path(&self.dir);
        let path = self.dir.join(segment::file_name(sequence));
        let fatal = |operation, e| FatalError::new(operation, &path, e);
        let file = self
            .disk
            .open(&reserve_path)
            .map_err(|e| fatal("opening the reserve segment for", e))?;
        let bytes = file.size().map_err(|e| fatal("opening the reserve segment for", e))?;

        let header = SegmentHeader {
            cluster_id: self.cluster_id,
            peer: self.peer,
            sequence,
            bytes,
            previous_crc: self.crc,
            first_record: self.next_record,
        };
        file.write_at(0, &header.encode()).map_err(|e| fatal("writing the header of", e))?;
        file.sync().map_err(|e| fatal("syncing the header of", e))?;
        self.disk.rename(&reserve_path, &path).map_err(|e| fatal("naming", e))?;
        self.disk.sync_dir(&self.dir).map_err(|e| fatal("syncing the directory entry of", e))?;

        self.file = file;
        self.file_bytes = bytes;
        self.write_offset = SECTOR_BYTES as u64;
        self.has_reserve = false;
        self.segments.push_back(SegmentInUse { sequence, last_index: 0 });
        Ok(())
    }

    fn record_target_bytes(&self) -> usize {
        // Limit records to half a segment, to leave space for the repeated metadata.
        RECORD_TARGET_BYTES
            .min(usize::try_from(self.segment_bytes / 2).unwrap_or(RECORD_TARGET_BYTES))
    }

    fn sequence(&self) -> u64 {
        self.segments.back().expect("a log has a segment").sequence
    }

    /// Compacts the WAL by deleting segments whose entries are all covered by the retained
    /// snapshots. Returns whether any were deleted.
    pub(crate) fn compact(&mut self) -> Result<bool, FatalError> {
        let compaction_index = self.metadata.compaction_index();
        let mut deleted_any = false;
        // Delete from the oldest and stop at the first segment that must stay, so that no gap
        // arises. Sync each deletion, or a power failure could undo one and keep the next.
        while self.segments.len() > 1 && self.segments[0].last_index <= compaction_index {
            let path = self.dir.join(segment::file_name(self.segments[0].sequence));
            self.disk.remove(&path).map_err(|e| FatalError::new("removing", &path, e))?;
            self.disk.sync_dir(&self.dir).map_err(|e| FatalError::new("syncing", &self.dir, e))?;
            self.segments.pop_front();
            deleted_any = true;
        }
        Ok(deleted_any)
    }

    /// Allocates the reserve segment if there is none. Returns `false` if there is not enough free
    /// space.
    pub(crate) fn ensure_reserve_segment(&mut self) -> Result<bool, FatalError> {
        if !self.has_reserve {
            match segment::create_reserve_segment(self.disk.as_ref(), &self.dir, self.segment_bytes)
            {
                Ok(()) => self.has_reserve = true,
                Err(error) if error.kind() == io::ErrorKind::StorageFull => {}
                Err(error) => {
                    return Err(FatalError::new("creating a segment in", &self.dir, error));
                }
            }
        }
        Ok(self.has_reserve)
    }

    pub(crate) fn capacity(&self) -> WalCapacity {
        let reserve = if self.has_reserve { ReserveState::Ready } else { ReserveState::DiskFull };
        WalCapacity { reserve, segment_free_bytes: self.file_bytes - self.write_offset }
    }

    fn fatal(&self, operation: &'static str, error: io::Error) -> FatalError {
        FatalError::new(operation, &self.dir.join(segment::file_name(self.sequence())), error)
    }
}

/// Returns how many of the leading `items` go into one record, at least one.
fn batch_len(items: &[WalItem], target: usize) -> usize {
    let mut size = 0;
    let fitting = items.iter().take_while(|item| {
        size += item.size_max();
        size <= target
    });
    fitting.count().max(1)
}

/// Returns the WAL space that an entry of `data_bytes` bytes takes in a record of its own.
pub(crate) fn entry_wal_bytes(data_bytes: usize) -> u64 {
    (sectors_for(RECORD_HEADER_BYTES + record::ENTRY_OVERHEAD + data_bytes) * SECTOR_BYTES) as u64
}

/// Returns the largest entry size guaranteed to fit in a new segment after the repeated metadata.
pub(crate) fn entry_bytes_limit(segment_bytes: u64) -> u64 {
    let sectors = segment_bytes / SECTOR_BYTES as u64;
    (sectors.saturating_sub(1) * SECTOR_PAYLOAD_BYTES as u64).saturating_sub(METADATA_BYTES_MAX)
}

/// Upper bound on a segment's repeated metadata plus the overhead of one record and one entry.
const METADATA_BYTES_MAX: u64 = 8 << 10;
