//! Drives the snapshots of one worker: scans its checkpoint directory, uploads what the tracker
//! plans, and reports the results.
//!
//! A *save* is the set of files that the stage writes at one time. A *snapshot* is the copy of the
//! directory that is uploaded as a checkpoint, and its `step` is its name.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use runyard_blobs::RelPath;
use runyard_blobs::files::RootDir;
use runyard_proto::agent::{CheckpointStatus, SavedCheckpoint, WorkerSpec};
use runyard_runtime::ExitReason;
use runyard_support::{error_chain, wall_ms};
use runyard_transport::task::blocking;
use runyard_types::Digest;
use serde::{Deserialize, Serialize};

use super::RestoredSnapshot;
use super::capture::CapturedSnapshot;
use super::first_state::omit_state;
use super::manifest::FolderManifest;
use super::outputs::{self, FileVersions, OutputSource};
use super::scan::{FolderScan, FolderScanner};
use super::shards::ShardRule;
use super::store::load_part;
use super::tracker::{FolderSnapshot, FolderTracker, GangPosition, IncompleteSave, OUTPUTS_STEP};
use super::upload::publish;
use super::verdict::WriterState;
use crate::checkpoints::CheckpointContext;
use crate::checkpoints::save_request::{is_terminating, requested_save_reason};
use crate::checkpoints::status;
use crate::fault::WorkerFailure;
use crate::state_dir::replace_file;

/// The shortest interval between scans. It must resolve saves that are a second apart.
const SCAN_INTERVAL: Duration = Duration::from_millis(250);
/// The pause after a snapshot has failed, in ms.
const RETRY_MS: u64 = 10_000;
/// How long saves may stay incomplete before the user is warned, in ms.
const INCOMPLETE_WARNING_MS: u64 = 120_000;
/// Number of snapshots in a gang worker's report. The leader pairs them with those of workers that
/// may be far behind.
const GANG_REPORT_LEN: usize = 200;
/// The file in the worker's directory that persists the `SnapshotIndex` for the next agent process.
const INDEX_FILE: &str = "snapshots";

#[derive(Debug, Default, Serialize, Deserialize)]
struct SnapshotIndex {
    /// The parts of the last snapshot that was saved or restored.
    roots: Vec<Digest>,
    /// The rule by which the restored parts were merged.
    #[serde(default)]
    shards: ShardRule,
    /// The step, root, size and time of the latest snapshots, oldest first.
    saved: Vec<(String, Digest, u64, u64)>,
    /// See [`OutputSource::initial`].
    #[serde(default)]
    initial_outputs: FileVersions,
}

/// Saves snapshots of one worker's checkpoint directory.
#[derive(Debug)]
pub(crate) struct FolderWatcher {
    scanner: Arc<Mutex<FolderScanner>>,
    tracker: FolderTracker,
    index: SnapshotIndex,
    /// The time that the last scan took.
    scan_time: Duration,
    /// When the last scan that led to a plan began, in Unix ms.
    planned_ms: u64,
    /// When the last snapshot was planned, in Unix ms.
    snapshot_ms: u64,
    /// The save in progress, and since when some save has been incomplete.
    incomplete: Option<(IncompleteSave, u64)>,
    /// Why the last scan or snapshot failed, and when to try again, in Unix ms. The time is 0 if it
    /// was the scan that failed.
    failure: Option<(String, u64)>,
    /// Whether snapshots copy files instead of hard-linking them. Set once the stage has
    /// overwritten a hard-linked file during its upload.
    copy_all: bool,
    /// The last snapshot with `OUTPUTS_STEP`.
    outputs_part: SavedCheckpoint,
}

