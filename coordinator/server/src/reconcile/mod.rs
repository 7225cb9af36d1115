//! The leader's reconcilers: each compares what is wanted with what is, and proposes. They keep nothing
//! that a new leader could not find again; a proposal that came too late is refused and harmless.

mod archive;
mod chain;
mod demands;
mod deploy;
mod drain;
mod expressions;
mod gangs;
mod gate;
pub(crate) mod gate_child;
mod images;
mod liveness;
mod maintenance;
mod mounts;
mod place;
mod preempt;
mod quotas;
mod resolve;
mod setbacks;
mod stored;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
mod upgrade;

pub use archive::{Kept, Leaving, leaving};
pub(crate) use demands::{lasts_ms, queue_with};
pub(crate) use deploy::no_room_for_both;
pub use deploy::{ReadText, deploy};
pub(crate) use drain::{awaited, evict_all};
pub use gate::promotion;
pub(crate) use liveness::replaceable_at;
pub use liveness::{forget, monitor, untold};
pub use place::place;
pub(crate) use place::{cluster, devices, emptied};
pub(crate) use resolve::foresee;
pub use resolve::{Outlook, outlook, variables};
pub(crate) use upgrade::fetches_program;

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::FutureExt as _;
use runyard_transport::task;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::core::Core;

/// How long a reconciler sleeps without a notice; it bounds how late a wait by the clock is noticed.
const IDLE: Duration = Duration::from_secs(1);

/// Starts all reconcilers.
pub(crate) fn start(core: &Core, tracker: &TaskTracker, stop: &CancellationToken) {
    let ms = Duration::from_millis;
    let loops: [(&'static str, Duration, Step); 9] = [
        ("resolve", ms(2), |core| Box::pin(resolve::pass(core))),
        ("place", ms(3), |core| Box::pin(place::pass(core))),
        ("gate", ms(20), |core| Box::pin(gate::pass(core))),
        ("deploy", ms(20), |core| Box::pin(deploy::pass(core))),
        ("liveness", ms(250), |core| Box::pin(liveness::pass(core))),
        ("archive", ms(1_000), |core| Box::pin(archive::pass(core))),
        ("authority", ms(1_000), |core| Box::pin(crate::authority::pass(core))),
        ("quotas", ms(1_000), |core| Box::pin(quotas::pass(core))),
        ("sealing", ms(1_000), |core| Box::pin(crate::services::seal_anew(core))),
    ];
    for (name, every, step) in loops {
        let run = tracker.track_future(run(name, every, step, core.clone(), stop.clone()));
        drop(task::spawn(name, run));
    }
    let surveys = crate::surveys::run(core.clone(), stop.clone());
    drop(task::spawn("surveys", tracker.track_future(surveys)));
    let neighbours = crate::neighbours::run(core.clone(), stop.clone());
    drop(task::spawn("neighbours", tracker.track_future(neighbours)));
    let backups = crate::backup::keep(core.clone(), stop.clone());
    drop(task::spawn("backups", tracker.track_future(backups)));
}

/// One pass: what it found to do is done or proposed when it returns.
type Step = fn(Core) -> std::pin::Pin<Box<dyn Future<Output = Result<Pass, tonic::Status>> + Send>>;

/// When the next pass is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pass {
    /// At this time at the latest.
    In(Duration),
    /// When something changes: no clock is waited for.
    Asleep,
    /// The same, and without a rest: there was nothing to look at, so the pass cost nothing.
    Idle,
}

/// Runs the passes: at once after a rest, and between two of them no less than `every`, so that what changes in
/// quick succession costs one pass.
async fn run(name: &'static str, every: Duration, step: Step, core: Core, stop: CancellationToken) {
    let mut changes = core.truth.watch();
    let mut reports = core.live.reports.subscribe();
    loop {
        changes.mark_unchanged();
        reports.mark_unchanged();
        let begun = tokio::time::Instant::now();
        let pass = tokio::select! {
            // Whoever leads next makes the same pass. One that is cut off leaves what a lost leader leaves: it awaits
            // proposals, which stand or fall without it, threads that read and store blobs by digest and end by
            // themselves, and a gate's child, which is killed.
            () = stop.cancelled() => return,
            pass = AssertUnwindSafe(step(core.clone())).catch_unwind() => pass,
        };
        // One that has panicked would do so again at the next change.
        let rest = if pass.is_err() { IDLE } else { every };
        let next = match pass {
            Ok(Ok(next)) => next,
            Ok(Err(error)) => {
                tracing::warn!(reconciler = name, %error, "a pass failed and is tried again");
                Pass::In(IDLE)
            }
            // Nobody else would do its work while this peer leads.
            Err(panic) => {
                let panic = task::panic_text(&*panic);
                tracing::error!(reconciler = name, panic, "a pass panicked and is tried again");
                Pass::In(IDLE)
            }
        };
        if next != Pass::Idle {
            tokio::select! {
                // Both cancel-safe: a token and a clock.
                () = stop.cancelled() => return,
                () = tokio::time::sleep_until(begun + rest) => {}
            }
        }
        if wait(&mut changes, &mut reports, &stop, next).await.is_none() {
            return;
        }
    }
}

async fn wait(
    changes: &mut watch::Receiver<u64>,
    reports: &mut watch::Receiver<u64>,
    stop: &CancellationToken,
    next: Pass,
) -> Option<()> {
    let sleep = match next {
        Pass::In(wait) => wait,
        Pass::Asleep | Pass::Idle => Duration::from_secs(3600),
    };
    tokio::select! {
        // All cancel-safe: they observe a value, a token and a clock.
        () = stop.cancelled() => None,
        changed = changes.changed() => changed.ok(),
        changed = reports.changed() => changed.ok(),
        () = tokio::time::sleep(sleep) => Some(()),
    }
}
