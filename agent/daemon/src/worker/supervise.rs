//! Watching a worker's processes until none is left.

use std::sync::Arc;
use std::time::{Duration, Instant};

use runyard_agent_core::CoreInput;
use runyard_runtime::{LeftoverProcess, WorkerDir, WorkerDirState};
use tokio::task::JoinHandle;

use super::{WorkerContext, WorkerHandle, container, device_release};
use crate::fault::{WorkerFailure, blocking, chain};

/// A look at the folder whatever was heard: notices are hints, and may be dropped by the kernel.
const FALLBACK_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// What is still there so long after the end can't be killed.
const WEDGED_AFTER: Duration = Duration::from_secs(60);
/// One round of killing what a lost shim left.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);
/// The kernel may hold up who looks at a process that is stuck in it.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Waits for a worker's end and says so.
pub(crate) async fn supervise(ctx: &Arc<WorkerContext>, job: &Arc<WorkerHandle>) {
    let mut heard = job.events.state.subscribe();
    let mut finished: Option<Instant> = None;
    let mut look = StuckProcessProbe::default();
    let mut blind = false;
    // One that this agent started was watched before it began: as long as nothing was heard, it runs.
    if !job.is_adopted() && *heard.borrow_and_update() == 0 {
        // Cancel-safe: it observes a counter and a clock.
        let _ = tokio::time::timeout(FALLBACK_POLL_INTERVAL, heard.changed()).await;
    }
    loop {
        heard.mark_unchanged();
        let shim = job.shim(&ctx.paths);
        let state = shim.and_then(|shim| shim.map(|one| Ok((one.state()?, one))).transpose());
        if let (true, Ok(Some((_, worker)))) = (blind, &state) {
            // It may not have been watched from the beginning.
            blind = !ctx.registry.watcher.watch(worker);
        }
        match state {
            Ok(None) => {
                job.set_lost("its folder is gone from the node's state directory".into());
                break;
            }
            Ok(Some((WorkerDirState::Released, _))) => break,
            Ok(Some((WorkerDirState::Lost { rebooted }, worker))) => {
                clear_away(ctx, job, worker, rebooted).await;
                break;
            }
            Ok(Some((WorkerDirState::Finished, worker))) => {
                let since = *finished.get_or_insert_with(Instant::now);
                if since.elapsed() >= WEDGED_AFTER {
                    wedged(ctx, job, look.remains(&worker).await).await;
                }
            }
            // It could not be looked at when it was taken up, and had not begun.
            Ok(Some((WorkerDirState::Prepared, worker))) if job.is_adopted() => {
                match worker.remove() {
                    Ok(()) => {
                        job.set_lost("the agent went down before it began".into());
                        break;
                    }
                    Err(error) => {
                        tracing::warn!(worker = %job.key, error = chain(&error), "stays");
                    }
                }
            }
            Ok(Some((WorkerDirState::Running | WorkerDirState::Prepared, worker))) => {
                // Its shim was killed, and something of it is stuck in the kernel: no result will come.
                if matches!(worker.is_dying(), Ok(true))
                    && finished.get_or_insert_with(Instant::now).elapsed() >= WEDGED_AFTER
                {
                    job.set_lost(why_lost(&worker));
                    wedged(ctx, job, look.remains(&worker).await).await;
                }
            }
            // Whether it lives is not known, so nothing is said of its end.
            Err(error) => {
                blind = true;
                tracing::warn!(worker = %job.key, error = chain(&error), "cannot be looked at");
            }
        }
        // Cancel-safe: it observes a counter and a clock.
        let _ = tokio::time::timeout(FALLBACK_POLL_INTERVAL, heard.changed()).await;
    }
    if !job.spec().image.is_empty() {
        container::clear(ctx, job).await;
    }
    job.set_finished();
    if !job.spec().devices.is_empty() {
        device_release::wait_until_empty(ctx, job).await;
    }
    ctx.outbox.update_later(&job.key, |report| report.wedged.clear());
    ctx.inbox.send_input(CoreInput::Ended { key: job.key.clone() }).await;
}

