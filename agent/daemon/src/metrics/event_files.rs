//! Follows the *event files* that a stage writes: TensorBoard's, and the `.wandb` files of W&B runs.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt as _;

use bytes::Bytes;
use prost::Message as _;
use runyard_blobs::RelPath;
use runyard_blobs::files::{FileError, RootDir};
use runyard_evaluation::metrics::sources::{MetricLogger, bounded_name, run_name};
use runyard_support::{error_chain, wall_ms};
use serde::{Deserialize, Serialize};

use super::discovery::{FoundEventFile, SearchLimits, find_event_files, is_wandb_file, unix_ms};
use super::event_records::{BatchEnd, RECORD_BYTES_MAX, read_records};
use super::event_scalars::{Event, metric_name};
use super::notes::{MergeFault, MergeWarnings, escape_for_message};
use super::point::{MetricPoint, PointBatch, PointWriter};
use super::wandb_config::add_config;
use super::wandb_records::read_wandb_records;
use super::wandb_rows::{WandbRecord, WandbRow};

/// Maximum number of event files per worker.
const FILES_MAX: usize = 1_000;
/// Smaller event times, in Unix seconds, were not read from a clock.
const CLOCK_SECONDS_MIN: f64 = 1e9;

/// An event file, and how far it has been read.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct EventFile {
    /// Relative to the workspace.
    path: String,
    inode: u64,
    /// The path at which it was first found. That names its metrics, even after a move.
    first_path: String,
    /// Whether a directory above the file's own has an event file too.
    is_nested: bool,
    pub(super) offset: u64,
    /// The time of its first event, in Unix milliseconds.
    created_ms: Option<u64>,
    /// Whether it began before the worker: it came with the code, an input or a checkpoint, or the
    /// stage copied or downloaded it.
    is_inherited: bool,
    /// The source name of its points, once that is known.
    #[serde(default)]
    source: Option<String>,
    /// The step and time of a W&B run's last row, or of its start. Summary values have neither.
    #[serde(default)]
    last_row: Option<(i64, u64)>,
    /// Whether the stage has logged an image or audio to this TensorBoard file.
    #[serde(default)]
    has_media: bool,
}

/// What a worker's event files have shown apart from points.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct EventFileFindings {
    /// The config of the W&B runs.
    pub(super) params: BTreeMap<String, String>,
    /// The source of each TensorBoard file by a checksum of its first value's event, so that a copy
    /// in another directory is not another fold.
    sources: BTreeMap<u32, String>,
}

/// Adds the new event files in `workspace` to `files`, and updates the paths of those that moved.
pub(super) fn discover(
    files: &mut Vec<EventFile>,
    workspace: &RootDir,
    started_ms: u64,
    wandb_dir: Option<&str>,
    notes: &mut MergeWarnings,
) {
    let limits = SearchLimits {
        wandb_dir,
        since_ms: started_ms,
        entries_max: usize::MAX,
        files_max: FILES_MAX,
    };
    let (mut discovered, mut is_complete) = find_event_files(workspace, limits);
    // The results that `add_hparams` writes to a subdirectory come after the curve.
    discovered.sort_by_key(|file| file.is_nested);

    for FoundEventFile { path, inode, is_nested } in discovered {
        let path = path.as_str().to_owned();
        // Inode numbers are reused, so a moved file must also have kept its name.
        let is_same = |file: &EventFile| {
            let ((_, known_name), (_, name)) = (split(&file.path), split(&path));
            file.path == path || file.inode == inode && known_name == name
        };
        match files.iter().position(is_same) {
            Some(index) => files[index].path = path,
            None if files.len() == FILES_MAX => is_complete = false,
            None => {
                let first_path = path.clone();
                files.push(EventFile { path, inode, first_path, is_nested, ..Default::default() });
            }
        }
    }

    if !is_complete {
        notes.add(MergeFault::TooManyFiles, || {
            format!(
                "the stage wrote more than {FILES_MAX} TensorBoard event files or W&B runs, and the \
                 others were not read; create one writer and reuse it"
            )
        });
    }
}

/// The surroundings of one read of an event file.
#[derive(Debug)]
pub(super) struct EventFileRead<'a> {
    pub(super) workspace: &'a RootDir,
    /// When the worker started, in Unix milliseconds.
    pub(super) started_ms: u64,
    /// Whether the stage has ended, so that an incomplete record stays incomplete.
    pub(super) is_final: bool,
    pub(super) findings: &'a mut EventFileFindings,
    pub(super) notes: &'a mut MergeWarnings,
    pub(super) batch: &'a mut PointBatch,
}

