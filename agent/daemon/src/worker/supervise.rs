//! Supervises a worker until none of its processes remains.
//!
//! An *adopted* worker was started by an earlier agent process. `job.events.state` counts the
//! notifications that the worker's state may have changed.

use std::sync::Arc;
use std::time::{Duration, Instant};

use runyard_agent_core::CoreInput;
use runyard_runtime::{LeftoverProcess, WorkerDir, WorkerDirState};
use runyard_support::error_chain;
use runyard_transport::task::{BlockingTask, blocking};

use super::stop::stop;
use super::{
    WorkerContext, WorkerHandle, container, device_handover, hub_cache, private_server, reads,
};
use crate::fault::WorkerFailure;

/// Interval between polls without a notification. Notifications are only hints, and the kernel may
/// drop them.
const FALLBACK_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// A process that remains this long after the worker's end is considered unkillable.
const WEDGED_AFTER: Duration = Duration::from_secs(60);
/// Timeout for one round of killing the processes that a lost shim left.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for inspecting leftover processes. Inspecting a process that is stuck in the kernel can
/// block.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Waits for a worker to end and notifies the reconciler.
pub(crate) async fn supervise(ctx: &Arc<WorkerContext>, job: &Arc<WorkerHandle>) {
    match &job.server {
        None => wait_for_exit(ctx, job).await,
        Some(server) => Box::pin(wait_with_server(ctx, job, server)).await,
    }
    job.set_finished();
    device_handover::leave_devices(ctx, job).await;
    // Without outputs, the result may then be published on the fast path. Devices wait for no scan.
    let spec = job.spec();
    if spec.outputs.is_empty() && spec.results.is_empty() && spec.devices.is_empty() {
        reads::after_exit(ctx, job).await;
    }

    ctx.outbox.update_later(&job.key, |report| report.wedged.clear());
    ctx.inbox.send_input(CoreInput::Ended { key: job.key.clone() }).await;
    device_handover::report_exit(ctx, job).await;
}

/// Waits for a stage's command and its server, which is stopped however the command ends.
async fn wait_with_server(
    ctx: &Arc<WorkerContext>,
    job: &Arc<WorkerHandle>,
    server: &Arc<WorkerHandle>,
) {
    let command_exit = async {
        wait_for_exit(ctx, job).await;
        private_server::check_still_ready(&ctx.paths, job, server).await;
        stop(ctx, server, server.spec().grace_ms).await;
    };
    tokio::join!(command_exit, wait_for_exit(ctx, server));
}

/// Waits until the processes and the container of one shim are gone.
async fn wait_for_exit(ctx: &Arc<WorkerContext>, job: &Arc<WorkerHandle>) {
    let mut state_changes = job.events.state.subscribe();
    let mut finished_at: Option<Instant> = None;
    let mut probe = StuckProcessProbe::default();
    let mut needs_watch = false;
    // A worker started by this agent has been watched from the start, so no event means that it is
    // still running.
    if !job.is_adopted() && *state_changes.borrow_and_update() == 0 {
        // Cancel-safe: it only observes a counter and a timer.
        let _ = tokio::time::timeout(FALLBACK_POLL_INTERVAL, state_changes.changed()).await;
    }

    loop {
        state_changes.mark_unchanged();
        let shim = job.open_shim_dir(&ctx.paths);
        let state = shim.and_then(|shim| shim.map(|dir| Ok((dir.state()?, dir))).transpose());
        if needs_watch && let Ok(Some((_, shim_dir))) = &state {
            // An earlier error may have prevented the watch from being added.
            needs_watch = !ctx.registry.watcher.watch(shim_dir);
        }

        match state {
            Ok(None) => {
                job.set_shim_lost(
                    "the worker directory is missing from the node's state directory".into(),
                );
                break;
            }
            Ok(Some((WorkerDirState::Released, _))) => break,
            Ok(Some((WorkerDirState::Lost { rebooted }, shim_dir))) => {
                kill_orphaned_processes(ctx, job, shim_dir, rebooted).await;
                break;
            }
            Ok(Some((WorkerDirState::Finished, shim_dir))) => {
                let since = *finished_at.get_or_insert_with(Instant::now);
                if since.elapsed() >= WEDGED_AFTER {
                    report_wedged(ctx, job, probe.remaining_processes(&shim_dir).await).await;
                }
            }
            // The worker's state was unreadable at adoption, and it turns out never to have
            // started. Or it is a private server whose launch failed.
            Ok(Some((WorkerDirState::Prepared, shim_dir)))
                if job.is_adopted() || job.is_finished() =>
            {
                match shim_dir.remove() {
                    Ok(()) => {
                        job.set_shim_lost("the agent went down before the worker started".into());
                        break;
                    }
                    Err(error) => {
                        tracing::warn!(worker = %job.key, error = error_chain(&error), "failed to remove directory of unstarted worker");
                    }
                }
            }
            Ok(Some((WorkerDirState::Running | WorkerDirState::Prepared, shim_dir))) => {
                // The task would otherwise fail only after all its work.
                if hub_cache::failure(ctx, job).is_some() {
                    Box::pin(stop(ctx, job, 0)).await;
                }
                // The shim was killed but part of it is stuck in the kernel, so no status will be
                // written.
                if matches!(shim_dir.is_dying(), Ok(true))
                    && finished_at.get_or_insert_with(Instant::now).elapsed() >= WEDGED_AFTER
                {
                    job.set_shim_lost(worker_lost_reason(&shim_dir));
                    report_wedged(ctx, job, probe.remaining_processes(&shim_dir).await).await;
                }
            }
            // The worker may still be alive, so do not report its end.
            Err(error) => {
                needs_watch = true;
                tracing::warn!(worker = %job.key, error = error_chain(&error), "failed to read worker state");
            }
        }
        // Cancel-safe: it only observes a counter and a timer.
        let _ = tokio::time::timeout(FALLBACK_POLL_INTERVAL, state_changes.changed()).await;
    }

    if !job.spec().image.is_empty() {
        container::remove_with_retries(ctx, job).await;
    }
}

