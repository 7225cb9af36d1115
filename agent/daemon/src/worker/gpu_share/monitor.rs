//! Checks each new sample of a shared device, and stops the workers that exceed their shares.
//!
//! A *share* is the fraction of a device that a worker holds. A *foreign* process belongs to none
//! of the device's workers. A worker is *crowded* if others leave it less memory than its share.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use runyard_devices::{DeviceInfo, DeviceProcess, DeviceSample, SharedDeviceReading};
use runyard_proto::v1;
use runyard_runtime::{ProcessOwner, WorkerDir, process_owner};
use runyard_transport::task::blocking;
use runyard_types::{ByteSize, TimestampMs};
use tokio::sync::watch;

use super::outcome::over_share_message;
use crate::worker::gpu_attribution::{MemoryAttribution, attribute};
use crate::worker::{WorkerContext, WorkerHandle, directory, stop};

/// Maximum grace period of a worker over its share. Its neighbours may run out of memory meanwhile.
const GRACE_MS_MAX: u64 = 2_000;

/// Checks the shared devices whenever `readings` changes, until the agent stops.
pub(crate) async fn watch_gpu_shares(
    ctx: Arc<WorkerContext>,
    mut readings: watch::Receiver<Vec<v1::Device>>,
) {
    let mut monitor = ShareMonitor::default();
    while readings.changed().await.is_ok() {
        if readings.borrow_and_update().iter().all(|device| device.shares.is_empty()) {
            monitor = ShareMonitor::default();
            continue;
        }

        let task_ctx = ctx.clone();
        // Reading the environment of a process that is stuck in the kernel can block.
        let checked = blocking(move || {
            let to_stop = monitor.check(&task_ctx);
            (monitor, to_stop)
        });
        let to_stop;
        // The task fails only by panicking, which is logged.
        (monitor, to_stop) = checked.await.unwrap_or_default();

        for worker in to_stop {
            let task_ctx = ctx.clone();
            let grace_ms = worker.spec().grace_ms.min(GRACE_MS_MAX);
            ctx.tasks.spawn("over-share", async move { stop(&task_ctx, &worker, grace_ms).await });
        }
    }
}

/// The time of the last sample checked on each device, and the foreign process in it.
#[derive(Debug, Default)]
struct ShareMonitor(BTreeMap<String, (TimestampMs, Option<u32>)>);

impl ShareMonitor {
    /// Checks the new samples of shared devices, and returns the workers to stop.
    fn check(&mut self, ctx: &WorkerContext) -> Vec<Arc<WorkerHandle>> {
        let (infos, samples) = (ctx.devices.inventory(), ctx.devices.samples());
        let mut to_stop = Vec::new();
        for info in infos.iter().filter(|info| !info.simulated && !info.shares.is_empty()) {
            let Some(sample) = samples.iter().find(|sample| sample.uuid == info.uuid) else {
                continue;
            };
            let (last_checked, foreign_before) =
                self.0.get(&info.uuid).copied().unwrap_or_default();
            if sample.at == last_checked {
                continue;
            }

            let workers: Vec<_> =
                info.shares.iter().filter_map(|share| ctx.registry.get(&share.worker)).collect();
            let attribution = attribute_sample(ctx, sample, &workers);
            self.0.insert(info.uuid.clone(), (sample.at, attribution.foreign_pid));

            let mut reading = SharedDeviceReading::default();
            for (index, (worker, pids)) in workers.iter().zip(attribution.pids).enumerate() {
                let used = attribution.used_bytes.as_ref().map(|used| used[index]);
                if check_worker(ctx, info, sample, worker, pids, used) {
                    to_stop.push(worker.clone());
                }
                reading.memory_used.extend(used.map(|used| (worker.key.clone(), ByteSize(used))));
                reading.is_memory_unattributed |=
                    worker.with_gpu_share(|share| share.is_usage_unknown());
            }

            // One sample may catch a short-lived process.
            let foreign = if foreign_before.is_some() { attribution.foreign_pid } else { None };
            // The cluster does not count an orphan's share, and would give it to another worker.
            let orphan = workers.iter().find(|worker| ctx.outbox.is_orphan(&worker.key));
            reading.occupant = foreign
                .map(|pid| format!("pid {pid}, which holds no share"))
                .or_else(|| orphan.map(|_| "the share of an orphaned worker".to_owned()));
            ctx.devices.record_shares(&info.uuid, reading);
        }
        to_stop
    }
}

