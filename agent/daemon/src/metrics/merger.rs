//! Reads a worker's TensorBoard event files and MLflow points, and appends each point once to the
//! file of merged points. Everything here blocks.

use std::io::{self, BufRead as _, BufReader, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use fs_err as fs;
use fs_err::os::unix::fs::OpenOptionsExt as _;
use runyard_blobs::files::RootDir;
use runyard_evaluation::metrics::Lines;
use runyard_proto::agent::RungRule;
use serde::{Deserialize, Serialize};

use super::discovery::{SearchLimits, find_event_files};
use super::duplicates::{DuplicateFilter, PointVerdict};
use super::event_files::{self, EventFile, EventFileRead};
use super::latest::{LatestPoints, MergedSummary};
use super::mlflow_inbox::{INBOX_FILE, MlflowInboxReader};
use super::notes::{MergeFault, MergeWarnings, escape_for_message};
use super::point::MetricPoint;
use super::stage_file::read_metrics_chunk;
use crate::state_dir::replace_file;
use crate::worker_layout::WORKSPACE_DIR;

/// The file of merged points, in a worker's directory.
pub(crate) const MERGED_POINTS_FILE: &str = "merged-points";
const PROGRESS_FILE: &str = "merged-progress";
/// Lines are collected up to this size, because each append saves the offsets of all files.
const APPEND_BYTES: usize = 4 << 20;
/// The pause after a search for event files, as a multiple of its duration. It limits the search of
/// a huge directory to 1% of a core.
const SEARCH_PAUSE_FACTOR: u32 = 100;
/// Maximum pause between searches, since a stalled host makes a search look costly.
const SEARCH_PAUSE_MAX: Duration = Duration::from_secs(300);
/// Maximum time that one poll spends reading, if a stage logs faster than that.
const POLL_TIME_MAX: Duration = Duration::from_millis(500);

/// How far the sources have been merged. Saved after each append.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct MergeProgress {
    /// The length of the file of merged points. Anything after it is overwritten.
    bytes: u64,
    /// The end of that file's last line that is not a GPU sample.
    metric_bytes: u64,
    /// The read offset in the inbox, the file that holds the stage's MLflow points.
    inbox_offset: u64,
    event_files: Vec<EventFile>,
    notes: MergeWarnings,
}

/// Merges the sources of one worker.
#[derive(Debug)]
pub(crate) struct MetricMerger {
    folder: PathBuf,
    started_ms: u64,
    progress: MergeProgress,
    latest: LatestPoints,
    duplicates: DuplicateFilter,
    inbox: MlflowInboxReader,
    /// The parser and read offset of `$RUNYARD_METRICS`, whose points are only remembered here.
    stage_lines: (Lines, u64),
    next_search: Instant,
    /// Set after a failed write. The series then ends, but the last values stay correct.
    is_unwritable: bool,
}

/// Returns whether the worker with directory `folder` certainly logged no point.
pub(super) fn has_no_sources(folder: &Path, entries_max: usize) -> bool {
    let limits = SearchLimits { since_ms: 0, entries_max, files_max: 0 };
    // With a limit of 0 files, the search completes only if it finds none.
    let has_no_events = |workspace: RootDir| {
        let (_, is_complete) = find_event_files(&workspace, limits);
        is_complete
    };
    matches!(folder.join(INBOX_FILE).try_exists(), Ok(false))
        && RootDir::open(&folder.join(WORKSPACE_DIR)).is_ok_and(has_no_events)
}

impl MetricMerger {
    /// Starts the merge for a worker's directory, or continues that of an earlier agent process.
    /// For a trial, `rule` names the metric and the steps at which it may be stopped early.
    pub(crate) fn open(
        folder: &Path,
        started_ms: u64,
        rule: Option<&RungRule>,
    ) -> io::Result<Self> {
        let mut merger = Self {
            folder: folder.to_owned(),
            started_ms,
            progress: MergeProgress::default(),
            latest: LatestPoints::new(rule),
            duplicates: DuplicateFilter::default(),
            inbox: MlflowInboxReader::default(),
            stage_lines: Default::default(),
            next_search: Instant::now(),
            is_unwritable: false,
        };
        match merger.recover() {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(merger),
        }
    }

    fn recover(&mut self) -> io::Result<()> {
        let saved = serde_json::from_slice(&fs::read(self.folder.join(PROGRESS_FILE))?);
        let file = fs::File::open(self.folder.join(MERGED_POINTS_FILE))?;
        let size = file.metadata()?.len();
        // After a power failure the two may not match, and the sources are read again.
        let Some(saved) = saved.ok().filter(|progress: &MergeProgress| progress.bytes <= size)
        else {
            return Ok(());
        };

        for line in BufReader::new(file.take(saved.bytes)).split(b'\n') {
            if let Some(point) = MetricPoint::from_line(&line?) {
                self.duplicates.remember(&point);
                self.latest.record(&point);
            }
        }
        self.progress = saved;
        Ok(())
    }

    /// Merges `gpu_lines` and what a running stage has logged since the last call.
    pub(super) fn poll(&mut self, gpu_lines: &[u8]) -> MergedSummary {
        let (has_metrics, is_final) = (false, false);
        self.append(gpu_lines, has_metrics);
        self.read_sources(is_final)
    }