impl FolderWatcher {
    /// Starts watching before the stage starts. Blocks.
    pub(in crate::checkpoints) fn begin(
        ctx: &CheckpointContext,
        path: RelPath,
        restored: RestoredSnapshot,
    ) -> Self {
        let RestoredSnapshot { roots, shards, manifest } = restored;
        let mut paths = ctx.worker.output_files(&ctx.paths);
        let saved = &manifest.outputs;
        paths.retain(|path| {
            !saved.files.contains_key(path.as_str()) && !saved.links.contains_key(path.as_str())
        });
        let work = RootDir::open(&ctx.work_dir);
        let initial_outputs = work.map(|work| outputs::versions(&work, &paths)).unwrap_or_default();

        let index = SnapshotIndex { roots, shards, saved: Vec::new(), initial_outputs };
        let watcher = Self::new(ctx, path, index, manifest);
        watcher.persist(&ctx.worker_dir);
        watcher
    }

    /// Resumes watching a stage that an earlier agent process started.
    pub(in crate::checkpoints) fn adopt(ctx: &CheckpointContext, path: RelPath) -> Self {
        let (index, manifest) = load_index(&ctx.worker_dir);
        let watcher = Self::new(ctx, path, index, manifest);
        watcher.report_saved(ctx);
        watcher
    }

    fn new(
        ctx: &CheckpointContext,
        path: RelPath,
        index: SnapshotIndex,
        manifest: FolderManifest,
    ) -> Self {
        let scanner = FolderScanner::new(&ctx.work_dir, path);
        Self {
            scanner: Arc::new(Mutex::new(scanner)),
            tracker: FolderTracker::new(manifest, gang_position(ctx)),
            index,
            scan_time: Duration::ZERO,
            planned_ms: 0,
            snapshot_ms: 0,
            incomplete: None,
            failure: None,
            copy_all: false,
            outputs_part: SavedCheckpoint::default(),
        }
    }

    /// Returns the pause before the next scan. Scans of a large directory use a tenth of the time.
    pub(in crate::checkpoints) fn scan_interval(&self) -> Duration {
        (self.scan_time * 10).clamp(SCAN_INTERVAL, Duration::from_secs(10))
    }

    /// Returns whether there is no save worth waiting for, for a stop that began at `since_ms`.
    pub(in crate::checkpoints) fn is_ready_to_stop(&self, since_ms: u64) -> bool {
        let is_active = |(save, _): &(IncompleteSave, u64)| {
            self.planned_ms.saturating_sub(save.written_ms) < 15_000
        };
        let is_saving = self.incomplete.as_ref().is_some_and(is_active);
        let is_done = self.planned_ms >= since_ms && (!is_saving || self.snapshot_ms >= since_ms);
        is_done || self.failure.is_some()
    }

    /// Saves the checkpoints that are complete, and updates the worker's report.
    pub(in crate::checkpoints) async fn save(&mut self, ctx: &Arc<CheckpointContext>) {
        // After the stage has ended there is no next call, so save all that remains.
        let mut rounds = if ctx.is_finished() { GANG_REPORT_LEN } else { 1 };
        while rounds > 0 && self.save_once(ctx).await {
            rounds -= 1;
        }
        self.report_status(ctx);
    }

    /// Takes at most one snapshot. Returns whether another call might take one more.
    async fn save_once(&mut self, ctx: &Arc<CheckpointContext>) -> bool {
        let Some(scan) = self.scan(ctx).await else { return false };
        let plan = self.tracker.plan(&scan, writer_state(ctx));
        let since_ms = self.incomplete.as_ref().map_or(scan.at_ms, |(_, since_ms)| *since_ms);
        self.incomplete = plan.incomplete.map(|save| (save, since_ms));

        let is_due = self.failure.as_ref().is_none_or(|(_, retry_ms)| *retry_ms <= scan.at_ms);
        let snapshot = plan.snapshot.or_else(|| self.plan_outputs_part(ctx, &scan));
        let Some(snapshot) = snapshot.filter(|_| is_due || ctx.is_finished()) else {
            self.planned_ms = scan.at_ms;
            self.failure.take_if(|(_, retry_ms)| *retry_ms == 0);
            return false;
        };

        let step = snapshot.step.clone();
        match Box::pin(self.upload(ctx, snapshot)).await {
            Ok(true) => {
                self.planned_ms = scan.at_ms;
                self.snapshot_ms = scan.at_ms;
                self.failure = None;
                self.incomplete.iter_mut().for_each(|(_, since_ms)| *since_ms = scan.at_ms);
                true
            }
            Ok(false) => true,
            Err(fault) => {
                tracing::warn!(worker = %ctx.key, step, reason = fault.reason, "failed to save checkpoint");
                let reason = format!("checkpoint `{step}` was not saved: {}", fault.reason);
                self.failure = Some((reason, wall_ms() + RETRY_MS));
                false
            }
        }
    }