impl EventFile {
    pub(super) fn logger(&self) -> MetricLogger {
        if is_wandb_file(&self.path) { MetricLogger::Wandb } else { MetricLogger::TensorBoard }
    }

    /// Returns its path in the workspace if it has images or audio, which no curve preserves.
    pub(super) fn media_path(&self) -> Option<RelPath> {
        if self.has_media { RelPath::parse(&self.path).ok() } else { None }
    }

    /// Reads a batch of new scalars into `read.batch`. Returns whether more are waiting.
    pub(super) fn read(&mut self, read: &mut EventFileRead<'_>) -> bool {
        self.try_read(read).unwrap_or_else(|error| {
            // While the stage runs, the next read tries again.
            if read.is_final {
                let file = self.describe();
                let error = escape_for_message(&error_chain(&error));
                read.notes
                    .add(MergeFault::Unreadable, || format!("failed to read {file}: {error}"));
            }
            false
        })
    }

    fn try_read(&mut self, read: &mut EventFileRead<'_>) -> io::Result<bool> {
        let file = match read
            .workspace
            .open_file(&RelPath::parse(&self.path).map_err(io::Error::other)?)
        {
            Err(FileError::Missing(..) | FileError::ThroughSymlink(..)) => return Ok(false),
            other => other.map_err(io::Error::other)?,
        };
        let meta = file.metadata()?;
        if meta.ino() != self.inode || meta.len() < self.offset {
            // It was replaced. Points that it repeats are dropped as duplicates.
            self.inode = meta.ino();
            self.offset = 0;
            self.created_ms = None;
        }
        if !meta.is_file() || meta.len() == self.offset {
            return Ok(false);
        }

        let mut offset = self.offset;
        let mut damaged_at = None;
        let is_wandb = self.logger() == MetricLogger::Wandb;
        let on_record = |at, payload: Option<Bytes>| {
            let add = if is_wandb { Self::add_wandb_record } else { Self::add_event };
            if payload.and_then(|payload| add(self, payload, read)).is_none() {
                damaged_at.get_or_insert(at);
            }
        };
        let end = if is_wandb {
            read_wandb_records(&file, meta.len(), &mut offset, on_record)
        } else {
            read_records(&file, meta.len(), &mut offset, on_record)
        };
        // A record that is too large to read is taken for media.
        let has_huge_record = offset.saturating_sub(self.offset) > RECORD_BYTES_MAX;
        self.has_media |= has_huge_record && !is_wandb && !self.is_inherited;
        self.offset = offset;
        let end = end?;

        if !self.is_inherited && unix_ms(meta.mtime(), meta.mtime_nsec()) >= read.started_ms {
            self.warn_of_damage(end, damaged_at, read);
        }
        Ok(end == BatchEnd::More)
    }

    /// Adds the scalars of one event. Returns `None` if it is not an event.
    fn add_event(&mut self, payload: Bytes, read: &mut EventFileRead<'_>) -> Option<()> {
        let event = Event::decode(payload.clone()).ok()?;
        let Some(at_ms) = self.own_event_ms(event.wall_time, read.started_ms) else {
            return Some(());
        };

        if self.source.is_none() && event.summary.is_some() {
            let source = read.findings.sources.entry(crc32c::crc32c(&payload));
            self.source = Some(source.or_insert_with(|| self.directory_name()).clone());
        }
        let Some(source) = &self.source else { return Some(()) };

        let (directory, _) = split(&self.first_path);
        let writer =
            PointWriter { directory_id: crc32c::crc32c(source.as_bytes()), ..self.writer() };
        let step = event.step;
        let add = |tag: &str, value| {
            let name = metric_name(directory, self.is_nested, tag);
            let source = source.clone();
            read.batch.points.push(MetricPoint { name, step, at_ms, value, writer, source });
        };
        let has_media = event.for_each_scalar(add).ok()?;
        self.has_media |= has_media;
        Some(())
    }

    fn directory_name(&self) -> String {
        let (mut directory, _) = split(&self.first_path);
        // `add_hparams` writes a run's results to a subdirectory that is named after the time.
        let (parent, name) = split(directory);
        let is_time =
            name.contains('.') && name.parse().is_ok_and(|it: f64| it >= CLOCK_SECONDS_MIN);
        if self.is_nested && is_time {
            directory = parent;
        }
        let relative = directory.strip_prefix("work/").unwrap_or(directory);
        bounded_name(if directory == "work" { "." } else { relative })
    }