    pub(super) fn event_bytes_read(&self) -> u64 {
        self.progress.event_files.iter().map(|file| file.offset).fold(0, u64::wrapping_add)
    }

    /// Merges everything that an ended stage has logged.
    pub(super) fn finish(&mut self) -> MergedSummary {
        let is_final = true;
        self.read_sources(is_final)
    }

    fn read_sources(&mut self, is_final: bool) -> MergedSummary {
        let workspace = RootDir::open(&self.folder.join(WORKSPACE_DIR)).ok();
        let started_at = Instant::now();
        if let Some(workspace) = &workspace
            && (is_final || started_at >= self.next_search)
        {
            let MergeProgress { event_files, notes, .. } = &mut self.progress;
            event_files::discover(event_files, workspace, self.started_ms, notes);
            let pause = (started_at.elapsed() * SEARCH_PAUSE_FACTOR).min(SEARCH_PAUSE_MAX);
            self.next_search = Instant::now() + pause;
        }

        if !self.progress.event_files.is_empty() || self.folder.join(INBOX_FILE).exists() {
            let deadline = Instant::now() + POLL_TIME_MAX;
            while self.read_round(workspace.as_ref(), is_final) {
                if !is_final && Instant::now() >= deadline {
                    break;
                }
            }
        }

        let MergeProgress { bytes, metric_bytes, ref notes, .. } = self.progress;
        MergedSummary { bytes, metric_bytes, notes: notes.clone(), ..self.latest.summary() }
    }

    /// Reads one batch of each source, so that the duplicates of a point arrive while it is still
    /// remembered. Returns whether more are waiting.
    fn read_round(&mut self, workspace: Option<&RootDir>, is_final: bool) -> bool {
        let mut has_more = self.read_stage_file();
        let (mut points, mut lines) = (Vec::new(), Vec::new());
        let MergeProgress { inbox_offset, notes, .. } = &mut self.progress;
        match self.inbox.read(&self.folder, inbox_offset, &mut points) {
            Ok(more) => has_more |= more,
            Err(error) if is_final => notes.add(MergeFault::Unreadable, || {
                format!("failed to read the task's MLflow metrics on its node: {error}")
            }),
            Err(_) => {}
        }
        self.merge(&mut points, &mut lines);

        let has_metrics = true;
        for index in 0..self.progress.event_files.len() {
            let Some(workspace) = workspace else { break };
            let MergeProgress { event_files, notes, .. } = &mut self.progress;
            let started_ms = self.started_ms;
            let mut read =
                EventFileRead { workspace, started_ms, is_final, notes, points: &mut points };
            has_more |= event_files[index].read(&mut read);
            self.merge(&mut points, &mut lines);
            if lines.len() >= APPEND_BYTES {
                self.append(&std::mem::take(&mut lines), has_metrics);
            }
        }

        self.append(&lines, has_metrics);
        has_more
    }

    fn read_stage_file(&mut self) -> bool {
        let (lines, offset) = &mut self.stage_lines;
        let bytes =
            read_metrics_chunk(&self.folder.join(WORKSPACE_DIR), *offset).unwrap_or_default();
        *offset += bytes.len() as u64;
        lines.push(&bytes, |line| {
            let Some(step) = line.step else { return };
            line.values
                .iter()
                .for_each(|(name, _)| self.duplicates.remember_stage_point(name, step));
        });
        !bytes.is_empty()
    }

    fn merge(&mut self, points: &mut Vec<MetricPoint>, lines: &mut Vec<u8>) {
        let notes = &mut self.progress.notes;
        for point in points.drain(..) {
            if !self.latest.admits_name(&point.name, notes) {
                continue;
            }
            match self.duplicates.check(&point) {
                PointVerdict::Keep => point.write_line(self.latest.record(&point), lines),
                PointVerdict::Duplicate => {}
                PointVerdict::SharedTag => notes.add(MergeFault::SharedTag, || {
                    format!(
                        "event files in several directories have different values of `{}` for the same \
                         steps, and only one was kept per step; give each curve its own tag",
                        escape_for_message(&point.name)
                    )
                }),
            }
        }
    }

    fn append(&mut self, lines: &[u8], has_metrics: bool) {
        if self.is_unwritable || lines.is_empty() {
            return;
        }

        let (old_bytes, old_metric_bytes) = (self.progress.bytes, self.progress.metric_bytes);
        self.progress.bytes += lines.len() as u64;
        if has_metrics {
            self.progress.metric_bytes = self.progress.bytes;
        }
        if let Err(error) = self.write(lines, old_bytes) {
            (self.progress.bytes, self.progress.metric_bytes) = (old_bytes, old_metric_bytes);
            self.is_unwritable = true;
            self.progress.notes.add(MergeFault::Unwritable, || {
                format!("the task's TensorBoard, MLflow and GPU curves end early: {error}")
            });
        }
    }

    fn write(&self, lines: &[u8], offset: u64) -> io::Result<()> {
        let mut options = fs::OpenOptions::new();
        let options = options.write(true).create(true).truncate(false).mode(0o600);
        options.open(self.folder.join(MERGED_POINTS_FILE))?.file().write_all_at(lines, offset)?;
        replace_file(&self.folder.join(PROGRESS_FILE), &serde_json::to_vec(&self.progress)?)
    }
}
