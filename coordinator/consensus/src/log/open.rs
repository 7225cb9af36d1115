//! Creates a new WAL, or opens and recovers an existing one.

use std::{collections::VecDeque, path::Path, sync::Arc};

use super::{
    RecoveredWal, WalItem, WalWriter,
    scan::{self, ScannedSegment, SegmentEnd},
    sector::SECTOR_BYTES,
    segment::{self, SegmentHeader, SegmentHeaderError},
    writer::SegmentInUse,
};
use crate::{
    disk::{self, Disk, DiskFile},
    error::StartError,
    ids::{ClusterId, PeerId},
};

const FIRST_SEGMENT_TEMP: &str = "first.tmp";

/// A recovered WAL, ready for writing.
#[derive(Debug)]
pub(crate) struct OpenedLog {
    pub(crate) writer: WalWriter,
    pub(crate) recovered: RecoveredWal,
    /// Anomalies repaired during recovery.
    pub(crate) repair_notes: Vec<String>,
}

/// Creates a WAL whose first record is `items`. Creation is atomic, because the only segment is
/// renamed into place last.
pub(crate) fn create(
    disk: &dyn Disk,
    dir: &Path,
    cluster_id: ClusterId,
    peer: PeerId,
    segment_bytes: u64,
    items: &[WalItem],
) -> Result<(), StartError> {
    let io_error = |operation, path: &Path| {
        let path = path.to_owned();
        move |source| StartError::Io { operation, path, source }
    };
    // The reserve is the next segment, preallocated in case the disk fills up.
    segment::create_reserve_segment(disk, dir, segment_bytes).map_err(io_error("making", dir))?;

    let temp = dir.join(FIRST_SEGMENT_TEMP);
    let path = dir.join(segment::file_name(1));
    let header = SegmentHeader {
        cluster_id,
        peer,
        sequence: 1,
        bytes: segment_bytes,
        previous_crc: 0,
        first_record: 1,
    };
    let (record, _crc) =
        super::record::encode_record(items, header.first_record, header.previous_crc);

    let file = disk.create(&temp).map_err(io_error("making", &temp))?;
    file.preallocate(segment_bytes).map_err(io_error("making", &temp))?;
    file.write_at(0, &header.encode()).map_err(io_error("writing", &temp))?;
    file.write_at(SECTOR_BYTES as u64, &record).map_err(io_error("writing", &temp))?;
    file.sync().map_err(io_error("syncing", &temp))?;

    disk.rename(&temp, &path).map_err(io_error("naming", &path))?;
    disk.sync_dir(dir).map_err(io_error("syncing", dir))
}

/// Returns the sequence numbers of the segments in `dir`, in ascending order. Empty if there is no
/// WAL.
pub(crate) fn segment_sequences(disk: &dyn Disk, dir: &Path) -> Result<Vec<u64>, StartError> {
    let names = match disk.list(dir) {
        Ok(names) => names,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(source) => {
            return Err(StartError::Io { operation: "listing", path: dir.to_owned(), source });
        }
    };

    let mut sequences: Vec<u64> =
        names.iter().filter_map(|name| segment::parse_segment_sequence(name)).collect();
    sequences.sort_unstable();
    Ok(sequences)
}

/// Reads the whole WAL, truncates a torn final record, and makes the recovered contents durable.
pub(crate) fn open(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    segment_bytes: u64,
) -> Result<OpenedLog, StartError> {
    let sequences = segment_sequences(disk.as_ref(), dir)?;
    let Some((&last_sequence, _)) = sequences.split_last() else {
        return Err(StartError::Empty { dir: dir.to_owned() });
    };

    let mut recovered = RecoveredWal::default();
    let mut notes = Vec::new();
    let mut segments = VecDeque::new();
    let mut previous: Option<(SegmentHeader, ScannedSegment)> = None;
    let mut active_segment = None;
    for sequence in sequences {
        let path = dir.join(segment::file_name(sequence));
        let loaded = load_segment(disk.as_ref(), &path)?;
        check_header(&loaded, &path, sequence, previous.as_ref())?;

        let corrupt = |offset, reason| StartError::corrupt(&path, offset, reason);
        let mut scanned =
            scan::scan(&loaded.bytes, loaded.header.previous_crc, loaded.header.first_record)
                .map_err(|corruption| corrupt(corruption.offset, corruption.reason))?;
        if sequence != last_sequence && scanned.tail != SegmentEnd::Clean {
            return Err(corrupt(scanned.end, "torn record before the end of the WAL"));
        }

        let mut last_index = 0;
        for (offset, item) in std::mem::take(&mut scanned.items) {
            if let WalItem::Entry(entry) = &item {
                last_index = last_index.max(entry.index);
            }
            recovered.add(item).map_err(|reason| corrupt(offset, reason))?;
        }
        segments.push_back(SegmentInUse { sequence, last_index });

        if sequence == last_sequence {
            if let SegmentEnd::Torn { until } = scanned.tail {
                notes.push(format!(
                    "{}: truncated an unacknowledged write at byte {}",
                    path.display(),
                    scanned.end,
                ));
                zero_range(loaded.file.as_ref(), scanned.end, until).map_err(|source| {
                    StartError::Io { operation: "mending", path: path.clone(), source }
                })?;
            }
            resync_last_record(disk.as_ref(), dir, &loaded, &scanned)
                .map_err(|source| StartError::Io { operation: "syncing", path, source })?;
            active_segment = Some((loaded, scanned.end, scanned.crc, scanned.next_record));
        } else {
            previous = Some((loaded.header, scanned));
        }
    }

    let (loaded, write_offset, crc, next_record) =
        active_segment.expect("the last segment was read");
    let writer = WalWriter {
        disk: disk.clone(),
        dir: dir.to_owned(),
        cluster_id: loaded.header.cluster_id,
        peer: loaded.header.peer,
        segment_bytes,
        metadata: recovered.metadata.clone(),
        segments,
        file: loaded.file,
        file_bytes: loaded.header.bytes,
        write_offset: write_offset as u64,
        crc,
        next_record,
        has_reserve: segment::has_reserve(disk.as_ref(), dir, segment_bytes),
    };
    Ok(OpenedLog { writer, recovered, repair_notes: notes })
}

