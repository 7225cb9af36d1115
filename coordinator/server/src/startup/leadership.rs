//! Starts and stops the leader's work as leadership changes: blob writes, agent sessions and
//! controllers.

use std::pin::pin;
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
/// The same for a bucket, whose client has already retried.
const BUCKET_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long a new leader waits for its takeover of a bucket before it serves without it.
const BUCKET_PATIENCE: Duration = Duration::from_secs(2);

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
    let mut taking_over = pin!(take_over(base, number, &refused));
    let (ctx, is_catching_up) = tokio::select! {
        // Cancel-safe: the takeover is only borrowed, and is continued below.
        ctx = &mut taking_over => (ctx, false),
        ctx = lead_without_store(base, number), if has_bucket(base) => (ctx, true),
        never = reach.step_down_when_ineligible(able) => match never {},
    };
    let replicated = ctx.replicated.in_term(number);
    let tracking = crate::tracking::open(&replicated, &ctx.store);
    let ctx = ServerContext { replicated, tracking, ..ctx };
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
    if is_catching_up {
        tokio::select! {
            _ = taking_over => base.store.finish_catching_up(number),
            never = reach.step_down_when_ineligible(able) => match never {},
        }
    }
    match reach.step_down_when_ineligible(|| links.able()).await {}
}

fn has_bucket(base: &BaseContext) -> bool {
    base.store.location().folder().is_none()
}

/// Waits for [`BUCKET_PATIENCE`] and for the state, then returns a context in which everything that
/// needs the blob store waits for the takeover, and the rest works.
async fn lead_without_store(base: &BaseContext, number: u64) -> ServerContext {
    tokio::time::sleep(BUCKET_PATIENCE).await;
    while base.replicated.linearizable_view().await.is_err() {
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    tracing::warn!(term = number, "blob store is slow; leading while its takeover continues");
    base.store.begin_catching_up(number);
    base.ctx()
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
                // A full bucket refuses every coordinator, so another leader would do no better.
                if !has_bucket(base) {
                    refused.get_or_init(Instant::now);
                }
                if tries.is_power_of_two() {
                    let cause = std::error::Error::source(&error).map(ToString::to_string);
                    tracing::warn!(%error, cause, tries, "failed to take over as leader; will retry");
                }
            }
        }
        tokio::time::sleep(if has_bucket(base) { BUCKET_RETRY_INTERVAL } else { RETRY_INTERVAL })
            .await;
    }
}