fn why_lost(worker: &WorkerDir) -> String {
    let unknown = || "its shim was lost (killed, or crashed) while it ran".to_owned();
    worker.killed().unwrap_or_else(unknown)
}

/// The shim is dead and has left no status: what it left running is killed.
async fn clear_away(
    ctx: &Arc<WorkerContext>,
    job: &Arc<WorkerHandle>,
    worker: WorkerDir,
    rebooted: bool,
) {
    job.set_lost(match rebooted {
        true => "the machine went down while it ran".to_owned(),
        false => why_lost(&worker),
    });
    let begun = Instant::now();
    let mut look = StuckProcessProbe::default();
    loop {
        let one = worker.clone();
        let work =
            move || one.clean_up(CLEANUP_TIMEOUT).map_err(|error| WorkerFailure::caused(&error));
        let mut left = std::pin::pin!(blocking(work));
        let left = loop {
            match tokio::time::timeout(WEDGED_AFTER, &mut left).await {
                Ok(left) => break left,
                Err(_) => wedged(ctx, job, look.remains(&worker).await).await,
            }
        };
        match left {
            Ok(left) if left.is_empty() => return,
            Ok(left) if begun.elapsed() >= WEDGED_AFTER => wedged(ctx, job, left).await,
            Ok(_) => {}
            Err(fault) => {
                tracing::warn!(worker = %job.key, reason = fault.reason, "cannot be cleared away");
                tokio::time::sleep(CLEANUP_TIMEOUT).await;
            }
        }
    }
}

/// Looks at what is stuck. One that is held up itself is waited for again by the next, so that there is one thread at most.
#[derive(Debug, Default)]
struct StuckProcessProbe(Option<JoinHandle<Vec<LeftoverProcess>>>);

impl StuckProcessProbe {
    /// What is alive of a worker; nothing if that can't be seen in time.
    async fn remains(&mut self, worker: &WorkerDir) -> Vec<LeftoverProcess> {
        let one = worker.clone();
        self.at(INSPECT_TIMEOUT, move || one.remains().unwrap_or_default()).await
    }

    async fn at(
        &mut self,
        max: Duration,
        look: impl FnOnce() -> Vec<LeftoverProcess> + Send + 'static,
    ) -> Vec<LeftoverProcess> {
        let looking = self.0.get_or_insert_with(|| tokio::task::spawn_blocking(look));
        let Ok(seen) = tokio::time::timeout(max, looking).await else { return Vec::new() };
        self.0 = None;
        seen.unwrap_or_default()
    }
}

/// Tells that something can't be killed: the worker keeps its devices. Its result does not wait.
async fn wedged(ctx: &WorkerContext, job: &WorkerHandle, left: Vec<LeftoverProcess>) {
    let named: Vec<String> =
        left.iter().map(|one| format!("{} (pid {}, {})", one.name, one.pid, one.state)).collect();
    let text = match named.is_empty() {
        true => "its shim does not end".to_owned(),
        false => format!("{} outlived SIGKILL", named.join(", ")),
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
    async fn a_look_that_is_held_up_holds_up_nobody_and_is_the_only_one() {
        let (free, held) = mpsc::channel::<()>();
        let stuck = || LeftoverProcess { pid: 7, name: "train".into(), state: 'D' };
        let mut look = StuckProcessProbe::default();
        let moment = Duration::from_millis(20);
        let blocked = move || {
            let _ = held.recv();
            vec![stuck()]
        };
        assert!(look.at(moment, blocked).await.is_empty());
        let second = || panic!("there is one already");
        assert!(look.at(moment, second).await.is_empty());
        free.send(()).expect("it still waits");
        let seen = look.at(Duration::from_secs(30), || panic!("that one answers")).await;
        assert_eq!(seen.len(), 1, "{seen:?}");
        assert!(look.at(Duration::from_secs(30), Vec::new).await.is_empty());
    }
}