    fn is_unwritten(&self) -> bool {
        !self.tracker.has_written_state() && self.index.saved.is_empty()
    }

    /// Returns whether the worker has outputs, but no saves of its own to take them along.
    fn saves_only_outputs(&self, ctx: &CheckpointContext) -> bool {
        self.is_unwritten() && ctx.spec().rank > 0 && !ctx.spec().outputs.is_empty()
    }

    /// Plans a snapshot if a checkpoint waits for the outputs. The last one serves all later checkpoints.
    fn plan_outputs_part(
        &self,
        ctx: &CheckpointContext,
        scan: &FolderScan,
    ) -> Option<FolderSnapshot> {
        let asked_ms = ctx.spec().checkpoints.as_ref()?.outputs_due_ms;
        let due_ms = if ctx.is_finished() { u64::MAX } else { asked_ms };
        (self.saves_only_outputs(ctx) && due_ms > self.outputs_part.saved_ms)
            .then(|| self.tracker.plan_outputs_part(scan, writer_state(ctx), due_ms))
    }

    async fn scan(&mut self, ctx: &Arc<CheckpointContext>) -> Option<FolderScan> {
        let (scanner, ctx) = (self.scanner.clone(), ctx.clone());
        let scanned = blocking(move || {
            let started_at = Instant::now();
            let is_running = || writer_state(&ctx) == WriterState::Running;
            let scan = scanner.lock().unwrap_or_else(PoisonError::into_inner).scan(is_running);
            Ok((
                scan.map_err(|error| WorkerFailure::user_failure(error.to_string()))?,
                started_at.elapsed(),
            ))
        });

        match WorkerFailure::flatten(scanned.await) {
            Ok((scan, time)) => {
                self.scan_time = time;
                self.tracker.observe(&scan);
                Some(scan)
            }
            Err(fault) => {
                let reason = format!("checkpoints are not being saved: {}", fault.reason);
                self.failure = Some((reason, 0));
                None
            }
        }
    }

