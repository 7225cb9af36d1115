//! The leader's controllers. Each compares the desired with the actual state and proposes commands.
//!
//! A controller keeps nothing that a new leader could not rebuild. A proposal that arrives too late is refused and harmless.
//! The decisions that need no I/O are in [`runyard_leader`].

mod agent_certificates;
mod archive;
mod backup;
pub mod capture;
pub mod capture_writer;
mod captured_files;
pub mod collect;
pub mod context;
mod credentials;
mod deploy;
mod expire_rows;
pub mod gate;
mod leaks;
mod liveness;
mod new_rows;
pub mod placement;
mod quotas;
pub mod reencrypt;
mod replay;
pub mod resolve;
mod slow_steps;
pub mod storage_roots;
pub mod sweep;
mod task_code;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod upgrade;

#[cfg(test)]
runyard_testkit::kill_descendants_on_exit!();

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::FutureExt as _;
use runyard_agents::{connectivity, hangs, input_lookup};
use runyard_leader::requeue::Requeue;
use runyard_transport::task;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::context::ControllerContext;

/// How long a controller sleeps without a notification when it has to retry or recheck. Bounds how
/// late a time-based condition is noticed.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Starts all controllers.
pub fn start(ctx: &ControllerContext, tracker: &TaskTracker, stop: &CancellationToken) {
    let ms = Duration::from_millis;
    let controllers: [(&'static str, Duration, ReconcileFn); 13] = [
        ("resolve", ms(2), |ctx| Box::pin(resolve::pass(ctx))),
        ("place", ms(3), |ctx| Box::pin(placement::pass(ctx))),
        ("gate", ms(20), |ctx| Box::pin(gate::pass(ctx))),
        ("sweep", ms(20), |ctx| Box::pin(sweep::pass(ctx))),
        ("deploy", ms(20), |ctx| Box::pin(deploy::pass(ctx))),
        ("new-rows", ms(250), |ctx| Box::pin(new_rows::pass(ctx))),
        ("liveness", ms(250), |ctx| Box::pin(liveness::pass(ctx))),
        ("lost-logs", ms(250), |ctx| Box::pin(liveness::close_lost_logs(ctx))),
        ("archive", ms(1_000), |ctx| Box::pin(archive::pass(ctx))),
        ("authority", ms(1_000), |ctx| Box::pin(agent_certificates::pass(ctx))),
        ("quotas", ms(1_000), |ctx| Box::pin(quotas::pass(ctx))),
        ("expire-rows", ms(1_000), |ctx| Box::pin(expire_rows::pass(ctx))),
        ("sealing", ms(1_000), |ctx| Box::pin(reencrypt::pass(ctx))),
    ];
    for (name, min_interval, reconcile) in controllers {
        let passes = run(name, min_interval, reconcile, Guarded::Pass, ctx.clone(), stop.clone());
        drop(task::spawn(name, tracker.track_future(passes)));
    }
    let reconcile: ReconcileFn = |ctx| Box::pin(capture::pass(ctx));
    let captures = run("capture", ms(100), reconcile, Guarded::Steps, ctx.clone(), stop.clone());
    drop(task::spawn("capture", tracker.track_future(captures)));

    let lookups = input_lookup::run(ctx.input_lookup_context(), stop.clone());
    drop(task::spawn("surveys", tracker.track_future(lookups)));
    let probes = connectivity::run(ctx.connectivity_context(), stop.clone());
    drop(task::spawn("neighbours", tracker.track_future(probes)));
    let hangs = hangs::run(ctx.connectivity_context(), stop.clone());
    drop(task::spawn("hangs", tracker.track_future(hangs)));
    let replays = replay::run(ctx.clone(), stop.clone());
    drop(task::spawn("replays", tracker.track_future(replays)));
    let looks = gate::live::run(ctx.clone(), stop.clone());
    drop(task::spawn("live-quality", tracker.track_future(looks)));
    let prefetches = wake_after_prefetches(ctx.clone(), stop.clone());
    drop(task::spawn("prefetches", tracker.track_future(prefetches)));
    let collection = collect::run(ctx.clone(), stop.clone());
    drop(task::spawn("collection", tracker.track_future(collection)));
    let backups = backup::run(ctx.clone(), stop.clone());
    drop(task::spawn("backups", tracker.track_future(backups)));
    let credentials = credentials::run(ctx.clone(), stop.clone());
    drop(task::spawn("credentials", tracker.track_future(credentials)));
}

/// Wakes the controllers when the blob store has fetched data in the background that a pass needed.
async fn wake_after_prefetches(ctx: ControllerContext, stop: CancellationToken) {
    let mut prefetches_done = ctx.store.watch_prefetches();
    while let Some(Ok(())) = stop.run_until_cancelled(prefetches_done.changed()).await {
        ctx.soft_state.wake_controllers();
    }
}

/// One pass of a controller. When it returns, all the work that it found has been done or proposed.
type ReconcileFn =
    fn(
        ControllerContext,
    ) -> std::pin::Pin<Box<dyn Future<Output = Result<Requeue, tonic::Status>> + Send>>;

/// What holds a guard against garbage collection.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Guarded {
    Pass,
    /// Each step takes its own, because a pass never ends while its steps keep overlapping.
    Steps,
}

