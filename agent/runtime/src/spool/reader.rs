//! The agent's spool reader: returns records in order, follows a running shim, and reports every
//! gap.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::record::{
    CutReason, OutputStream, ParsedRecord, RecordBody, SpoolRecord, find_intact_record, parse,
};
use super::{CUT_FILE, segment_path, segment_start};

/// Bytes of the first read from a segment. Most logs are short, so the buffer starts small.
const FIRST_READ_BYTES: usize = 4 << 10;
/// The most bytes read from a segment at a time.
const READ_BYTES: usize = 1 << 20;
/// When the buffer has less free space than this, the unread data moves to its front.
const FREE_BYTES_MIN: usize = 64 << 10;

/// An error while reading a spool.
#[derive(Debug, thiserror::Error)]
#[error("cannot read the spool at {path}")]
pub struct SpoolError {
    path: PathBuf,
    source: io::Error,
}

/// Reads a worker's spool from an offset, even while it is being written.
///
/// The reader never returns a byte twice and never skips one silently: missing output is reported
/// as a record with [`RecordBody::Cut`]. It waits for a torn record at the end to be completed, as
/// long as no later segment exists.
#[derive(Debug)]
pub struct SpoolReader {
    dir: PathBuf,
    /// The offset of the next byte to return.
    next_offset: u64,
    current: Option<OpenSegment>,
    ended: bool,
    /// Timestamp of the last record, used for the cuts that the reader detects itself.
    last_ms: u64,
}

#[derive(Debug)]
struct OpenSegment {
    file: File,
    /// The offset in the worker's output at which the segment starts.
    start: u64,
    /// The file offset at which `buffer` starts.
    file_offset: u64,
    /// Data read from the file. `consumed..filled` has not been returned yet, and the rest
    /// is free space.
    buffer: Vec<u8>,
    consumed: usize,
    filled: usize,
}

impl SpoolReader {
    /// Creates a reader at offset 0 of the spool in `dir` (`WORKER/spool`).
    pub fn open(dir: impl Into<PathBuf>) -> Self {
        Self { dir: dir.into(), next_offset: 0, current: None, ended: false, last_ms: 0 }
    }

    /// Seeks to `offset`. The next record starts exactly there, and is trimmed if necessary.
    pub fn read_from(mut self, offset: u64) -> Self {
        self.next_offset = offset;
        self.current = None;
        self.ended = false;
        self
    }

    /// Returns the offset of the next byte to read.
    pub fn offset(&self) -> u64 {
        self.next_offset
    }

    /// Returns whether the end record has been returned.
    pub fn ended(&self) -> bool {
        self.ended
    }

    /// Returns the available records, up to about `limit` bytes of output but at least one record
    /// if there is any. An empty result means that there is nothing new yet.
    pub fn poll_new(&mut self, limit: usize) -> Result<Vec<SpoolRecord>, SpoolError> {
        let mut records = Vec::new();
        let mut bytes = 0;
        let is_final = false;
        while bytes < limit && !self.ended {
            match self.next_record(is_final)? {
                Some(record) => bytes += self.deliver(record, &mut records),
                None => break,
            }
        }
        Ok(records)
    }

    /// Like [`Self::poll_new`], for a worker whose shim has exited. Nothing more will be written,
    /// so a torn or missing end becomes a cut up to `log_end`. That value comes from the status,
    /// and is `None` if there is no status and the true end is unknown.
    pub fn poll_final(
        &mut self,
        limit: usize,
        log_end: Option<u64>,
    ) -> Result<Vec<SpoolRecord>, SpoolError> {
        let mut records = Vec::new();
        let mut bytes = 0;
        let is_final = true;
        while bytes < limit && !self.ended {
            match self.next_record(is_final)? {
                Some(record) => bytes += self.deliver(record, &mut records),
                None => {
                    if let Some(end) = log_end.filter(|end| *end > self.next_offset) {
                        records.push(self.cut_to(end));
                    }
                    records.push(SpoolRecord {
                        offset: self.next_offset,
                        at_ms: self.last_ms,
                        stream: OutputStream::Shim,
                        body: RecordBody::End,
                    });
                    self.ended = true;
                }
            }
        }
        Ok(records)
    }

