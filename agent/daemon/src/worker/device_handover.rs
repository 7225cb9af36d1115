//! Gives up the devices of a worker that has exited, so that the next task can run during its upload.
//!
//! From then on, the processes, usage and faults on those devices are another worker's. A record in the
//! worker's directory preserves this across a restart of the agent.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use runyard_transport::task::blocking;
use runyard_types::WorkerKey;

use super::directory_pool::write_file_hidden_from_stages;
use super::{WorkerContext, WorkerHandle, device_release, device_usage, node_faults};
use crate::host::DiskUsage;
use crate::worker_layout::DEVICE_RECORD_FILE;

/// A result that is ready within this time frees the devices by itself, which saves a commit.
const RESULT_WAIT: Duration = Duration::from_millis(100);
/// Interval between checks of a short disk, on which other workers may free space.
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Waits until the devices of a worker without processes are empty, and gives them up. If that cannot
/// be recorded, the worker keeps them until its release.
pub(super) async fn leave_devices(ctx: &Arc<WorkerContext>, worker: &Arc<WorkerHandle>) {
    if worker.spec().devices.is_empty() || worker.device_record.get().is_some() {
        return;
    }
    device_release::wait_until_devices_free(ctx, worker).await;

    let record = device_usage::device_record(&ctx.devices, worker);
    let path = worker.folder(&ctx.paths).join(DEVICE_RECORD_FILE);
    // No fsync: a power failure also ends the next holder.
    let save = || write_file_hidden_from_stages(&path, &serde_json::to_vec(&record)?);
    if let Err(error) = save() {
        tracing::warn!(worker = %worker.key, %error, "failed to record exit; the worker keeps its GPUs during its upload");
        return;
    }

    worker.device_record.get_or_init(|| record);
    release_devices(ctx, &worker.key);
}

/// Loads the record of an adopted worker, if it had left its devices.
pub(super) fn restore_record(worker: &WorkerHandle, folder: &Path) {
    let saved = std::fs::read(folder.join(DEVICE_RECORD_FILE)).ok();
    if let Some(record) = saved.and_then(|bytes| serde_json::from_slice(&bytes).ok()) {
        worker.device_record.get_or_init(|| record);
    }
}

/// Releases the devices that the worker actually holds. A worker that ended before the agent
/// restarted holds none, although its spec lists some.
pub(crate) fn release_devices(ctx: &WorkerContext, key: &WorkerKey) {
    for uuid in ctx.registry.release_devices(key) {
        ctx.devices.release(&uuid, key);
    }
}

/// Reports to the leader that the worker has left its devices, unless its result comes first.
pub(super) async fn report_exit(ctx: &Arc<WorkerContext>, worker: &Arc<WorkerHandle>) {
    if worker.device_record.get().is_none() {
        return;
    }

    let mut delay = RESULT_WAIT;
    loop {
        let (task_ctx, handle) = (ctx.clone(), worker.clone());
        let check_disk = async move {
            tokio::time::sleep(delay).await;
            blocking(move || is_disk_short(&task_ctx, &handle)).await.unwrap_or(true)
        };
        // Cancel-safe: both only read. Biased, because a worker with a result may be removed already.
        let is_short = tokio::select! {
            biased;
            () = worker.wait_for_result() => return,
            is_short = check_disk => is_short,
        };

        ctx.outbox.update_now(&worker.key, |report| {
            report.has_exited = true;
            report.is_disk_short = is_short;
        });
        if !is_short {
            return;
        }
        delay = DISK_CHECK_INTERVAL;
    }
}

/// Returns whether a task that writes as much as this worker would fill the disk. Blocks.
fn is_disk_short(ctx: &WorkerContext, worker: &WorkerHandle) -> bool {
    let Some(spare) = DiskUsage::measure(&ctx.paths.root).map(|disk| disk.spare_bytes()) else {
        return false;
    };
    // Usually the whole disk has lost less than it has left, which saves a walk over the workspace.
    if worker.disk_at_start.get().is_some_and(|before| before.spare_bytes() / 2 < spare) {
        return false;
    }

    let status = worker.read_exit_status(&ctx.paths).ok().flatten();
    let (bytes, _) = node_faults::written_since(ctx, worker, status.map_or(0, |it| it.started_ms));
    // Disk pressure evicts the cache.
    bytes > spare.saturating_add(ctx.stores.files.idle_bytes())
}
