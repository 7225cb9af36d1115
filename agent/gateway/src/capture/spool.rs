//! The segments of one deployment for one dataset that wait for their upload.
//!
//! The leader recognizes a repeated upload by the spool's ID and the segment's sequence number. A
//! spool takes a new ID whenever it is opened, so after its folder was restored or copied, old
//! segments are still recognized and new ones are not mistaken for them.

mod ending;
mod scrub;
#[cfg(test)]
mod tests;
mod upload;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use fs_err as fs;
use runyard_capture::record::{BODY_BYTES_MAX, DropFields, LabelRecord, Record, SkipReason};
use runyard_types::{CaptureSettings, DatasetName, DeploymentName, ProjectName};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

pub use self::upload::{SegmentUpload, UploadResult};
use super::raw_request::RawRequest;
use super::segment_file::{RecordBuffer, SegmentFile};
use crate::route::to_duration;

const STATE_FILE: &str = "spool.json";
/// A segment is closed once it has this size.
const SEGMENT_BYTES: u64 = 2 * 1024 * 1024;
/// Space beyond the spool's limit that only labels may use.
const LABEL_RESERVE_BYTES: u64 = 16 * 1024 * 1024;
const INTERVAL_MAX: Duration = Duration::from_secs(10);

/// Receives whether a label is on the disk, or why not.
pub(super) type LabelReceipt = oneshot::Sender<Result<(), &'static str>>;
/// Counts by [`SkipReason::as_str`].
type SkipCounts = BTreeMap<String, u64>;

/// The deployment whose records a spool holds, and the dataset that they are for.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SpoolName {
    pub project: ProjectName,
    pub deployment: DeploymentName,
    pub dataset: DatasetName,
}

/// The contents of [`STATE_FILE`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct SpoolState {
    name: SpoolName,
    settings: CaptureSettings,
    /// What the leader has yet to be told.
    skipped: SkipCounts,
    /// The names in `drop` that have occurred.
    matched: BTreeSet<String>,
}

#[derive(Debug)]
pub(super) struct Spool {
    folder: PathBuf,
    id: String,
    last_sequence: u64,
    pub(super) bytes_max: u64,
    /// The size of the deployment's other spools, which count towards `bytes_max` too.
    pub(super) sibling_bytes: u64,
    /// Since when the routes no longer name this spool.
    ended_at: Option<Instant>,
    state: SpoolState,
    /// What the state file holds, if this spool has written it.
    saved_state: Option<SpoolState>,
    drop: DropFields,
    /// Oldest first.
    closed: VecDeque<SegmentFile>,
    open: Option<SegmentFile>,
    /// The size of all segments.
    stored_bytes: u64,
    buffer: RecordBuffer,
    /// One for each label in `buffer`.
    receipts: Vec<LabelReceipt>,
    /// The sequence number and the counts of the upload that has no answer yet.
    offered: Option<(u64, SkipCounts)>,
    last_closed: Instant,
    /// `None` if a scrub is due at once.
    last_maintained: Option<Instant>,
    /// The last write has failed and been logged.
    is_failing: bool,
}

impl Spool {
    /// Returns the settings under which the spool in `folder` was last written.
    pub(super) fn stored_settings(folder: &Path) -> io::Result<(SpoolName, CaptureSettings)> {
        read_state(folder).map(|state| (state.name, state.settings))
    }