    /// Removes the segments that lie entirely before `sealed_offset`, up to which the coordinator
    /// has stored the output. Always keeps the newest segment, which the shim may be writing.
    /// Returns the bytes freed on disk.
    pub fn prune(&self, sealed_offset: u64) -> Result<u64, SpoolError> {
        let starts = self.segment_starts()?;
        let mut freed = 0;
        for pair in starts.windows(2) {
            if pair[1] > sealed_offset {
                break;
            }

            let path = segment_path(&self.dir, pair[0]);
            freed += path.metadata().map_or(0, |metadata| metadata.len());
            match std::fs::remove_file(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(SpoolError { path, source: error });
                }
                _ => {}
            }
        }
        Ok(freed)
    }

    /// Appends `record` to `records`, trimming any part that was already returned, and advances the
    /// offset. Returns the bytes that it counts against a poll's limit.
    fn deliver(&mut self, mut record: SpoolRecord, records: &mut Vec<SpoolRecord>) -> usize {
        self.last_ms = record.at_ms.max(self.last_ms);
        let end = record.end();
        let next_offset = self.next_offset;
        if let RecordBody::End = record.body {
            self.ended = true;
            records.push(record);
            return 0;
        }
        if end <= next_offset {
            return 0;
        }

        if record.offset > next_offset {
            // Records within a segment are contiguous, so a gap means that output is missing.
            records.push(self.cut_to(record.offset));
        } else if record.offset < next_offset {
            let skip = next_offset - record.offset;
            match &mut record.body {
                RecordBody::Data(bytes) => drop(bytes.drain(..skip as usize)),
                RecordBody::Cut { len, .. } => *len -= skip,
                RecordBody::End => {}
            }
            record.offset = next_offset;
        }

        self.next_offset = end;
        let size = match &record.body {
            RecordBody::Data(bytes) => bytes.len(),
            _ => 1,
        };
        records.push(record);
        size
    }

    /// Advances to `end`, and returns the record that reports the skipped bytes as missing.
    fn cut_to(&mut self, end: u64) -> SpoolRecord {
        let (offset, len) = (self.next_offset, end - self.next_offset);
        let is_quota_cut = self
            .quota_cut()
            .is_some_and(|(cut_start, cut_end)| cut_start <= offset && end <= cut_end);
        let reason = if is_quota_cut { CutReason::Quota } else { CutReason::Lost };
        self.next_offset = end;
        let body = RecordBody::Cut { len, reason };
        SpoolRecord { offset, at_ms: self.last_ms, stream: OutputStream::Shim, body }
    }

    /// Returns the start and end of the output that the shim dropped to stay within its quota.
    fn quota_cut(&self) -> Option<(u64, u64)> {
        let bytes = std::fs::read(self.dir.join(CUT_FILE)).ok()?;
        match parse(&bytes) {
            ParsedRecord::Record(record, _) => Some((record.offset, record.end())),
            _ => None,
        }
    }

    /// Returns the next record, moving on to the following segment if necessary. `is_final` means
    /// that the shim has exited.
    fn next_record(&mut self, is_final: bool) -> Result<Option<SpoolRecord>, SpoolError> {
        loop {
            if self.current.is_none() && !self.open_at_next_offset()? {
                return Ok(None);
            }
            let Some(segment) = &mut self.current else { return Ok(None) };
            if let Some(record) = segment.next().map_err(|error| spool_error(&self.dir, error))? {
                return Ok(Some(record));
            }

            let start = segment.start;
            let newer = self.segment_starts()?.into_iter().find(|candidate| *candidate > start);
            if newer.is_none() && !is_final {
                return Ok(None);
            }

            // The segment is now final. Read whatever was written between our last read and the
            // listing; anything that still does not parse never will.
            let Some(segment) = &mut self.current else { return Ok(None) };
            if let Some(record) =
                segment.next_closed().map_err(|error| spool_error(&self.dir, error))?
            {
                return Ok(Some(record));
            }
            match newer {
                Some(start) => self.current = Some(self.open_segment(start)?),
                None => return Ok(None),
            }
        }
    }

    /// Opens the segment that contains `next_offset`, or otherwise the first one after it.
    fn open_at_next_offset(&mut self) -> Result<bool, SpoolError> {
        let starts = self.segment_starts()?;
        let containing = starts
            .iter()
            .rev()
            .find(|candidate| **candidate <= self.next_offset)
            .or(starts.first());
        let Some(start) = containing.copied() else { return Ok(false) };
        self.current = Some(self.open_segment(start)?);
        Ok(true)
    }

    fn open_segment(&self, start: u64) -> Result<OpenSegment, SpoolError> {
        let path = segment_path(&self.dir, start);
        match File::open(&path) {
            Ok(file) => Ok(OpenSegment {
                file,
                start,
                file_offset: 0,
                buffer: Vec::new(),
                consumed: 0,
                filled: 0,
            }),
            Err(source) => Err(SpoolError { path, source }),
        }
    }

    /// Returns the start offsets of all segments, in order.
    fn segment_starts(&self) -> Result<Vec<u64>, SpoolError> {
        let entries = match std::fs::read_dir(&self.dir) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(spool_error(&self.dir, error)),
        };

        let mut starts = Vec::new();
        for entry in entries {
            let entry = entry.map_err(|error| spool_error(&self.dir, error))?;
            starts.extend(entry.file_name().to_str().and_then(segment_start));
        }
        starts.sort_unstable();
        Ok(starts)
    }
}