fn worker_lost_reason(shim_dir: &WorkerDir) -> String {
    let unknown = || "the shim was killed or crashed while the worker was running".to_owned();
    shim_dir.kill_reason().unwrap_or_else(unknown)
}

/// Kills the processes left by a shim that died without writing a status.
async fn kill_orphaned_processes(
    ctx: &Arc<WorkerContext>,
    job: &Arc<WorkerHandle>,
    shim_dir: WorkerDir,
    rebooted: bool,
) {
    job.set_shim_lost(if rebooted {
        "the host went down while the worker was running".to_owned()
    } else {
        worker_lost_reason(&shim_dir)
    });

    let started_at = Instant::now();
    let mut probe = StuckProcessProbe::default();
    loop {
        let dir = shim_dir.clone();
        let work = move || {
            dir.kill_leftovers(CLEANUP_TIMEOUT)
                .map_err(|error| WorkerFailure::system_error_from(&error))
        };
        let mut cleanup = blocking(work);
        let leftovers = loop {
            match tokio::time::timeout(WEDGED_AFTER, &mut cleanup).await {
                Ok(joined) => break WorkerFailure::flatten(joined),
                Err(_) => report_wedged(ctx, job, probe.remaining_processes(&shim_dir).await).await,
            }
        };

        match leftovers {
            Ok(leftovers) if leftovers.is_empty() => return,
            Ok(leftovers) if started_at.elapsed() >= WEDGED_AFTER => {
                report_wedged(ctx, job, leftovers).await
            }
            Ok(_) => {}
            Err(fault) => {
                tracing::warn!(worker = %job.key, reason = fault.reason, "failed to kill leftover processes");
                tokio::time::sleep(CLEANUP_TIMEOUT).await;
            }
        }
    }
}

/// Inspects stuck processes. If an inspection blocks, the next call waits for it instead of
/// starting another, so at most one thread is used.
#[derive(Debug, Default)]
struct StuckProcessProbe(Option<BlockingTask<Vec<LeftoverProcess>>>);

impl StuckProcessProbe {
    /// Returns the worker's remaining processes, or an empty list on timeout.
    async fn remaining_processes(&mut self, shim_dir: &WorkerDir) -> Vec<LeftoverProcess> {
        let dir = shim_dir.clone();
        self.run(INSPECT_TIMEOUT, move || dir.live_processes().unwrap_or_default()).await
    }

    async fn run(
        &mut self,
        timeout: Duration,
        inspect: impl FnOnce() -> Vec<LeftoverProcess> + Send + 'static,
    ) -> Vec<LeftoverProcess> {
        let inspection = self.0.get_or_insert_with(|| blocking(inspect));
        let Ok(result) = tokio::time::timeout(timeout, inspection).await else { return Vec::new() };
        self.0 = None;
        result.unwrap_or_default()
    }
}

/// Reports that some process cannot be killed. The worker keeps its devices, but its result is
/// collected without waiting.
async fn report_wedged(ctx: &WorkerContext, job: &WorkerHandle, leftovers: Vec<LeftoverProcess>) {
    let descriptions: Vec<String> = leftovers
        .iter()
        .map(|process| format!("{} (pid {}, {})", process.name, process.pid, process.state))
        .collect();
    let text = if descriptions.is_empty() {
        "the shim has not exited".to_owned()
    } else {
        format!("{} survived SIGKILL", descriptions.join(", "))
    };

    if ctx.outbox.get(&job.key).is_none_or(|report| report.wedged != text) {
        ctx.outbox.update_now(&job.key, |report| report.wedged = text);
    }
    ctx.inbox.send_input(CoreInput::Wedged { key: job.key.clone() }).await;
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn blocked_stuck_process_probe_times_out_and_is_not_duplicated() {
        let (free, held) = mpsc::channel::<()>();
        let stuck = || LeftoverProcess { pid: 7, name: "train".into(), state: 'D' };
        let mut look = StuckProcessProbe::default();
        let moment = Duration::from_millis(20);
        let blocked = move || {
            let _ = held.recv();
            vec![stuck()]
        };
        assert!(look.run(moment, blocked).await.is_empty());
        let second = || panic!("there is one already");
        assert!(look.run(moment, second).await.is_empty());
        free.send(()).expect("it still waits");
        let seen = look.run(Duration::from_secs(30), || panic!("that one answers")).await;
        assert_eq!(seen.len(), 1, "{seen:?}");
        assert!(look.run(Duration::from_secs(30), Vec::new).await.is_empty());
    }
}