/// A segment file read into memory.
struct LoadedSegment {
    file: Box<dyn DiskFile>,
    bytes: Vec<u8>,
    header: SegmentHeader,
}

/// Reads a segment and its header.
fn load_segment(disk: &dyn Disk, path: &Path) -> Result<LoadedSegment, StartError> {
    let io_error = |source| StartError::Io { operation: "reading", path: path.to_owned(), source };
    let file = disk.open(path).map_err(io_error)?;
    let bytes = disk::read_all(file.as_ref()).map_err(io_error)?;

    let first_sector = &bytes[..bytes.len().min(SECTOR_BYTES)];
    let header = SegmentHeader::decode(first_sector).map_err(|error| match error {
        SegmentHeaderError::Damaged(reason) => StartError::corrupt(path, 0, reason),
        SegmentHeaderError::NewerFormat(version) => StartError::NewerFormat {
            file: path.to_owned(),
            found: version,
            supported: segment::FORMAT,
        },
    })?;

    if header.bytes != bytes.len() as u64 {
        return Err(StartError::corrupt(
            path,
            bytes.len(),
            "the file size does not match the segment header",
        ));
    }
    Ok(LoadedSegment { file, bytes, header })
}

fn check_header(
    loaded: &LoadedSegment,
    path: &Path,
    sequence: u64,
    previous: Option<&(SegmentHeader, ScannedSegment)>,
) -> Result<(), StartError> {
    let header = &loaded.header;
    let corrupt = |reason| Err(StartError::corrupt(path, 0, reason));
    if header.sequence != sequence {
        return corrupt("the sequence number does not match the file name");
    }

    let Some((previous_header, scanned)) = previous else { return Ok(()) };
    if (header.cluster_id, header.peer) != (previous_header.cluster_id, previous_header.peer) {
        return corrupt("the segment belongs to another cluster or peer");
    }
    if header.sequence != previous_header.sequence + 1 {
        return corrupt("the previous segment is missing");
    }
    if header.previous_crc != scanned.crc || header.first_record != scanned.next_record {
        return corrupt("the segment does not continue the previous one");
    }
    Ok(())
}

fn zero_range(file: &dyn DiskFile, from: usize, until: usize) -> std::io::Result<()> {
    file.write_at(from as u64, &vec![0; until - from])?;
    file.sync()
}

/// Rewrites and syncs the last record before anything is appended after it.
///
/// That record, and only that one, may exist just in the page cache. After a kill it was never
/// synced, and after a failed fsync its pages are even marked clean.
fn resync_last_record(
    disk: &dyn Disk,
    dir: &Path,
    loaded: &LoadedSegment,
    scanned: &ScannedSegment,
) -> std::io::Result<()> {
    if let Some(last_record_offset) = scanned.last_record_offset {
        loaded
            .file
            .write_at(last_record_offset as u64, &loaded.bytes[last_record_offset..scanned.end])?;
    }
    loaded.file.sync()?;
    disk.sync_dir(dir)
}

/// Reads a segment's header and items without repairing anything.
pub(crate) fn peek_segment(
    disk: &dyn Disk,
    path: &Path,
) -> Result<(SegmentHeader, Vec<WalItem>), StartError> {
    let loaded = load_segment(disk, path)?;
    let scanned = scan::scan(&loaded.bytes, loaded.header.previous_crc, loaded.header.first_record)
        .map_err(|corruption| StartError::corrupt(path, corruption.offset, corruption.reason))?;
    let items = scanned.items.into_iter().map(|(_offset, item)| item).collect();
    Ok((loaded.header, items))
}