    /// Uploads a snapshot. Returns `false` if it must be planned again.
    async fn upload(
        &mut self,
        ctx: &Arc<CheckpointContext>,
        mut snapshot: FolderSnapshot,
    ) -> Result<bool, WorkerFailure> {
        if snapshot.manifest.omits_state {
            let first = Box::pin(first_workers_part(ctx)).await.unwrap_or_default();
            omit_state(&mut snapshot.manifest, &first);
            snapshot.changed.retain(|path, _| snapshot.manifest.files.contains_key(path));
        }

        let step = snapshot.step.clone();
        let saved_ms = snapshot.saved_ms;
        let scanner = self.scanner.clone();
        let capturing = ctx.clone();
        let previous = self.tracker.saved_manifest().clone();
        let (copy_all, initial) = (self.copy_all, self.index.initial_outputs.clone());
        let captured = blocking(move || {
            let root = scanner.lock().unwrap_or_else(PoisonError::into_inner).open();
            let root = root.map_err(|error| WorkerFailure::user_failure(error_chain(&error)))?;
            CapturedSnapshot::new(&root, &snapshot, &previous, &capturing.worker_dir, copy_all)
                .and_then(|it| {
                    it.map(|it| add_outputs(&capturing, it, &initial, &previous)).transpose()
                })
                .map_err(|error| WorkerFailure::system_error_from(&error))
        });
        let Some(captured) = captured.await?? else { return Ok(false) };

        let (roots, shards) = (self.index.roots.clone(), self.index.shards.clone());
        let mut upload = Box::pin(publish(ctx, &step, &captured, roots, shards));
        // Keep scanning, since the tracker learns from every save. Cancel-safe: the upload is only
        // borrowed.
        let published = loop {
            match tokio::time::timeout(self.scan_interval(), &mut upload).await {
                Ok(published) => break published,
                Err(_) => drop(self.scan(ctx).await),
            }
        };
        drop(upload);

        if !captured.is_intact() {
            self.copy_all = true;
            return Ok(false);
        }
        let Some(tree) = published? else {
            tracing::warn!(worker = %ctx.key, "previous checkpoint is lost; uploading all files again");
            // Keep only the patterns, which describe what the stage writes in one save.
            let patterns = self.tracker.saved_manifest().patterns.clone();
            self.tracker.commit(FolderManifest { patterns, ..FolderManifest::default() });
            self.index.roots.clear();
            return Ok(false);
        };

        let (bytes, sent) = (tree.bytes, tree.uploaded_bytes);
        tracing::info!(worker = %ctx.key, step, bytes, sent, "checkpoint saved");
        ctx.report_metrics().await;
        self.tracker.commit(captured.manifest.clone());

        // The clock may step backwards, but later checkpoints must count as newer.
        let saved_ms = saved_ms.max(self.index.saved.last().map_or(0, |(.., last_ms)| last_ms + 1));
        if step == OUTPUTS_STEP {
            let root = tree.root.to_string();
            self.outputs_part = SavedCheckpoint { step, root, bytes, saved_ms };
        } else {
            self.index.saved.push((step, tree.root, bytes, saved_ms));
        }
        let keep = match gang_position(ctx) {
            GangPosition::Alone => {
                ctx.spec().checkpoints.as_ref().map_or(1, |rule| rule.keep as usize)
            }
            _ => GANG_REPORT_LEN,
        };
        self.index.saved.drain(..self.index.saved.len().saturating_sub(keep));
        self.index.roots = vec![tree.root];

        self.persist(&ctx.worker_dir);
        self.report_saved(ctx);
        Ok(true)
    }

    /// Persists the index. If this fails, the next agent process only uploads more.
    fn persist(&self, worker_dir: &Path) {
        let written = serde_json::to_vec(&(&self.index, self.tracker.saved_manifest()))
            .map_err(std::io::Error::from)
            .and_then(|bytes| replace_file(&worker_dir.join(INDEX_FILE), &bytes));
        if let Err(error) = written {
            tracing::warn!(folder = %worker_dir.display(), %error, "failed to save checkpoint index");
        }
    }

    fn report_saved(&self, ctx: &CheckpointContext) {
        let saved = self.index.saved.iter().cloned().map(|(step, root, bytes, saved_ms)| {
            SavedCheckpoint { step, root: root.to_string(), bytes, saved_ms }
        });
        ctx.outbox.update_soon(&ctx.key, |report| report.checkpoints = saved.collect());
    }

    fn report_status(&self, ctx: &CheckpointContext) {
        let now_ms = wall_ms();
        let is_unwritten = self.is_unwritten();
        let is_overdue = |(_, since_ms): &&(IncompleteSave, u64)| {
            now_ms.saturating_sub(*since_ms) >= INCOMPLETE_WARNING_MS
        };
        let overdue = self.incomplete.as_ref().filter(is_overdue).map(|(save, _)| {
            format!("checkpoint `{}` has not been saved: {}", save.name, save.reason)
        });
        let empty = || if is_unwritten { status::nothing_written_warning(ctx) } else { None };
        let warning = self.final_warning().or(overdue).or_else(empty).unwrap_or_default();

        let mut status = CheckpointStatus { warning, ..CheckpointStatus::default() };
        if gang_position(ctx) != GangPosition::Alone {
            // Rounded down, so that the report does not change with every scan.
            let rounded = |ms: u64| if ms < 2_000 { ms - ms % 250 } else { ms - ms % 2_000 };
            status.interval_ms = rounded(self.tracker.save_interval_ms(now_ms).min(900_000));
            // Until when this worker is known to have written no training state; 0 if it has.
            status.unwritten_until_ms = match writer_state(ctx) {
                _ if !is_unwritten => 0,
                _ if gang_position(ctx) == GangPosition::OutputsOnly => u64::MAX,
                WriterState::Finished => u64::MAX,
                _ => rounded(self.planned_ms),
            };
            status.outputs = self.saves_only_outputs(ctx).then(|| self.outputs_part.clone());
        }
        status::report(ctx, status);
    }