impl OpenSegment {
    /// Returns the next complete record, or `None` at the end of the file or at data that does not
    /// parse.
    fn next(&mut self) -> io::Result<Option<SpoolRecord>> {
        loop {
            match parse(self.unread()) {
                ParsedRecord::Record(record, size) => {
                    self.consumed += size;
                    return Ok(Some(record));
                }
                ParsedRecord::Incomplete if self.fill()? => {}
                ParsedRecord::Incomplete => return Ok(None),
                // The bytes may be part of a write in progress, or about to be truncated on a full
                // disk. Discard and reread them, and otherwise retry on the next call.
                ParsedRecord::Damaged => {
                    self.filled = self.consumed;
                    self.fill()?;
                    if !matches!(parse(self.unread()), ParsedRecord::Record(..)) {
                        return Ok(None);
                    }
                }
            }
        }
    }

    /// Returns the next complete record of a segment that is no longer being written, skipping
    /// corrupt data.
    fn next_closed(&mut self) -> io::Result<Option<SpoolRecord>> {
        if let Some(record) = self.next()? {
            return Ok(Some(record));
        }

        while self.fill()? {}
        match find_intact_record(&self.buffer[..self.filled], self.consumed) {
            Some(position) => {
                self.consumed = position;
                self.next()
            }
            None => Ok(None),
        }
    }

    fn unread(&self) -> &[u8] {
        &self.buffer[self.consumed..self.filled]
    }

    /// Reads more data into the buffer. Returns `false` at the end of the file.
    fn fill(&mut self) -> io::Result<bool> {
        let was_full = self.filled == self.buffer.len();
        if self.consumed == self.filled {
            self.file_offset += self.consumed as u64;
            (self.consumed, self.filled) = (0, 0);
        }
        if self.buffer.len() - self.filled < FREE_BYTES_MIN {
            self.buffer.copy_within(self.consumed..self.filled, 0);
            self.file_offset += self.consumed as u64;
            (self.consumed, self.filled) = (0, self.filled - self.consumed);
        }

        // Reuse the buffer, and grow it only when a read has filled it: zeroing it costs more than
        // a small read.
        if was_full && (self.buffer.len() < READ_BYTES || self.filled == self.buffer.len()) {
            let len = (self.buffer.len() * 4).clamp(FIRST_READ_BYTES, self.filled + READ_BYTES);
            self.buffer.resize(len, 0);
        }

        let free = &mut self.buffer[self.filled..];
        let len_read = self.file.read_at(free, self.file_offset + self.filled as u64)?;
        self.filled += len_read;
        Ok(len_read > 0)
    }
}

fn spool_error(path: &Path, source: io::Error) -> SpoolError {
    SpoolError { path: path.to_path_buf(), source }
}

#[cfg(test)]
mod tests {
    use super::super::SpoolWriter;
    use super::*;
    use crate::spec::SpoolLimits;

    #[test]
    fn short_log_is_read_with_a_small_buffer() {
        let dir = tempfile::tempdir().expect("a folder");
        let mut writer = SpoolWriter::new(dir.path(), SpoolLimits::default());
        let mut reader = SpoolReader::open(dir.path());
        for at_ms in 0..10 {
            writer.write(OutputStream::Stdout, at_ms, b"a line\n");
            assert_eq!(reader.poll_new(READ_BYTES).expect("readable").len(), 1);
        }
        assert_eq!(reader.current.expect("an open segment").buffer.len(), FIRST_READ_BYTES);
    }

    #[test]
    fn following_spool_reader_sees_each_record_once_with_bounded_buffer() {
        let dir = tempfile::tempdir().expect("a folder");
        let limits = SpoolLimits { segment_bytes: 6 << 20, ..SpoolLimits::default() };
        let mut writer = SpoolWriter::new(dir.path(), limits);
        let mut reader = SpoolReader::open(dir.path());
        let (mut written, mut seen) = (Vec::new(), Vec::new());
        let mut largest = 0;
        for n in 0..600_usize {
            // Record sizes range from one byte to 256 KiB, and the reader polls now and then during
            // writing.
            let size = [1, 100, 4_096, 60_000, 262_144][n % 5] - n % 2;
            let data: Vec<u8> = (0..size).map(|i| (i * 31 + n) as u8).collect();
            writer.write(OutputStream::Stdout, n as u64, &data);
            written.extend(data);
            if n % 7 == 0 {
                for record in reader.poll_new(300_000).expect("readable") {
                    assert_eq!(record.offset, seen.len() as u64);
                    match record.body {
                        RecordBody::Data(data) => seen.extend(data),
                        other => panic!("{other:?}"),
                    }
                }
                largest = largest.max(reader.current.as_ref().map_or(0, |open| open.buffer.len()));
            }
        }
        assert!(writer.finish(1));
        while !reader.ended() {
            for record in reader.poll_new(1 << 20).expect("readable") {
                if let RecordBody::Data(data) = record.body {
                    seen.extend(data);
                }
            }
        }
        assert!(seen == written, "{} bytes of {}", seen.len(), written.len());
        assert!(largest <= READ_BYTES + FREE_BYTES_MIN + 262_144, "{largest}");
    }
}
