//! Appends WAL records, rotates segments and deletes old ones.

use std::{collections::VecDeque, io, path::PathBuf, sync::Arc};

use runyard_planted::{Bug, planted};

use super::{
    WalItem, WalMetadata,
    record::{self, RECORD_HEADER},
    sector::{PAYLOAD, SECTOR, sectors_for},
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
    pub(crate) segment_left: u64,
}

/// State of the preallocated segment that the WAL uses next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReserveState {
    /// The segment exists.
    Ready,
    /// The segment is being allocated. Whether there is enough free space is not yet known.
    Making,
    /// There is not enough free space for the segment.
    Refused,
}

/// An error from appending to the WAL.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AppendError {
    /// The active segment is full and there is no reserve. The items from index `written` on were
    /// not written, and can be retried once there is a reserve.
    #[error("the WAL is full and has no reserve segment")]
    NoRoom {
        /// Number of leading items that are durable.
        written: usize,
    },
    #[error(transparent)]
    Fatal(#[from] FatalError),
}

/// Target size of a record, in bytes. A single entry may exceed it.
const RECORD_TARGET: usize = 1 << 20;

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
    pub(crate) group: ClusterId,
    pub(crate) peer: PeerId,
    /// Size of newly allocated segments.
    pub(crate) segment_bytes: u64,
    pub(crate) head: WalMetadata,
    /// Segments from oldest to newest. Never empty; the last is the active one.
    pub(crate) segments: VecDeque<SegmentInUse>,
    pub(crate) file: Box<dyn DiskFile>,
    pub(crate) file_bytes: u64,
    pub(crate) at: u64,
    pub(crate) crc: u32,
    pub(crate) next_record: u64,
    pub(crate) reserve: bool,
}

impl WalWriter {
    /// Appends `items` durably and in order, in one record if they fit. The writer must not be used
    /// after any error other than `NoRoom`.
    pub(crate) fn append(&mut self, items: &[WalItem]) -> Result<(), AppendError> {
        let mut written = 0;
        while written < items.len() {
            let count = batch(&items[written..], self.record_target());
            let batch = &items[written..written + count];
            self.append_record(batch).map_err(|error| match error {
                AppendError::NoRoom { .. } => AppendError::NoRoom { written },
                fatal => fatal,
            })?;
            written += count;
        }
        Ok(())
    }

    fn append_record(&mut self, items: &[WalItem]) -> Result<(), AppendError> {
        let size: usize = items.iter().map(WalItem::size_max).sum();
        let sectors = (sectors_for(RECORD_HEADER + size) * SECTOR) as u64;
        // The segment may be empty if power failed between its creation and its first record.
        let is_empty = self.at == SECTOR as u64;
        let mut with_head = Vec::new();
        let items = if !is_empty && self.at + sectors <= self.file_bytes {
            items
        } else {
            if !is_empty {
                self.next_segment()?;
            }
            with_head.extend(self.head.items());
            with_head.extend_from_slice(items);
            &with_head
        };
        let (bytes, crc) = record::pack(items, self.next_record, self.crc);
        if self.at + bytes.len() as u64 > self.file_bytes {
            let what = format!(
                "a record of {} bytes does not fit in a segment of {} bytes",
                bytes.len(),
                self.file_bytes
            );
            return Err(self.fatal("fitting", io::Error::other(what)).into());
        }
        self.file.write_at(self.at, &bytes).map_err(|e| self.fatal("writing", e))?;
        if !planted(Bug::AckBeforeSync) {
            self.file.sync().map_err(|e| self.fatal("syncing", e))?;
        }
        self.at += bytes.len() as u64;
        self.crc = crc;
        self.next_record += 1;
        let segment = self.segments.back_mut().expect("a log has a segment");
        for item in items {
            self.head.note(item);
            if let WalItem::Entry(entry) = item {
                segment.last_index = segment.last_index.max(entry.index);
            }
        }
        Ok(())
    }

