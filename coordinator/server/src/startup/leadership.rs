//! Starts and stops the leader's work as leadership changes: blob writes, agent sessions and
//! controllers.

use std::sync::OnceLock;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::{BaseContext, begin};
use crate::cluster::leader_eligibility::LeaderEligibility;
use crate::cluster::router::{LeaderInfo, LeaderRouter, RequestRoute};
use crate::cluster::{consistency_check, membership};
use crate::context::ServerContext;

/// Retry interval for taking over.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Follows Raft's leader changes until the coordinator stops, leading or forwarding requests
/// accordingly.
pub(crate) async fn run(
    base: BaseContext,
    switch: LeaderRouter,
    reach: LeaderEligibility,
    mut leaders: watch::Receiver<LeaderInfo>,
    stop: CancellationToken,
) {
    loop {
        let now = *leaders.borrow_and_update();
        match now.peer {
            Some(_) if now.is_own => {
                switch
                    .take(RequestRoute::Unavailable("this coordinator is taking over as leader; try again"));
                let term = stop.child_token();
                tokio::select! {
                    // Cancel-safe: the tasks that `lead` started stop with the term's token.
                    () = lead(&base, now.term, &switch, &reach, &term) => {}
                    _ = leaders.wait_for(|next| *next != now) => {}
                    () = stop.cancelled() => {}
                }
                term.cancel();
                base.resign(now.term);
            }
            Some(leader) => switch.take(RequestRoute::Forward(leader)),
            None => switch.take(RequestRoute::Unavailable(
                "the cluster has no leader; try again, or use --stale to accept possibly outdated data",
            )),
        }
        tokio::select! {
            // Both branches are cancel-safe.
            () = stop.cancelled() => return,
            changed = leaders.wait_for(|next| *next != now) => if changed.is_err() { return },
        }
    }
}

/// Acts as the leader in term `number`, until this future is dropped.
async fn lead(
    base: &BaseContext,
    number: u64,
    switch: &LeaderRouter,
    reach: &LeaderEligibility,
    term: &CancellationToken,
) {
    let refused = OnceLock::new();
    let links = reach.links();
    // Only a failed takeover counts towards stepping down. A takeover that is slow because it has
    // much to read does not.
    let able = || refused.get().map_or_else(|| links.able(), |at: &Instant| links.able().min(*at));
    let ctx = tokio::select! {
        ctx = take_over(base, number, &refused) => ctx,
        never = reach.step_down_when_ineligible(able) => match never {},
    };
    let tracker = TaskTracker::new();
    let router = begin(&ctx, base, &tracker, term).await;
    drop(runyard_transport::task::spawn(
        "members",
        tracker.track_future(membership::run(ctx.cluster_context(), term.clone())),
    ));
    drop(runyard_transport::task::spawn(
        "compare",
        tracker.track_future(consistency_check::run(
            ctx.cluster_context(),
            links.clone(),
            term.clone(),
        )),
    ));
    switch.take(RequestRoute::Local(router));
    match reach.step_down_when_ineligible(|| links.able()).await {}
}

/// Retries the takeover until it succeeds. Stores the time of the first failure in `refused`.
async fn take_over(base: &BaseContext, number: u64, refused: &OnceLock<Instant>) -> ServerContext {
    let mut tries = 0_u32;
    loop {
        match base.take_over(number).await {
            Ok(ctx) => return ctx,
            // The blob directory may be briefly unreachable.
            Err(error) => {
                tries += 1;
                refused.get_or_init(Instant::now);
                if tries.is_power_of_two() {
                    let cause = std::error::Error::source(&error).map(ToString::to_string);
                    tracing::warn!(%error, cause, tries, "failed to take over as leader; will retry");
                }
            }
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
