//! One segment of a spool, in a file named `SEQUENCE-ID.segment`.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use fs_err as fs;
use fs_err::os::unix::fs::OpenOptionsExt as _;
use runyard_capture::record::{Record, append_record, read_segment};
use runyard_types::TimestampMs;

const EXTENSION: &str = "segment";
/// The file through which a segment is rewritten.
const TEMPORARY: &str = "segment.new";

#[derive(Debug)]
pub(super) struct SegmentFile {
    path: PathBuf,
    /// The ID that its spool had when the segment was begun.
    pub(super) spool_id: String,
    pub(super) sequence: u64,
    pub(super) contents: SegmentContents,
    /// It may have a torn tail, or records that the current settings exclude.
    pub(super) needs_scrub: bool,
    /// How often in a row it could not be read.
    pub(super) read_failures: u32,
}

/// A summary of some records.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct SegmentContents {
    pub(super) bytes: u64,
    pub(super) requests: u64,
    pub(super) labels: u64,
    pub(super) oldest: Option<TimestampMs>,
}

/// Records that are not in a file yet.
#[derive(Debug, Default)]
pub(super) struct RecordBuffer {
    bytes: Vec<u8>,
    pub(super) contents: SegmentContents,
}

impl SegmentContents {
    pub(super) fn records(&self) -> u64 {
        self.requests + self.labels
    }

    fn add(&mut self, other: Self) {
        self.bytes += other.bytes;
        self.requests += other.requests;
        self.labels += other.labels;
        self.oldest = self.oldest.into_iter().chain(other.oldest).min();
    }
}

impl RecordBuffer {
    pub(super) fn push(&mut self, record: &Record) {
        let start = self.bytes.len();
        append_record(&mut self.bytes, record);

        let is_label = matches!(record, Record::Label(_));
        self.contents.add(SegmentContents {
            bytes: (self.bytes.len() - start) as u64,
            requests: (!is_label).into(),
            labels: is_label.into(),
            oldest: Some(record.time()),
        });
    }

    pub(super) fn clear(&mut self) {
        self.bytes.clear();
        self.contents = SegmentContents::default();
    }
}

impl SegmentFile {
    /// Returns an empty segment. Its file is created by the first append.
    pub(super) fn new(folder: &Path, spool_id: &str, sequence: u64) -> Self {
        Self {
            path: folder.join(format!("{sequence:012}-{spool_id}.{EXTENSION}")),
            spool_id: spool_id.to_owned(),
            sequence,
            contents: SegmentContents::default(),
            needs_scrub: false,
            read_failures: 0,
        }
    }

    /// Returns the segments in a folder, oldest first, and removes the rest of an interrupted scrub.
    pub(super) fn list(folder: &Path) -> io::Result<Vec<Self>> {
        let _ = fs::remove_file(folder.join(TEMPORARY));
        let mut segments = Vec::new();
        for entry in fs::read_dir(folder)? {
            let entry = entry?;
            let name = entry.file_name();
            let stem = name.to_str().and_then(|it| it.strip_suffix(EXTENSION)?.strip_suffix('.'));
            let Some((sequence, id)) = stem.and_then(|it| it.split_once('-')) else { continue };
            let Ok(sequence) = sequence.parse() else { continue };

            let mut segment = Self::new(folder, id, sequence);
            (segment.contents.bytes, segment.needs_scrub) = (entry.metadata()?.len(), true);
            segments.push(segment);
        }

        segments.sort_by_key(|segment| segment.sequence);
        Ok(segments)
    }

    /// Appends records, and syncs them if one is a label. After an error, the segment must not be
    /// appended to again.
    pub(super) fn append(&mut self, records: &RecordBuffer) -> io::Result<()> {
        let mut options = fs::OpenOptions::new();
        let mut file = options.append(true).create(true).mode(0o600).open(&self.path)?;

        let written = file
            .write_all(&records.bytes)
            .and_then(|()| if records.contents.labels > 0 { self.sync(&file) } else { Ok(()) });
        match &written {
            Ok(()) => self.contents.add(records.contents),
            Err(_) => self.needs_scrub |= file.set_len(self.contents.bytes).is_err(),
        }
        written
    }

    fn sync(&self, file: &fs::File) -> io::Result<()> {
        file.sync_data()?;
        // An earlier label has made the file's name durable.
        let folder = self.path.parent().filter(|_| self.contents.labels == 0);
        folder.map_or(Ok(()), |folder| fs::File::open(folder)?.sync_all())
    }

    pub(super) fn read(&mut self) -> io::Result<Vec<u8>> {
        let result = if self.contents.bytes == 0 { Ok(Vec::new()) } else { fs::read(&self.path) };
        self.read_failures = if result.is_ok() { 0 } else { self.read_failures + 1 };
        result
    }

    /// Rewrites the segment, whose file holds `bytes`, with what `filter` makes of its records.
    /// Returns whether it had a damaged tail. If the file cannot be written, `contents` says what
    /// it should have held.
    pub(super) fn rewrite(
        &mut self,
        bytes: &[u8],
        mut filter: impl FnMut(Record) -> Option<Record>,
    ) -> io::Result<bool> {
        let (mut kept, mut is_damaged) = (RecordBuffer::default(), false);
        for record in read_segment(bytes) {
            is_damaged |= record.is_err();
            if let Some(record) = record.ok().and_then(&mut filter) {
                kept.push(&record);
            }
        }

        (self.contents, self.needs_scrub) = (kept.contents, false);
        if !bytes.starts_with(&kept.bytes) {
            let temporary = self.path.with_file_name(TEMPORARY);
            let write = |file: &mut fs::File| file.write_all(&kept.bytes);
            runyard_support::write_atomically(&self.path, &temporary, 0o600, write)?;
        } else if kept.bytes.len() < bytes.len() {
            // This works on a full disk too.
            fs::OpenOptions::new().write(true).open(&self.path)?.set_len(kept.contents.bytes)?;
        }
        Ok(is_damaged)
    }

    pub(super) fn delete(&self) {
        match fs::remove_file(&self.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(%error, "failed to delete a capture segment");
            }
            _ => {}
        }
    }
}
