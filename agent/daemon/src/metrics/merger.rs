//! Reads a worker's TensorBoard and W&B files and its MLflow points, and appends each point once to
//! the file of merged points. Everything here blocks.

use std::io::{self, BufRead as _, BufReader, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use fs_err as fs;
use fs_err::os::unix::fs::OpenOptionsExt as _;
use runyard_blobs::files::RootDir;
use runyard_evaluation::metrics::sources::MetricLogger;
use runyard_proto::agent::{WorkerReport, WorkerSpec};
use runyard_support::wall_ms;
use serde::{Deserialize, Serialize};

use super::discovery::{SearchLimits, find_event_files};
use super::duplicates::{DuplicateFilter, PointVerdict};
use super::event_files::{self, EventFile, EventFileFindings, EventFileRead};
use super::latest::{LatestPoints, MergedSummary};
use super::merged_objective::MergedObjective;
use super::mlflow_inbox::{INBOX_FILE, MlflowInboxReader};
use super::notes::{MergeFault, MergeWarnings, escape_for_message};
use super::point::{MetricPoint, PointBatch};
use super::stage_file::{CHUNK_BYTES, MetricsTracker, read_metrics_chunk};
use super::wandb_config::omit_long_texts;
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
    #[serde(default)]
    findings: EventFileFindings,
    notes: MergeWarnings,
    /// The state of a trial's [`MergedObjective`] at these offsets.
    #[serde(default)]
    objective: Vec<Vec<u8>>,
}

/// The occasion of a read of the sources.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReadOccasion {
    Poll,
    /// A checkpoint is about to be reported, so no point waits for others to arrive.
    Checkpoint,
    /// The stage has ended.
    End,
}

/// Merges the sources of one worker.
#[derive(Debug)]
pub(crate) struct MetricMerger {
    folder: PathBuf,
    started_ms: u64,
    /// The stage's `$WANDB_DIR`.
    wandb_dir: Option<String>,
    has_secrets: bool,
    progress: MergeProgress,
    latest: LatestPoints,
    objective: MergedObjective,
    /// Selects the points for the task's last values and rungs.
    duplicates: DuplicateFilter,
    /// Selects the points for the curve of each source.
    source_duplicates: DuplicateFilter,
    inbox: MlflowInboxReader,
    /// The values and read offset of `$RUNYARD_METRICS`, whose points are not merged.
    stage_file: (MetricsTracker, u64),
    next_search: Instant,
    /// Set after a failed write. The series then ends, but the last values stay correct.
    is_unwritable: bool,
}

/// Returns whether the worker with directory `folder` certainly logged no point.
pub(super) fn has_no_sources(folder: &Path, spec: &WorkerSpec, entries_max: usize) -> bool {
    let limits =
        SearchLimits { wandb_dir: wandb_dir(spec), since_ms: 0, entries_max, files_max: 0 };
    // With a limit of 0 files, the search completes only if it finds none.
    let has_no_events = |workspace: RootDir| {
        let (_, is_complete) = find_event_files(&workspace, limits);
        is_complete
    };
    matches!(folder.join(INBOX_FILE).try_exists(), Ok(false))
        && RootDir::open(&folder.join(WORKSPACE_DIR)).is_ok_and(has_no_events)
}

fn wandb_dir(spec: &WorkerSpec) -> Option<&str> {
    spec.env.get("WANDB_DIR").map(String::as_str)
}

impl MetricMerger {
    /// Starts the merge for a worker's directory, or continues that of an earlier agent process.
    pub(crate) fn open(folder: &Path, started_ms: u64, spec: &WorkerSpec) -> io::Result<Self> {
        let mut merger = Self {
            folder: folder.to_owned(),
            started_ms,
            wandb_dir: wandb_dir(spec).map(str::to_owned),
            has_secrets: !spec.secrets.is_empty(),
            progress: MergeProgress::default(),
            latest: LatestPoints::new(spec.rung_rule.as_ref()),
            objective: MergedObjective::new(spec.objective_rule.as_ref()),
            duplicates: DuplicateFilter::default(),
            source_duplicates: DuplicateFilter::per_source(),
            inbox: MlflowInboxReader::default(),
            stage_file: (MetricsTracker::new(spec), 0),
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
            let Some((point, is_extra)) = MetricPoint::from_line(&line?) else { continue };
            self.source_duplicates.remember(&point);
            if !is_extra {
                self.duplicates.remember(&point);
                self.latest.record(&point);
            }
        }
        self.objective.restore(&saved.objective);
        self.progress = saved;
        Ok(())
    }

    /// Merges `gpu_lines` and what a running stage has logged since the last call.
    pub(super) fn poll(&mut self, gpu_lines: &[u8]) -> MergedSummary {
        let has_metrics = false;
        self.append(gpu_lines, has_metrics);
        self.read_sources(ReadOccasion::Poll)
    }

    /// Returns a report with the metrics of all that a running stage has logged by now.
    pub(super) fn current_metrics(&mut self) -> WorkerReport {
        while self.read_stage_file() {}
        let merged = self.read_sources(ReadOccasion::Checkpoint);

        let (stage_file, _) = &self.stage_file;
        let (metrics, objective) = (stage_file.latest_values().clone(), stage_file.objective());
        let mut report = WorkerReport { metrics, objective, ..WorkerReport::default() };
        let was_killed = false;
        merged.add_to(&mut report, was_killed);
        report
    }

    pub(super) fn event_bytes_read(&self) -> u64 {
        self.progress.event_files.iter().map(|file| file.offset).fold(0, u64::wrapping_add)
    }

