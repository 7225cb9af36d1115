//! The shim's spool writer: appends records, rotates segments, enforces the quota and tolerates a
//! full disk.
//!
//! Nothing here returns an error, because a stage must never stop when its log cannot be written.
//! Output that cannot be written is counted, and recorded as a cut (a gap of known size) as soon as
//! writes succeed again. The quota keeps the head and the tail of the output, and cuts the middle.

use std::collections::VecDeque;
use std::fs::{File, OpenOptions};
use std::io::{self, IoSlice, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use super::record::{HEADER_BYTES, RecordKind, header};
use super::{CUT_FILE, CutReason, OutputStream, segment_path};
use crate::spec::SpoolLimits;

/// Writes a worker's spool.
#[derive(Debug)]
pub struct SpoolWriter {
    dir: PathBuf,
    limits: SpoolLimits,
    /// The offset of the next byte of output.
    offset: u64,
    segment: Option<ActiveSegment>,
    /// Closed segments after the head as (start, end), oldest first.
    tail: VecDeque<(u64, u64)>,
    /// Output that could not be written and has no cut record yet, as (offset, length).
    pending_disk_cut: Option<(u64, u64)>,
    /// The range dropped because of the quota, as (offset, length).
    quota_cut: Option<(u64, u64)>,
    dropped: u64,
}

#[derive(Debug)]
struct ActiveSegment {
    file: File,
    start: u64,
    /// Bytes of complete records in the file.
    len: u64,
}

impl SpoolWriter {
    /// Creates a writer for an existing, empty directory.
    pub fn new(dir: &Path, limits: SpoolLimits) -> Self {
        Self {
            dir: dir.to_path_buf(),
            limits,
            offset: 0,
            segment: None,
            tail: VecDeque::new(),
            pending_disk_cut: None,
            quota_cut: None,
            dropped: 0,
        }
    }

    /// Returns the offset of the next byte, which equals the stage's total output so far.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Returns the number of bytes dropped so far, for any reason.
    pub fn dropped_bytes(&self) -> u64 {
        self.dropped
    }

    /// Appends output, normally with a single `writev`.
    pub fn write(&mut self, stream: OutputStream, at_ms: u64, payload: &[u8]) {
        if payload.is_empty() {
            return;
        }

        self.rotate_if_due();
        let len = payload.len() as u64;
        let cut_written = self.write_pending_disk_cut(at_ms);
        let record_header = header(self.offset, at_ms, stream, RecordKind::Data, payload);
        if cut_written.and_then(|()| self.append(&record_header, payload)).is_err() {
            let (from, lost) = self.pending_disk_cut.unwrap_or((self.offset, 0));
            self.pending_disk_cut = Some((from, lost + len));
            self.dropped += len;
        }
        self.offset += len;
    }

    /// Writes the end record. Returns `true` if everything, including pending cuts, is in the
    /// spool.
    pub fn finish(&mut self, at_ms: u64) -> bool {
        let cut_written = self.write_pending_disk_cut(at_ms);
        let record_header = header(self.offset, at_ms, OutputStream::Shim, RecordKind::End, &[]);
        cut_written.and_then(|()| self.append(&record_header, &[])).is_ok()
    }

    fn write_pending_disk_cut(&mut self, at_ms: u64) -> io::Result<()> {
        let Some((from, len)) = self.pending_disk_cut else { return Ok(()) };
        let payload = len.to_le_bytes();
        let kind = RecordKind::Cut(CutReason::Disk);
        self.append(&header(from, at_ms, OutputStream::Shim, kind, &payload), &payload)?;
        self.pending_disk_cut = None;
        Ok(())
    }

    fn append(&mut self, record_header: &[u8; HEADER_BYTES], payload: &[u8]) -> io::Result<()> {
        let segment = match &mut self.segment {
            Some(segment) => segment,
            None => {
                let start = self.pending_disk_cut.map_or(self.offset, |(from, _)| from);
                let path = segment_path(&self.dir, start);
                let mut options = OpenOptions::new();
                let file = options.append(true).create(true).mode(0o600).open(path)?;
                self.segment.insert(ActiveSegment { file, start, len: 0 })
            }
        };

        match write_all(&mut segment.file, record_header, payload) {
            Ok(()) => {
                segment.len += (record_header.len() + payload.len()) as u64;
                Ok(())
            }
            Err(error) => {
                // Truncate the partial record so that it does not precede the next complete one. If
                // even that fails (I/O error), abandon this segment; the next one starts at a later
                // offset.
                if segment.file.set_len(segment.len).is_err() {
                    self.segment = None;
                }
                Err(error)
            }
        }
    }

    /// Closes the segment when it is full, or at the boundary between head and tail.
    fn rotate_if_due(&mut self) {
        let in_tail = self.offset >= self.limits.head_bytes;
        // A small tail uses small segments, so that each drop removes only part of it.
        let tail_segment = self.limits.segment_bytes.min((self.limits.tail_bytes / 4).max(4096));
        let size = if in_tail { tail_segment } else { self.limits.segment_bytes };

        let Some(segment) = &self.segment else { return };
        let head_ends_here = in_tail && segment.start < self.limits.head_bytes;
        if segment.len < size && !head_ends_here || segment.start == self.offset {
            return;
        }

        let start = segment.start;
        self.segment = None;
        if start >= self.limits.head_bytes {
            self.tail.push_back((start, self.offset));
            self.drop_old_tail();
        }
    }

    /// Drops the oldest tail segments as long as at least `tail_bytes` remain.
    fn drop_old_tail(&mut self) {
        while let Some(&(start, end)) = self.tail.front() {
            if self.offset - end < self.limits.tail_bytes {
                return;
            }

            self.tail.pop_front();
            let path = segment_path(&self.dir, start);
            // A segment that the agent has already shipped and pruned does not count as dropped.
            if path.exists() {
                self.record_quota_cut(start, end);
                let _ = std::fs::remove_file(path);
                self.dropped += end - start;
            }
        }
    }

    /// Records a quota cut before its segment is removed. The cut file holds one record, which is
    /// extended in place. Readers consult it only for offsets that they cannot find.
    fn record_quota_cut(&mut self, start: u64, end: u64) {
        let from = self.quota_cut.map_or(start, |(from, _)| from);
        self.quota_cut = Some((from, end - from));

        let payload = (end - from).to_le_bytes();
        let kind = RecordKind::Cut(CutReason::Quota);
        let no_timestamp = 0;
        let mut bytes = header(from, no_timestamp, OutputStream::Shim, kind, &payload).to_vec();
        bytes.extend_from_slice(&payload);

        let mut options = OpenOptions::new();
        let file = options.write(true).create(true).truncate(false).mode(0o600);
        if let Ok(file) = file.open(self.dir.join(CUT_FILE)) {
            let _ = file.write_all_at(&bytes, 0);
        }
    }
}

fn write_all(file: &mut File, record_header: &[u8], payload: &[u8]) -> io::Result<()> {
    let mut slices = [IoSlice::new(record_header), IoSlice::new(payload)];
    let mut remaining = &mut slices[..];
    IoSlice::advance_slices(&mut remaining, 0);
    while !remaining.is_empty() {
        match file.write_vectored(remaining) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => IoSlice::advance_slices(&mut remaining, written),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
