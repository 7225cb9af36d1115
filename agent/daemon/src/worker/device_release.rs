//! Releases the devices of a worker that has ended, once no processes or memory remain on them.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::{Duration, Instant};

use runyard_agent_core::CoreInput;
use runyard_devices::DeviceManager;
use runyard_devices::health::WorkloadImpact;
use runyard_runtime::{ExitReason, kill_marked_processes};
use runyard_transport::task::blocking;

use super::{WorkerContext, WorkerHandle, gpu_share};
use crate::gpus;

/// Leftovers that remain this long after the worker's end are considered stuck.
const WEDGED_AFTER: Duration = Duration::from_secs(15);
/// Maximum time that a worker's result waits for its devices to empty.
const RESULT_DELAY_MAX: Duration = Duration::from_secs(2);
/// Maximum time that a worker's result waits for a self-test of its devices.
const SELF_TEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Interval between checks for leftovers. `WEDGED_POLL_INTERVAL` applies once they are stuck.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const WEDGED_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The driver may report the error that made a process fail shortly after the process exits.
const ERROR_REPORT_DELAY: Duration = Duration::from_millis(300);

/// Waits until the worker's devices are empty or used only by other processes, killing any of the
/// worker's own that remain.
///
/// At this point no process of the worker is visible, but the driver may know of more, or of memory
/// that has no owner.
pub(super) async fn wait_until_devices_free(ctx: &Arc<WorkerContext>, job: &Arc<WorkerHandle>) {
    let uuids = job.spec().devices.clone();
    if uuids.iter().all(|uuid| ctx.devices.is_simulated(uuid)) {
        return;
    }

    let has_gpu_share = job.spec().gpu_share.is_some();
    let started_at = Instant::now();
    refresh(&ctx.devices).await;
    let status = job.read_exit_status(&ctx.paths).ok().flatten();
    if status.as_ref().is_none_or(|status| status.code != Some(0))
        && ctx
            .devices
            .workload_impact(&job.key)
            .is_none_or(|(impact, _)| impact == WorkloadImpact::Unaffected)
    {
        let has_failed = status.is_some_and(|status| status.reason == ExitReason::Exit);
        // The driver reports no error for a stage that failed because CUDA does not start.
        let (devices, probed) = (ctx.devices.clone(), uuids.clone());
        let probe = blocking(move || {
            if has_failed {
                devices.probe_cuda(&probed);
            }
        });
        // The probe fails only by panicking, which is logged.
        let _ = tokio::join!(probe, tokio::time::sleep(ERROR_REPORT_DELAY));
        refresh(&ctx.devices).await;
    }

    loop {
        let is_wedged = started_at.elapsed() >= WEDGED_AFTER;
        let leftovers = uuids.iter().filter_map(|uuid| {
            // The worker's own processes count however small they are.
            let own = gpu_share::describe_own_leftovers(ctx, job, uuid);
            if has_gpu_share {
                own
            } else {
                describe_leftovers(&ctx.devices, uuid, is_wedged).or(own)
            }
        });
        let leftovers: Vec<String> = leftovers.collect();
        if leftovers.is_empty() {
            break;
        }

        if started_at.elapsed() >= RESULT_DELAY_MAX {
            // Lets the result be published while the worker still holds its devices.
            ctx.inbox.send_input(CoreInput::Wedged { key: job.key.clone() }).await;
        }
        if is_wedged {
            let text = leftovers.join("; ");
            if ctx.outbox.get(&job.key).is_none_or(|report| report.wedged != text) {
                ctx.outbox.update_now(&job.key, |report| report.wedged = text);
            }
        }

        let worker = job.clone();
        // Kill the processes whose environment names this worker. A failure is retried in the next
        // iteration.
        let _ = blocking(move || {
            for part in worker.with_server() {
                kill_marked_processes(&part.unique_name);
            }
        })
        .await;
        tokio::time::sleep(if is_wedged { WEDGED_POLL_INTERVAL } else { POLL_INTERVAL }).await;
        refresh(&ctx.devices).await;
    }

    // Run the self-test now, so that its outcome is reported with the result. A job that ran this
    // long can afford the wait.
    let Some(self_test_interval) = ctx.config.gpu_check_interval else { return };
    // A self-test needs an idle device.
    if has_gpu_share && uuids.iter().any(|uuid| ctx.devices.has_other_holder(uuid, &job.key)) {
        return;
    }

    let started_ms = ctx.outbox.get(&job.key).map_or(0, |report| report.started_ms);
    let spec = job.spec();
    let mut self_test = std::pin::pin!(gpus::self_test_released_devices(
        &ctx.devices,
        &spec.devices,
        started_ms,
        self_test_interval
    ));
    if tokio::time::timeout(SELF_TEST_TIMEOUT, &mut self_test).await.is_err() {
        // Nothing is stuck, but this input publishes the result while the self-test goes on.
        ctx.inbox.send_input(CoreInput::Wedged { key: job.key.clone() }).await;
        self_test.await;
    }
}

/// Describes what remains on a device and may belong to the worker. Processes of others do not
/// count; the device is withheld as busy instead.
///
/// An invisible process may be one of the worker's that is exiting. If it persists (`is_wedged`),
/// it belongs to another user whose processes are hidden from the agent.
fn describe_leftovers(devices: &DeviceManager, uuid: &str, is_wedged: bool) -> Option<String> {
    let (processes, description) = devices.occupying_processes(uuid)?;
    let is_foreign = |pid: u32| match std::fs::read(format!("/proc/{pid}/environ")) {
        // An exiting process has an empty environment.
        Ok(environ) => !environ.is_empty() && !is_worker_environ(&environ),
        Err(error) if error.kind() == ErrorKind::NotFound => is_wedged,
        Err(error) => error.kind() == ErrorKind::PermissionDenied,
    };
    let is_free = !processes.is_empty() && processes.iter().all(|process| is_foreign(process.pid));
    (!is_free).then(|| format!("device {uuid} is still in use ({description})"))
}

/// Returns whether an environment belongs to a worker's process.
fn is_worker_environ(environ: &[u8]) -> bool {
    let mark = format!("{}=", runyard_runtime::WORKER_MARKER);
    environ.split(|byte| *byte == 0).any(|pair| pair.starts_with(mark.as_bytes()))
}

async fn refresh(devices: &Arc<DeviceManager>) {
    let devices = devices.clone();
    // The task fails only by panicking, which is logged.
    let _ = blocking(move || devices.poll_now()).await;
}
