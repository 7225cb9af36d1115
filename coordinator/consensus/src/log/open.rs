//! Creates a new WAL, or opens and recovers an existing one.

use std::{collections::VecDeque, path::Path, sync::Arc};

use super::{
    RecoveredWal, WalItem, WalWriter,
    scan::{self, ScannedSegment, SegmentEnd},
    sector::SECTOR,
    segment::{self, SegmentHeader, SegmentHeaderError},
    writer::SegmentInUse,
};
use crate::{
    disk::{self, Disk, DiskFile},
    error::StartError,
    ids::{ClusterId, PeerId},
};

const FIRST_TEMP: &str = "first.tmp";

/// A recovered WAL, ready for writing.
#[derive(Debug)]
pub(crate) struct OpenedLog {
    pub(crate) writer: WalWriter,
    pub(crate) recovered: RecoveredWal,
    /// Anomalies repaired during recovery.
    pub(crate) notes: Vec<String>,
}

/// Creates a WAL whose first record is `items`. Creation is atomic, because the only segment is
/// renamed into place last.
pub(crate) fn create(
    disk: &dyn Disk,
    dir: &Path,
    group: ClusterId,
    peer: PeerId,
    segment_bytes: u64,
    items: &[WalItem],
) -> Result<(), StartError> {
    let io = |what, path: &Path| {
        let path = path.to_owned();
        move |source| StartError::Io { what, path, source }
    };
    segment::make_reserve(disk, dir, segment_bytes).map_err(io("making", dir))?;
    let temp = dir.join(FIRST_TEMP);
    let path = dir.join(segment::file_name(1));
    let header = SegmentHeader {
        group,
        peer,
        sequence: 1,
        bytes: segment_bytes,
        previous_crc: 0,
        first_record: 1,
    };
    let (record, _) = super::record::pack(items, header.first_record, header.previous_crc);
    let file = disk.create(&temp).map_err(io("making", &temp))?;
    file.preallocate(segment_bytes).map_err(io("making", &temp))?;
    file.write_at(0, &header.encode()).map_err(io("writing", &temp))?;
    file.write_at(SECTOR as u64, &record).map_err(io("writing", &temp))?;
    file.sync().map_err(io("syncing", &temp))?;
    disk.rename(&temp, &path).map_err(io("naming", &path))?;
    disk.sync_dir(dir).map_err(io("syncing", dir))
}

/// Returns the sequence numbers of the segments in `dir`, in ascending order. Empty if there is no
/// WAL.
pub(crate) fn sequences(disk: &dyn Disk, dir: &Path) -> Result<Vec<u64>, StartError> {
    let names = match disk.list(dir) {
        Ok(names) => names,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(source) => {
            return Err(StartError::Io { what: "listing", path: dir.to_owned(), source });
        }
    };
    let mut found: Vec<u64> =
        names.iter().filter_map(|name| segment::parse_segment_sequence(name)).collect();
    found.sort_unstable();
    Ok(found)
}

/// Reads the whole WAL, truncates a torn final record, and makes the recovered contents durable.
pub(crate) fn open(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    segment_bytes: u64,
) -> Result<OpenedLog, StartError> {
    let sequences = sequences(disk.as_ref(), dir)?;
    let Some((&last, _)) = sequences.split_last() else {
        return Err(StartError::Empty { dir: dir.to_owned() });
    };
    let mut recovered = RecoveredWal::default();
    let mut notes = Vec::new();
    let mut segments = VecDeque::new();
    let mut before: Option<(SegmentHeader, ScannedSegment)> = None;
    let mut end = None;
    for sequence in sequences {
        let path = dir.join(segment::file_name(sequence));
        let read = read(disk.as_ref(), &path)?;
        check_header(&read, &path, sequence, before.as_ref())?;
        let rot = |offset, what| StartError::corrupt(&path, offset, what);
        let scanned = scan::scan(&read.bytes, read.header.previous_crc, read.header.first_record)
            .map_err(|found| rot(found.offset, found.what))?;
        if sequence != last && scanned.tail != SegmentEnd::Clean {
            return Err(rot(scanned.end, "torn record before the end of the WAL"));
        }
        let mut last_index = 0;
        let mut scanned = scanned;
        for (offset, item) in std::mem::take(&mut scanned.items) {
            if let WalItem::Entry(entry) = &item {
                last_index = last_index.max(entry.index);
            }
            recovered.add(item).map_err(|what| rot(offset, what))?;
        }
        segments.push_back(SegmentInUse { sequence, last_index });
        if sequence == last {
            if let SegmentEnd::Torn { until } = scanned.tail {
                notes.push(format!(
                    "{}: truncated an unacknowledged write at byte {}",
                    path.display(),
                    scanned.end,
                ));
                zero(read.file.as_ref(), scanned.end, until).map_err(|source| StartError::Io {
                    what: "mending",
                    path: path.clone(),
                    source,
                })?;
            }
            settle(disk.as_ref(), dir, &read, &scanned).map_err(|source| StartError::Io {
                what: "syncing",
                path,
                source,
            })?;
            end = Some((read, scanned.end, scanned.crc, scanned.next_record));
        } else {
            before = Some((read.header, scanned));
        }
    }
    let (read, at, crc, next_record) = end.expect("the last segment was read");
    let writer = WalWriter {
        disk: disk.clone(),
        dir: dir.to_owned(),
        group: read.header.group,
        peer: read.header.peer,
        segment_bytes,
        head: recovered.head.clone(),
        segments,
        file: read.file,
        file_bytes: read.header.bytes,
        at: at as u64,
        crc,
        next_record,
        reserve: segment::has_reserve(disk.as_ref(), dir, segment_bytes),
    };
    Ok(OpenedLog { writer, recovered, notes })
}