    /// Merges everything that an ended stage has logged.
    pub(super) fn finish(&mut self) -> MergedSummary {
        self.read_sources(ReadOccasion::End)
    }

    fn read_sources(&mut self, occasion: ReadOccasion) -> MergedSummary {
        let is_final = occasion == ReadOccasion::End;
        let workspace = RootDir::open(&self.folder.join(WORKSPACE_DIR)).ok();
        let started_at = Instant::now();
        if let Some(workspace) = &workspace
            && (is_final || started_at >= self.next_search)
        {
            let MergeProgress { event_files, notes, .. } = &mut self.progress;
            let wandb_dir = self.wandb_dir.as_deref();
            event_files::discover(event_files, workspace, self.started_ms, wandb_dir, notes);
            let pause = (started_at.elapsed() * SEARCH_PAUSE_FACTOR).min(SEARCH_PAUSE_MAX);
            self.next_search = Instant::now() + pause;
        }

        if !self.progress.event_files.is_empty() || self.folder.join(INBOX_FILE).exists() {
            let deadline = Instant::now() + POLL_TIME_MAX;
            while self.read_round(workspace.as_ref(), occasion) {
                if !is_final && Instant::now() >= deadline {
                    break;
                }
            }
        }

        let MergeProgress { bytes, metric_bytes, ref notes, .. } = self.progress;
        let mut summary =
            MergedSummary { bytes, metric_bytes, notes: notes.clone(), ..self.latest.summary() };
        summary.media_files =
            self.progress.event_files.iter().filter_map(EventFile::media_path).collect();
        summary.params.clone_from(&self.progress.findings.params);
        if self.has_secrets {
            omit_long_texts(&mut summary.params, &mut summary.notes);
        }
        self.objective.add_to(&mut summary);
        summary
    }

    /// Reads one batch of each source, so that the duplicates of a point arrive while it is still
    /// remembered. Returns whether more are waiting.
    fn read_round(&mut self, workspace: Option<&RootDir>, occasion: ReadOccasion) -> bool {
        let is_final = occasion == ReadOccasion::End;
        let mut has_more = self.read_stage_file();
        let (mut batch, mut lines) = (PointBatch::default(), Vec::new());
        let MergeProgress { inbox_offset, notes, .. } = &mut self.progress;
        let now_ms = (occasion == ReadOccasion::Poll).then(wall_ms);
        match self.inbox.read(&self.folder, inbox_offset, now_ms, &mut batch) {
            Ok(more) => has_more |= more,
            Err(error) if is_final => notes.add(MergeFault::Unreadable, || {
                format!("failed to read the task's MLflow metrics on its node: {error}")
            }),
            Err(_) => {}
        }
        self.merge(&mut batch, MetricLogger::Mlflow, &mut lines);

        let has_metrics = true;
        for index in 0..self.progress.event_files.len() {
            let Some(workspace) = workspace else { break };
            let MergeProgress { event_files, findings, notes, .. } = &mut self.progress;
            let started_ms = self.started_ms;
            let mut read = EventFileRead {
                workspace,
                started_ms,
                is_final,
                findings,
                notes,
                batch: &mut batch,
            };
            has_more |= event_files[index].read(&mut read);
            let logger = event_files[index].logger();
            self.merge(&mut batch, logger, &mut lines);
            if lines.len() >= APPEND_BYTES {
                self.append(&std::mem::take(&mut lines), has_metrics);
            }
        }

        self.append(&lines, has_metrics);
        has_more
    }

    /// Reads a chunk of `$RUNYARD_METRICS`. Returns whether more may be waiting.
    fn read_stage_file(&mut self) -> bool {
        let (tracker, offset) = &mut self.stage_file;
        let bytes =
            read_metrics_chunk(&self.folder.join(WORKSPACE_DIR), *offset).unwrap_or_default();
        *offset += bytes.len() as u64;
        tracker.push_and_inspect(&bytes, |line| {
            let Some(step) = line.step else { return };
            line.values
                .iter()
                .for_each(|(name, _)| self.duplicates.remember_stage_point(name, step));
        });
        bytes.len() as u64 == CHUNK_BYTES
    }

    fn merge(&mut self, batch: &mut PointBatch, logger: MetricLogger, lines: &mut Vec<u8>) {
        self.objective.add_batch(batch, logger);

        let notes = &mut self.progress.notes;
        for point in std::mem::take(batch).points {
            if !self.latest.admits_name(&point.name, notes) {
                continue;
            }
            let verdict = self.duplicates.check(&point);
            match verdict {
                PointVerdict::Keep => self.latest.record(&point),
                PointVerdict::Duplicate => {}
                PointVerdict::SharedTag => notes.add(MergeFault::SharedTag, || {
                    format!(
                        "several TensorBoard directories log `{}` at the same time; each has its \
                         curve, but the task has only one last value, so use different tags if a \
                         condition reads it",
                        escape_for_message(&point.name)
                    )
                }),
            }

            let is_extra = verdict != PointVerdict::Keep;
            if self.source_duplicates.check(&point) == PointVerdict::Keep || !is_extra {
                point.write_line(self.latest.line_step(&point), is_extra, lines);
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
        self.progress.objective = self.objective.save();
        if let Err(error) = self.write(lines, old_bytes) {
            (self.progress.bytes, self.progress.metric_bytes) = (old_bytes, old_metric_bytes);
            self.is_unwritable = true;
            self.progress.notes.add(MergeFault::Unwritable, || {
                format!("the task's TensorBoard, MLflow, W&B and GPU curves end early: {error}")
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