/// Attributes the processes in `sample` to `workers`.
fn attribute_sample(
    ctx: &WorkerContext,
    sample: &DeviceSample,
    workers: &[Arc<WorkerHandle>],
) -> MemoryAttribution {
    let previous_pids: Vec<_> =
        workers.iter().map(|worker| worker.with_gpu_share(|share| share.pids.clone())).collect();
    let Some(processes) = sample.processes.as_deref() else {
        return MemoryAttribution { pids: previous_pids, used_bytes: None, foreign_pid: None };
    };

    // A worker that is still being prepared has no shim directory.
    let shims = workers.iter().enumerate().flat_map(|(index, worker)| {
        shim_dirs(ctx, worker).into_iter().map(move |shim| (index, shim))
    });
    let (positions, shims): (Vec<usize>, Vec<WorkerDir>) = shims.unzip();
    let has_container = workers
        .iter()
        .flat_map(|worker| worker.with_server())
        .any(|part| !part.spec().image.is_empty());
    let policy = ctx.devices.policy();
    let is_occupant = |process: &DeviceProcess| policy.is_occupant(process, sample);
    let mut attribution =
        attribute(processes, &previous_pids, is_occupant, |pid| match process_owner(pid, &shims) {
            ProcessOwner::Worker(index) => ProcessOwner::Worker(positions[index]),
            // Another user's process may be a container's, so its owner is unknown.
            ProcessOwner::OtherUser if has_container => ProcessOwner::Invisible,
            other => other,
        });

    // The driver may hide the processes. That matters once their memory could exceed a share.
    let unlisted = sample.memory_unowned.map_or(0, ByteSize::get);
    let mut shares = workers.iter().filter_map(|worker| worker.spec().gpu_share);
    let is_much_unlisted = shares.any(|share| unlisted > share.memory_bytes)
        || ctx.devices.occupying_processes(&sample.uuid).is_some();
    if processes.iter().all(|process| process.is_graphics) && is_much_unlisted {
        attribution.used_bytes = None;
    }
    attribution
}

fn shim_dirs(ctx: &WorkerContext, worker: &WorkerHandle) -> Vec<WorkerDir> {
    worker.with_server().filter_map(|part| part.open_shim_dir(&ctx.paths).ok()?).collect()
}

/// Records that a worker's processes `pids` used `used` bytes in a sample. Returns whether the
/// worker must now be stopped.
fn check_worker(
    ctx: &WorkerContext,
    info: &DeviceInfo,
    sample: &DeviceSample,
    worker: &WorkerHandle,
    pids: BTreeSet<u32>,
    used: Option<u64>,
) -> bool {
    let Some(share) = worker.spec().gpu_share else { return false };
    let free =
        info.memory.zip(sample.memory_used).map(|(total, taken)| total.saturating_sub(taken).get());
    // The driver keeps some memory for itself, so a full device alone leaves a little less.
    let is_crowded =
        |(used, free): (u64, u64)| used.saturating_add(free) < share.memory_bytes / 10 * 9;
    let (is_over_limit, is_stopping) = worker.with_gpu_share(|state| {
        state.pids = pids;
        state.add_sample(used, share.memory_bytes);
        if used.zip(free).is_some_and(is_crowded) {
            state.crowded_at_ms = Some(sample.at.get());
        }
        (state.is_over_limit(), state.is_stopping)
    });
    if is_stopping || worker.is_finished() {
        return false;
    }

    let folder = worker.folder(&ctx.paths);
    match used {
        Some(used) if is_over_limit => {
            tracing::warn!(worker = %worker.key, used, share = share.memory_bytes, "worker exceeded its GPU memory share");
            if let Err(error) = directory::save_over_share_reason(
                &folder,
                &over_share_message(used, &share, info.index),
            ) {
                tracing::warn!(worker = %worker.key, %error, "failed to record why the worker is stopped");
            }
        }
        // An earlier agent decided to stop the worker, and may have exited before it could.
        _ if worker.is_adopted() && directory::load_over_share_reason(&folder).is_some() => {}
        _ => return false,
    }
    worker.with_gpu_share(|state| state.is_stopping = true);
    true
}

/// Describes the processes of an ended worker that the driver still lists on its device.
/// Returns `None` if there are none. Its neighbours' processes, and memory without an owner, do
/// not count. May block.
pub(in crate::worker) fn describe_own_leftovers(
    ctx: &WorkerContext,
    worker: &WorkerHandle,
    uuid: &str,
) -> Option<String> {
    let processes =
        ctx.devices.samples().into_iter().find(|sample| sample.uuid == uuid)?.processes?;
    let previous_pids = worker.with_gpu_share(|share| share.pids.clone());
    let shims = shim_dirs(ctx, worker);
    let belongs_to_worker = |pid: &u32| {
        previous_pids.contains(pid)
            || matches!(process_owner(*pid, &shims), ProcessOwner::Worker(_))
    };
    let pid = processes.iter().map(|process| process.pid).find(belongs_to_worker)?;
    Some(format!("device {uuid} is still in use (pid {pid})"))
}
