//! Reports whether a worker makes progress. The leader decides whether its attempt hangs.
//!
//! Every sign of progress is read on the node, so a slow store or coordinator cannot hide it.

use std::collections::{BTreeSet, BinaryHeap};
use std::fs::Metadata;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use runyard_proto::agent::{Progress, WorkerSpec};
use runyard_transport::task::blocking;

use super::{WorkerContext, WorkerHandle, metric_merge};
use crate::state_dir::AgentPaths;

/// A worker is polled ten times per `hang-after`, within these bounds.
const POLL_MS_MIN: u64 = 500;
const POLL_MS_MAX: u64 = 10_000;
/// Maximum number of entries that one poll examines in the checkpoint directory, and in all outputs.
const ENTRIES_MAX: usize = 10_000;

/// Keeps `progress` in the worker's report up to date until the worker ends.
pub(crate) async fn watch_progress(ctx: &WorkerContext, worker: &Arc<WorkerHandle>) {
    let hang_after_ms = worker.spec().hang_after_ms;
    let poll_ms = (hang_after_ms / 10).clamp(POLL_MS_MIN, POLL_MS_MAX);
    let mut timer =
        StallTimer { polls_max: hang_after_ms.div_ceil(poll_ms), ..StallTimer::default() };
    let mut connected = ctx.client.connected.subscribe();
    let interval = Duration::from_millis(poll_ms);
    let mut read = Box::pin(fingerprint(&ctx.paths, worker));

    while tokio::time::timeout(interval, worker.wait_until_finished()).await.is_err() {
        // The disk that blocks a rank may block this read too, which then shows no progress.
        let result = tokio::time::timeout(interval, &mut read).await;
        if result.is_ok() {
            read.set(fingerprint(&ctx.paths, worker));
        }
        let fingerprint = result.ok().flatten().or(timer.fingerprint).unwrap_or_default();

        let has_reconnected = connected.has_changed().unwrap_or(false);
        // A stage that uses MLflow waits for the coordinator, and its whole gang with it.
        let may_wait_for_cluster =
            !*connected.borrow_and_update() || has_reconnected || worker.has_open_mlflow_request();
        let previous = timer.progress;
        let progress = timer.poll(fingerprint, may_wait_for_cluster);
        if progress != previous {
            ctx.outbox.update_now(&worker.key, |report| report.set_progress(progress));
        }
    }
}

/// Counts polls instead of time, so that a paused agent or host does not cause a stall.
#[derive(Debug, Default)]
struct StallTimer {
    polls_max: u64,
    quiet_polls: u64,
    fingerprint: Option<u64>,
    progress: Progress,
}

impl StallTimer {
    fn poll(&mut self, fingerprint: u64, may_wait_for_cluster: bool) -> Progress {
        (self.quiet_polls, self.progress) = match self.fingerprint.replace(fingerprint) {
            Some(previous) if previous != fingerprint => (0, Progress::Advancing),
            None => (0, Progress::Unspecified),
            Some(_) if may_wait_for_cluster => (0, Progress::Unspecified),
            Some(_) if self.quiet_polls + 1 >= self.polls_max => {
                (self.quiet_polls, Progress::Stalled)
            }
            Some(_) => (self.quiet_polls + 1, self.progress),
        };
        self.progress
    }
}

/// Returns a value that changes whenever the worker makes progress.
async fn fingerprint(paths: &AgentPaths, worker: &Arc<WorkerHandle>) -> Option<u64> {
    // The task that normally merges metrics may be waiting for the store.
    let gpu_lines = Vec::new();
    let _ = metric_merge::merge_new_metrics(paths, worker, gpu_lines).await;

    let (paths, worker) = (paths.clone(), worker.clone());
    let read = blocking(move || {
        let mut hasher = DefaultHasher::new();
        let workspace = worker.workspace(&paths);

        // The shim also counts output that a full disk has kept out of the spool.
        let shim = worker.open_shim_dir(&paths).ok().flatten();
        shim.and_then(|shim| shim.ping().ok()).map(|ping| ping.log_offset).hash(&mut hasher);
        worker.merged_metrics.event_bytes_read().hash(&mut hasher);
        worker.mlflow_writes.load(Ordering::Relaxed).hash(&mut hasher);

        for file in [workspace.metrics_file(), workspace.heartbeat_file()] {
            file.symlink_metadata().iter().for_each(|meta| hash_file(meta, &mut hasher));
        }
        let (spec, work_dir) = (worker.spec(), workspace.work_dir());
        let declared = spec.checkpoints.as_ref().map(|rule| work_dir.join(&rule.path));
        hash_tree(declared.unwrap_or_else(|| workspace.checkpoint_dir()), ENTRIES_MAX, &mut hasher);
        hash_outputs(&spec, &work_dir, &mut hasher);
        hasher.finish()
    });
    read.await.ok()
}