    /// Rotates to the reserve segment: writes its header, syncs it, renames it and syncs the
    /// directory. Only then does it become the active segment.
    fn next_segment(&mut self) -> Result<(), AppendError> {
        if !self.reserve {
            return Err(AppendError::NoRoom { written: 0 });
        }
        let sequence = self.sequence() + 1;
        let reserve = segment::reserve_path(&self.dir);
        let path = self.dir.join(segment::file_name(sequence));
        let fatal = |what, e| FatalError::new(what, &path, e);
        let file =
            self.disk.open(&reserve).map_err(|e| fatal("opening the reserve segment for", e))?;
        let bytes = file.size().map_err(|e| fatal("opening the reserve segment for", e))?;
        let header = SegmentHeader {
            group: self.group,
            peer: self.peer,
            sequence,
            bytes,
            previous_crc: self.crc,
            first_record: self.next_record,
        };
        file.write_at(0, &header.encode()).map_err(|e| fatal("writing the header of", e))?;
        file.sync().map_err(|e| fatal("syncing the header of", e))?;
        self.disk.rename(&reserve, &path).map_err(|e| fatal("naming", e))?;
        self.disk.sync_dir(&self.dir).map_err(|e| fatal("syncing the directory entry of", e))?;
        self.file = file;
        self.file_bytes = bytes;
        self.at = SECTOR as u64;
        self.reserve = false;
        self.segments.push_back(SegmentInUse { sequence, last_index: 0 });
        Ok(())
    }

    fn record_target(&self) -> usize {
        // Limit records to half a segment, to leave space for the repeated metadata.
        RECORD_TARGET.min(usize::try_from(self.segment_bytes / 2).unwrap_or(RECORD_TARGET))
    }

    fn sequence(&self) -> u64 {
        self.segments.back().expect("a log has a segment").sequence
    }

    /// Compacts the WAL by deleting segments whose entries are all covered by the retained
    /// snapshots. Returns whether any were deleted.
    pub(crate) fn cut(&mut self) -> Result<bool, FatalError> {
        let upto = self.head.cut();
        let mut cut = false;
        // Delete from the oldest and stop at the first segment that must stay, so that no gap
        // arises.
        while self.segments.len() > 1 && self.segments[0].last_index <= upto {
            let path = self.dir.join(segment::file_name(self.segments[0].sequence));
            self.disk.remove(&path).map_err(|e| FatalError::new("removing", &path, e))?;
            self.segments.pop_front();
            cut = true;
        }
        if cut {
            self.disk.sync_dir(&self.dir).map_err(|e| FatalError::new("syncing", &self.dir, e))?;
        }
        Ok(cut)
    }

    /// Allocates the reserve segment if there is none. Returns `false` if there is not enough free
    /// space.
    pub(crate) fn ensure_reserve(&mut self) -> Result<bool, FatalError> {
        if !self.reserve {
            match segment::make_reserve(self.disk.as_ref(), &self.dir, self.segment_bytes) {
                Ok(()) => self.reserve = true,
                Err(error) if error.kind() == io::ErrorKind::StorageFull => {}
                Err(error) => {
                    return Err(FatalError::new("creating a segment in", &self.dir, error));
                }
            }
        }
        Ok(self.reserve)
    }

    pub(crate) fn room(&self) -> WalCapacity {
        let reserve = if self.reserve { ReserveState::Ready } else { ReserveState::Refused };
        WalCapacity { reserve, segment_left: self.file_bytes - self.at }
    }

    fn fatal(&self, what: &'static str, error: io::Error) -> FatalError {
        FatalError::new(what, &self.dir.join(segment::file_name(self.sequence())), error)
    }
}

/// Returns how many of the leading `items` go into one record, at least one.
fn batch(items: &[WalItem], target: usize) -> usize {
    let mut size = 0;
    let fit = items.iter().take_while(|item| {
        size += item.size_max();
        size <= target
    });
    fit.count().max(1)
}

/// Returns the WAL space that an entry of `data` bytes takes in a record of its own.
pub(crate) fn entry_cost(data: usize) -> u64 {
    (sectors_for(RECORD_HEADER + record::ENTRY_OVERHEAD + data) * SECTOR) as u64
}

/// Returns the largest entry size guaranteed to fit in a new segment after the repeated metadata.
pub(crate) fn entry_max(segment_bytes: u64) -> u64 {
    let sectors = segment_bytes / SECTOR as u64;
    (sectors.saturating_sub(1) * PAYLOAD as u64).saturating_sub(HEAD_MAX)
}

/// Upper bound on a segment's repeated metadata plus the overhead of one record and one entry.
const HEAD_MAX: u64 = 8 << 10;