    /// Returns the source name of a W&B run, which keeps its first `title`.
    fn wandb_source(&mut self, title: &str) -> &str {
        let (_, file_name) = split(&self.first_path);
        let id = file_name.trim_start_matches("run-").trim_end_matches(".wandb");
        self.source.get_or_insert_with(|| run_name("wandb", title, id))
    }

    /// Adds the numbers of one record of a W&B file. Returns `None` if it is not a record.
    fn add_wandb_record(&mut self, payload: Bytes, read: &mut EventFileRead<'_>) -> Option<()> {
        let mut record = WandbRecord::decode(payload).ok()?;
        if record.finishes_run() {
            read.batch.finished_runs.push(self.writer().id);
        }

        if let Some(run) = record.run.take() {
            self.wandb_source(&run.display_name);
            let start = run.start_time.unwrap_or_default();
            let wall_time = start.seconds as f64 + f64::from(start.nanos) / 1e9;
            let start_ms = self.own_event_ms(wall_time, read.started_ms);
            self.last_row = self.last_row.or(start_ms.map(|at_ms| (0, at_ms)));
            record.config = run.config;
        }
        // A run from before the worker's start has no last row.
        if let Some(update) = record.config.take().filter(|_| self.last_row.is_some()) {
            add_config(update, &mut read.findings.params, read.notes);
        }

        let is_summary = record.summary.is_some();
        let Some(WandbRow { step, wall_time, values }) = record.into_row().ok()? else {
            return Some(());
        };
        self.last_row = if is_summary {
            self.last_row.map(|(step, at_ms)| (step, at_ms.saturating_add(1)))
        } else {
            self.own_event_ms(wall_time, read.started_ms).map(|at_ms| (step, at_ms))
        };
        if let Some((step, at_ms)) = self.last_row {
            let (writer, source) = (self.writer(), self.wandb_source(""));
            let point = |(name, value)| MetricPoint {
                name,
                step,
                at_ms,
                value,
                writer,
                source: source.to_owned(),
            };
            read.batch.points.extend(values.into_iter().map(point));
        }
        Some(())
    }

    /// Converts an event's time from Unix seconds to milliseconds. Returns `None` if the event came
    /// with a file from before the worker's start.
    fn own_event_ms(&mut self, wall_time: f64, started_ms: u64) -> Option<u64> {
        let has_time = wall_time >= CLOCK_SECONDS_MIN;
        let at_ms = if has_time { (wall_time * 1e3) as u64 } else { wall_ms() };
        // TensorFlow rounds the time of a file's first event down to a second.
        let rounding_ms = if wall_time.fract() == 0.0 { 1_000 } else { 1 };
        let is_old = has_time && at_ms.saturating_add(rounding_ms) <= started_ms;
        if self.created_ms.is_none() {
            self.created_ms = Some(at_ms);
            self.is_inherited = is_old;
        }
        (!self.is_inherited || !is_old).then_some(at_ms)
    }

    fn writer(&self) -> PointWriter {
        // A W&B file is named after its run, so a copy is the same run.
        let (_, name) = split(&self.first_path);
        let identity = if is_wandb_file(name) { name } else { self.first_path.as_str() };
        let started_ms = self.created_ms.unwrap_or(0);
        PointWriter { id: crc32c::crc32c(identity.as_bytes()), directory_id: 0, started_ms }
    }

    fn warn_of_damage(&self, end: BatchEnd, damaged_at: Option<u64>, read: &mut EventFileRead<'_>) {
        let file = self.describe();
        let offset = self.offset;

        if end == BatchEnd::Corrupt {
            read.notes.add(MergeFault::Corrupt, || {
                format!(
                    "{file} is corrupt at byte {offset}, and its later events \
                     were not read; check that only one process writes it"
                )
            });
        } else if let Some(at) = damaged_at {
            read.notes.add(MergeFault::Corrupt, || {
                format!(
                    "{file} has a corrupt event at byte {at}, which was \
                     skipped; check that only one process writes it"
                )
            });
        }

        if end == BatchEnd::Partial && read.is_final {
            read.notes.add(MergeFault::Truncated, || {
                format!(
                    "{file} is truncated after byte {offset}, so its last \
                     event was not read; close the writer before the stage exits"
                )
            });
        }
    }

    fn describe(&self) -> String {
        let kind = if is_wandb_file(&self.path) { "W&B file" } else { "TensorBoard event file" };
        let path = escape_for_message(self.path.strip_prefix("work/").unwrap_or(&self.path));
        format!("{kind} `{path}`")
    }
}

/// Splits a path into its directory and name.
fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}