fn hash_file(meta: &Metadata, hasher: &mut DefaultHasher) {
    (meta.len(), meta.modified().ok()).hash(hasher);
}

/// Gives each output an equal part of the limit, so that a large one cannot hide the others.
fn hash_outputs(spec: &WorkerSpec, work_dir: &Path, hasher: &mut DefaultHasher) {
    // `outputs` lacks those that this worker writes but does not upload. `fresh_paths` has them,
    // together with the checkpoint directory.
    let uploaded = spec.outputs.iter().map(|output| &output.path);
    let mut paths: BTreeSet<_> = uploaded.chain(&spec.fresh_paths).collect();
    if let Some(rule) = &spec.checkpoints {
        paths.remove(&rule.path);
    }

    for path in &paths {
        hash_tree(work_dir.join(path), ENTRIES_MAX / paths.len(), hasher);
    }
}

/// Hashes a file, or up to `budget` entries below a directory. Visits the newest directories first,
/// because the limit may leave out the others.
fn hash_tree(root: PathBuf, mut budget: usize, hasher: &mut DefaultHasher) {
    let Ok(meta) = root.symlink_metadata() else { return };
    hash_file(&meta, hasher);
    if !meta.is_dir() {
        return;
    }

    let mut pending = BinaryHeap::from([(None, root)]);
    while budget > 0
        && let Some((_, directory)) = pending.pop()
    {
        for entry in std::fs::read_dir(directory).into_iter().flatten().flatten().take(budget) {
            budget -= 1;
            let Ok(meta) = entry.metadata() else { continue };
            hash_file(&meta, hasher);
            if meta.is_dir() {
                pending.push((meta.modified().ok(), entry.path()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use Progress::{Advancing, Stalled, Unspecified};

    use runyard_proto::agent::OutputSpec;

    use super::*;

    #[test]
    fn only_writes_to_declared_outputs_change_their_hash() {
        let work = tempfile::tempdir().expect("a directory");
        fs_err::create_dir_all(work.path().join("shards/deep")).expect("created");
        let spec = WorkerSpec {
            outputs: vec![OutputSpec { path: "model.pt".into(), ..OutputSpec::default() }],
            fresh_paths: vec!["shards".into()],
            ..WorkerSpec::default()
        };
        let hash = || {
            let mut hasher = DefaultHasher::new();
            hash_outputs(&spec, work.path(), &mut hasher);
            hasher.finish()
        };

        for (path, counts) in [("model.pt", true), ("shards/deep/1", true), ("scratch", false)] {
            for content in ["new", "longer"] {
                let before = hash();
                fs_err::write(work.path().join(path), content).expect("written");
                assert_eq!(hash() != before, counts, "{path}");
            }
        }
    }

    #[test]
    fn stall_needs_a_full_quiet_period_with_a_reachable_cluster() {
        let mut timer = StallTimer { polls_max: 2, ..StallTimer::default() };
        let seen = [1, 1, 1, 2, 2, 2].map(|fingerprint| timer.poll(fingerprint, false));
        assert_eq!(seen, [Unspecified, Unspecified, Stalled, Advancing, Advancing, Stalled]);
        let seen = [true, true, true, false, false].map(|is_cut_off| timer.poll(2, is_cut_off));
        assert_eq!(seen, [Unspecified, Unspecified, Unspecified, Unspecified, Stalled]);
    }
}