    /// Opens a spool, with the segments and counts that its folder holds if it exists.
    pub(super) fn open(
        folder: PathBuf,
        name: SpoolName,
        settings: CaptureSettings,
        bytes_max: u64,
    ) -> Self {
        let closed = SegmentFile::list(&folder).unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(%error, "failed to list a capture spool's segments");
            }
            Vec::new()
        });
        let (skipped, matched) =
            read_state(&folder).map(|state| (state.skipped, state.matched)).unwrap_or_default();

        Self {
            folder,
            id: random_id(),
            last_sequence: closed.last().map_or(0, |segment| segment.sequence),
            bytes_max,
            sibling_bytes: 0,
            ended_at: None,
            drop: DropFields::new(&settings.drop),
            state: SpoolState { name, settings, skipped, matched },
            saved_state: None,
            stored_bytes: closed.iter().map(|segment| segment.contents.bytes).sum(),
            closed: closed.into(),
            open: None,
            buffer: RecordBuffer::default(),
            receipts: Vec::new(),
            offered: None,
            last_closed: Instant::now(),
            last_maintained: None,
            is_failing: false,
        }
    }

    pub(super) fn count(&mut self, reason: SkipReason, count: u64) {
        if count > 0 {
            let total = self.state.skipped.entry(reason.as_str().to_owned()).or_default();
            *total = total.saturating_add(count);
        }
    }

    pub(super) fn add_request(&mut self, mut request: RawRequest) {
        let used_bytes = self.used_bytes() + self.sibling_bytes;
        if used_bytes >= self.bytes_max {
            return self.count(SkipReason::SpoolFull, 1);
        }
        // Files leave half of the spool to the rows.
        if let Some(upload) = &mut request.upload
            && used_bytes >= self.bytes_max / 2
        {
            upload.bytes = None;
        }

        let (record, omissions) = request.into_record(&self.drop, &mut self.state.matched);
        omissions.into_iter().for_each(|reason| self.count(reason, 1));
        // Any other record is small enough for the rest of a segment.
        if record.files.iter().map(|file| file.bytes.len()).sum::<usize>() > BODY_BYTES_MAX {
            self.flush();
            self.close_segment();
        }
        self.push(&Record::Request(record));
    }

    /// Adds a label or a rating. Its receipt is sent by the next flush.
    pub(super) fn add_label(&mut self, label: LabelRecord, receipt: LabelReceipt) {
        let reserve_bytes = if label.rating().is_some() { 0 } else { LABEL_RESERVE_BYTES };
        if self.used_bytes() + self.sibling_bytes >= self.bytes_max.saturating_add(reserve_bytes) {
            let _ = receipt.send(Err("the gateway's spool is full until a coordinator empties it"));
        } else if label.fits_key(self.state.settings.key.as_deref()) {
            let Some(record) = self.drop.apply(Record::Label(label), &mut self.state.matched)
            else {
                let _ = receipt.send(Err("`capture.drop` leaves it out"));
                return;
            };
            self.receipts.push(receipt);
            self.push(&record);
        }
    }

    fn push(&mut self, record: &Record) {
        self.buffer.push(record);
        let open_bytes = self.open.as_ref().map_or(0, |open| open.contents.bytes);
        if open_bytes + self.buffer.contents.bytes >= SEGMENT_BYTES {
            self.flush();
            self.close_segment();
        }
    }

    /// Writes the buffered records. If that fails, requests are counted and labels are refused.
    pub(super) fn flush(&mut self) {
        let contents = self.buffer.contents;
        if contents.records() == 0 {
            return;
        }

        let mut segment = self.open.take().unwrap_or_else(|| self.new_segment());
        let written = self.prepare_folder(&segment).and_then(|()| segment.append(&self.buffer));
        self.open = Some(segment);
        self.buffer.clear();
        self.log_failure(&written);

        if written.is_ok() {
            self.stored_bytes += contents.bytes;
        } else {
            self.count(SkipReason::DiskError, contents.requests);
            self.close_segment();
        }
        for receipt in self.receipts.drain(..) {
            let problem = "the gateway cannot write to its disk; its agent's log says why";
            let _ = receipt.send(written.is_ok().then_some(()).ok_or(problem));
        }
    }

    /// Stores the settings and the counts, if they have changed.
    pub(super) fn save(&mut self) {
        if let Err(error) = self.write_state() {
            self.log_failure(&Err(error));
        }
    }

    /// Ensures that a new segment has a folder, and settings by which it expires after a restart.
    fn prepare_folder(&mut self, segment: &SegmentFile) -> io::Result<()> {
        let is_prepared =
            segment.contents.bytes > 0 || self.saved_state.is_some() && self.folder.is_dir();
        if is_prepared {
            return Ok(());
        }

        self.saved_state = None;
        self.write_state()
    }

    fn write_state(&mut self) -> io::Result<()> {
        if self.saved_state.as_ref() == Some(&self.state) {
            return Ok(());
        }

        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.folder)?;
        let (path, bytes) = (self.folder.join(STATE_FILE), serde_json::to_vec(&self.state)?);
        let write = |file: &mut fs::File| file.write_all(&bytes);
        runyard_support::write_atomically(&path, &path.with_extension("new"), 0o600, write)?;
        self.saved_state = Some(self.state.clone());
        Ok(())
    }

    fn log_failure(&mut self, result: &io::Result<()>) {
        if let Some(error) = result.as_ref().err().filter(|_| !self.is_failing) {
            let folder = self.folder.display();
            tracing::warn!(%folder, %error, "failed to write a capture spool; skipping records");
        }
        self.is_failing = result.is_err();
    }

    fn new_segment(&mut self) -> SegmentFile {
        self.last_sequence = self.last_sequence.saturating_add(1);
        SegmentFile::new(&self.folder, &self.id, self.last_sequence)
    }

    pub(super) fn close_segment(&mut self) {
        match self.open.take() {
            Some(segment) if segment.contents.bytes == 0 => segment.delete(),
            Some(segment) => {
                self.closed.push_back(segment);
                self.last_closed = Instant::now();
            }
            None => {}
        }
    }

    pub(super) fn used_bytes(&self) -> u64 {
        self.stored_bytes + self.buffer.contents.bytes
    }

    /// Returns the time between uploads under light traffic, and between looks for expired records.
    fn interval(&self) -> Duration {
        (to_duration(self.state.settings.every) / 2).min(INTERVAL_MAX)
    }
}

fn read_state(folder: &Path) -> io::Result<SpoolState> {
    Ok(serde_json::from_slice(&fs::read(folder.join(STATE_FILE))?)?)
}

/// Returns 32 hexadecimal digits. The time separates copies of a process, which share their keys.
fn random_id() -> String {
    let half = || RandomState::new().hash_one(SystemTime::now());
    format!("{:016x}{:016x}", half(), half())
}