/// A segment file read into memory.
struct LoadedSegment {
    file: Box<dyn DiskFile>,
    bytes: Vec<u8>,
    header: SegmentHeader,
}

/// Reads a segment and its header.
fn read(disk: &dyn Disk, path: &Path) -> Result<LoadedSegment, StartError> {
    let io = |source| StartError::Io { what: "reading", path: path.to_owned(), source };
    let file = disk.open(path).map_err(io)?;
    let bytes = disk::read_all(file.as_ref()).map_err(io)?;
    let first = &bytes[..bytes.len().min(SECTOR)];
    let header = SegmentHeader::decode(first).map_err(|bad| match bad {
        SegmentHeaderError::Damaged(what) => StartError::corrupt(path, 0, what),
        SegmentHeaderError::Newer(found) => {
            StartError::NewerFormat { file: path.to_owned(), found, known: segment::FORMAT }
        }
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
    read: &LoadedSegment,
    path: &Path,
    sequence: u64,
    before: Option<&(SegmentHeader, ScannedSegment)>,
) -> Result<(), StartError> {
    let header = &read.header;
    let wrong = |what| Err(StartError::corrupt(path, 0, what));
    if header.sequence != sequence {
        return wrong("the sequence number does not match the file name");
    }
    let Some((earlier, scanned)) = before else { return Ok(()) };
    if (header.group, header.peer) != (earlier.group, earlier.peer) {
        return wrong("the segment belongs to another cluster or peer");
    }
    if header.sequence != earlier.sequence + 1 {
        return wrong("the previous segment is missing");
    }
    if header.previous_crc != scanned.crc || header.first_record != scanned.next_record {
        return wrong("the segment does not continue the previous one");
    }
    Ok(())
}

fn zero(file: &dyn DiskFile, from: usize, until: usize) -> std::io::Result<()> {
    file.write_at(from as u64, &vec![0; until - from])?;
    file.sync()
}

/// Rewrites and syncs the last record before anything is appended after it.
///
/// That record, and only that one, may exist just in the page cache. After a kill it was never
/// synced, and after a failed fsync its pages are even marked clean.
fn settle(
    disk: &dyn Disk,
    dir: &Path,
    read: &LoadedSegment,
    scanned: &ScannedSegment,
) -> std::io::Result<()> {
    if let Some(last) = scanned.last {
        read.file.write_at(last as u64, &read.bytes[last..scanned.end])?;
    }
    read.file.sync()?;
    disk.sync_dir(dir)
}

/// Reads a segment's header and items without repairing anything.
pub(crate) fn peek(
    disk: &dyn Disk,
    path: &Path,
) -> Result<(SegmentHeader, Vec<WalItem>), StartError> {
    let read = read(disk, path)?;
    let scanned = scan::scan(&read.bytes, read.header.previous_crc, read.header.first_record)
        .map_err(|found| StartError::corrupt(path, found.offset, found.what))?;
    let items = scanned.items.into_iter().map(|(_, item)| item).collect();
    Ok((read.header, items))
}