/// Runs a controller's passes. A change after an idle period triggers a pass immediately.
/// Consecutive passes start at least `min_interval` apart, so that a burst of changes costs one pass.
async fn run(
    name: &'static str,
    min_interval: Duration,
    reconcile: ReconcileFn,
    guarded: Guarded,
    ctx: ControllerContext,
    stop: CancellationToken,
) {
    let mut changes = ctx.replicated.watch();
    let mut reports = ctx.soft_state.report_counter.subscribe();
    loop {
        changes.mark_unchanged();
        reports.mark_unchanged();
        let started_at = tokio::time::Instant::now();

        // Protect from garbage collection the blobs that the pass may start to reference, such as a
        // cached result, a gate's record or an archive segment.
        let guard = (guarded == Guarded::Pass).then(|| ctx.store.guard_against_collection());
        let pass = tokio::select! {
            // Cancel-safe: the next leader repeats the pass, and a cancelled pass leaves only what
            // a crashed leader would. It awaits proposals, which commit or fail on their own;
            // blocking threads, which access blobs by digest and finish on their own; and a gate's
            // child process, which is killed.
            () = stop.cancelled() => return,
            pass = AssertUnwindSafe(reconcile(ctx.clone())).catch_unwind() => pass,
        };
        drop(guard);

        // Back off after a panic, which would otherwise recur on the next change.
        let pause = if pass.is_err() { RETRY_INTERVAL } else { min_interval };
        let requeue = match pass {
            Ok(Ok(requeue)) => requeue,
            Ok(Err(error)) => {
                tracing::warn!(reconciler = name, %error, "controller pass failed; will retry");
                Requeue::After(RETRY_INTERVAL)
            }
            // Keep the loop alive: nothing else does its work while this peer is the leader.
            Err(panic) => {
                let panic = task::panic_text(&*panic);
                tracing::error!(reconciler = name, panic, "controller pass panicked; will retry");
                Requeue::After(RETRY_INTERVAL)
            }
        };

        // Unlike `OnChange`, `Idle` lets the next change start a pass without a pause.
        if requeue != Requeue::Idle {
            tokio::select! {
                // Both branches are cancel-safe.
                () = stop.cancelled() => return,
                () = tokio::time::sleep_until(started_at + pause) => {}
            }
        }
        if wait_for_wakeup(&mut changes, &mut reports, &stop, requeue).await.is_none() {
            return;
        }
    }
}

/// Waits until the next pass is due. Returns `None` if the controller should end.
async fn wait_for_wakeup(
    changes: &mut watch::Receiver<u64>,
    reports: &mut watch::Receiver<u64>,
    stop: &CancellationToken,
    requeue: Requeue,
) -> Option<()> {
    let sleep = match requeue {
        Requeue::After(wait) => wait,
        Requeue::OnChange | Requeue::Idle => Duration::from_secs(3600),
    };
    tokio::select! {
        // All branches are cancel-safe.
        () = stop.cancelled() => None,
        changed = changes.changed() => changed.ok(),
        changed = reports.changed() => changed.ok(),
        () = tokio::time::sleep(sleep) => Some(()),
    }
}