    /// Returns why the last snapshot failed, if it did.
    pub(in crate::checkpoints) fn final_warning(&self) -> Option<String> {
        self.failure.as_ref().map(|(reason, _)| reason.clone())
    }
}

fn load_index(worker_dir: &Path) -> (SnapshotIndex, FolderManifest) {
    let bytes = std::fs::read(worker_dir.join(INDEX_FILE)).unwrap_or_default();
    serde_json::from_slice(&bytes).unwrap_or_default()
}

/// Returns the paths in the working directory that came from a checkpoint. The worker must not have
/// started. Blocks.
pub(crate) fn restored_paths(worker_dir: &Path, spec: &WorkerSpec) -> BTreeSet<String> {
    let dir = spec.checkpoints.as_ref().and_then(|rule| RelPath::parse(&rule.path).ok());
    let Some(dir) = dir else { return BTreeSet::new() };
    let FolderManifest { files, links, outputs, .. } = load_index(worker_dir).1;
    let inner = files.into_keys().chain(links.into_keys());
    let inner = inner.map(|path| Path::new(dir.as_str()).join(path).display().to_string());
    inner.chain(outputs.files.into_keys()).chain(outputs.links.into_keys()).collect()
}

/// Fetches the manifest of the first worker's newest part. Without it, this worker only uploads more.
async fn first_workers_part(ctx: &CheckpointContext) -> Option<FolderManifest> {
    let root = Digest::parse(&ctx.spec().checkpoints.as_ref()?.first_part).ok()?;
    let downloader = ctx.blobs.downloader("the first worker's checkpoint");
    let (_, manifest) = load_part(&downloader, root, &ctx.worker_dir).await.ok()?;
    Some(manifest)
}

/// Completes a snapshot with the worker's outputs. Blocks.
fn add_outputs(
    ctx: &CheckpointContext,
    mut snapshot: CapturedSnapshot,
    initial: &FileVersions,
    previous: &FolderManifest,
) -> std::io::Result<CapturedSnapshot> {
    let work = RootDir::open(&ctx.work_dir).map_err(std::io::Error::other)?;
    let list = || ctx.worker.output_files(&ctx.paths);
    let source = OutputSource { work: &work, list: &list, initial, previous: &previous.outputs };
    source.capture(&mut snapshot, writer_state(ctx))?;
    snapshot.manifest.outputs.rank = ctx.spec().rank;
    snapshot.finish().map(|()| snapshot)
}

fn gang_position(ctx: &CheckpointContext) -> GangPosition {
    let spec = ctx.spec();
    match (spec.nnodes, spec.rank) {
        (0 | 1, _) => GangPosition::Alone,
        (_, 0) => GangPosition::First,
        _ if spec.checkpoints.as_ref().is_some_and(|it| it.omits_state) => {
            GangPosition::OutputsOnly
        }
        _ => GangPosition::Secondary,
    }
}

fn writer_state(ctx: &CheckpointContext) -> WriterState {
    match ctx.worker.exit_status(&ctx.paths) {
        Ok(Some(status)) if status.reason == ExitReason::Exit && !status.oom() => match status.code
        {
            Some(0) => WriterState::Finished,
            // A stage that saves on request may exit with any status. An uncaught exception gives
            // 1, and a shell reports a killed child with 128 or more.
            Some(2..128) if requested_save_reason(&ctx.worker_dir).is_some() => {
                WriterState::Finished
            }
            _ => WriterState::Interrupted,
        },
        Ok(Some(_)) => WriterState::Interrupted,
        _ if ctx.is_finished() || ctx.worker.is_shim_lost() || is_terminating(&ctx.worker_dir) => {
            WriterState::Interrupted
        }
        _ => WriterState::Running,
    }
}
