//! The devices of a worker that has ended: they are given back when nothing is left on them.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::{Duration, Instant};

use runyard_agent_core::CoreInput;
use runyard_devices::DeviceManager;
use runyard_devices::health::WorkloadImpact;
use runyard_runtime::kill_marked;

use super::{WorkerContext, WorkerHandle};
use crate::fault::{WorkerFailure, blocking};
use crate::gpus;

/// What is left so long after the end does not go by itself.
const WEDGED_AFTER: Duration = Duration::from_secs(15);
/// The result of a worker does not wait longer than this for its devices.
const RESULT_DELAY_MAX: Duration = Duration::from_secs(2);
/// Nor longer than this for a check of them.
const CHECK_TIMEOUT: Duration = Duration::from_secs(15);
/// Between two looks at what is left, and at what does not go by itself.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const WEDGED_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// An error that made a program fail may be told of a moment after its end.
const ERROR_REPORT_DELAY: Duration = Duration::from_millis(300);

/// Waits until the worker's devices are empty, or somebody else's, and kills what of its own is still there.
///
/// No process of it is left that could be seen; the driver may know of more, and of memory that is nobody's.
pub(super) async fn wait_until_empty(ctx: &Arc<WorkerContext>, job: &Arc<WorkerHandle>) {
    let uuids = job.spec().devices.clone();
    if uuids.iter().all(|uuid| ctx.devices.is_simulated(uuid)) {
        return;
    }
    let begun = Instant::now();
    refresh(&ctx.devices).await;
    if job.status(&ctx.paths).ok().flatten().is_none_or(|status| status.code != Some(0))
        && ctx.devices.work(&job.key).is_none_or(|(work, _)| work == WorkloadImpact::Untouched)
    {
        tokio::time::sleep(ERROR_REPORT_DELAY).await;
        refresh(&ctx.devices).await;
    }
    loop {
        let is_wedged = begun.elapsed() >= WEDGED_AFTER;
        let left = uuids.iter().filter_map(|uuid| left_on(&ctx.devices, uuid, is_wedged));
        let left: Vec<String> = left.collect();
        if left.is_empty() {
            break;
        }
        if begun.elapsed() >= RESULT_DELAY_MAX {
            ctx.inbox.send_input(CoreInput::Wedged { key: job.key.clone() }).await;
        }
        if is_wedged {
            let text = left.join("; ");
            if ctx.outbox.get(&job.key).is_none_or(|report| report.wedged != text) {
                ctx.outbox.update_now(&job.key, |report| report.wedged = text);
            }
        }
        let uid = job.uid.clone();
        let killed = blocking(move || {
            kill_marked(&uid);
            Ok(())
        });
        // It is tried again with the next round.
        let _ = killed.await;
        tokio::time::sleep(if is_wedged { WEDGED_POLL_INTERVAL } else { POLL_INTERVAL }).await;
        refresh(&ctx.devices).await;
    }
    // What that shows is told with its result, which took long to come.
    let Some(every) = ctx.config.gpu_checks else { return };
    let began_ms = ctx.outbox.get(&job.key).map_or(0, |report| report.started_ms);
    let spec = job.spec();
    let mut checked =
        std::pin::pin!(gpus::check_after_work(&ctx.devices, &spec.devices, began_ms, every));
    if tokio::time::timeout(CHECK_TIMEOUT, &mut checked).await.is_err() {
        ctx.inbox.send_input(CoreInput::Wedged { key: job.key.clone() }).await;
        checked.await;
    }
}

/// What is on a device that may be the worker's, in words. What others do there is theirs: it is withheld as busy.
///
/// A process that can't be seen may be one of its own that is about to end. When it still is there after a while,
/// it is somebody's whose processes are hidden from us.
fn left_on(devices: &DeviceManager, uuid: &str, is_wedged: bool) -> Option<String> {
    let (processes, words) = devices.left_on(uuid)?;
    let is_elses = |pid: u32| match std::fs::read(format!("/proc/{pid}/environ")) {
        // One that is about to end has none any more.
        Ok(environ) => !environ.is_empty() && !is_ours(&environ),
        Err(error) if error.kind() == ErrorKind::NotFound => is_wedged,
        Err(error) => error.kind() == ErrorKind::PermissionDenied,
    };
    let is_free = !processes.is_empty() && processes.iter().all(|process| is_elses(process.pid));
    (!is_free).then(|| format!("its device {uuid} is not empty ({words})"))
}

/// Whether an environment is that of a worker's process.
fn is_ours(environ: &[u8]) -> bool {
    let mark = format!("{}=", runyard_runtime::MARK);
    environ.split(|byte| *byte == 0).any(|pair| pair.starts_with(mark.as_bytes()))
}

async fn refresh(devices: &Arc<DeviceManager>) {
    let devices = devices.clone();
    let looked = blocking(move || {
        devices.look();
        Ok::<(), WorkerFailure>(())
    });
    // It can't fail but by a panic, which is logged.
    let _ = looked.await;
}
