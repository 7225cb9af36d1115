//! Starts and stops the leader's work as leadership changes: blob writes, agent sessions and
//! controllers.
//!
//! A new leader first *takes over*: it catches up on the state and becomes the writer of the blob
//! store, which is a shared directory or an S3 bucket.

use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use runyard_cluster::leader_eligibility::LeaderEligibility;
use runyard_cluster::local_health::store_ownership;
use runyard_cluster::router::{LeaderInfo, LeaderRouter, RequestRoute};
use runyard_cluster::{consistency_check, membership, raise_wait};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::ServerError;
use super::base_context::BaseContext;
use super::leader_tasks::start_leader_tasks;
use super::routes::routes;
use crate::context::ServerContext;

/// Retry interval for taking over.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Retry interval for taking over a bucket, whose client has already retried.
const BUCKET_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long a new leader waits for its takeover of a bucket before it serves without it.
const BUCKET_TAKEOVER_WAIT: Duration = Duration::from_secs(2);
/// Interval between comparisons of the peers' states.
const CONSISTENCY_CHECK_INTERVAL: Duration =
    if cfg!(test) { Duration::from_millis(100) } else { Duration::from_secs(300) };

/// The response to every request while other files have used up the store's reserve.
const STORE_FULL: &str = "this coordinator cannot take over as leader, because the blob store's disk \
                          is full; enlarge it or delete files outside the store";

/// Follows Raft's leader changes until the coordinator stops, leading or forwarding requests
/// accordingly.
pub(crate) async fn run(
    base: BaseContext,
    router: LeaderRouter,
    eligibility: LeaderEligibility,
    mut leaders: watch::Receiver<LeaderInfo>,
    stop: CancellationToken,
) {
    loop {
        let current = *leaders.borrow_and_update();
        match current.peer {
            Some(_) if current.is_local => {
                router
                    .set_route(RequestRoute::Unavailable("this coordinator is taking over as leader; try again"));
                let term_stop = stop.child_token();
                tokio::select! {
                    // Cancel-safe: the tasks that `lead` started stop with the term's token.
                    () = lead(&base, current.term, &router, &eligibility, &term_stop) => {}
                    _ = leaders.wait_for(|next| *next != current) => {}
                    () = stop.cancelled() => {}
                }
                term_stop.cancel();
                base.resign(current.term);
            }
            Some(leader) => router.set_route(RequestRoute::Forward(leader)),
            None => router.set_route(RequestRoute::Unavailable(
                "the cluster has no leader; try again, or use --stale to accept possibly outdated data",
            )),
        }

        tokio::select! {
            // Both branches are cancel-safe.
            () = stop.cancelled() => return,
            changed = leaders.wait_for(|next| *next != current) => if changed.is_err() { return },
        }
    }
}

/// Acts as the leader in `term`, until this future is dropped.
async fn lead(
    base: &BaseContext,
    term: u64,
    router: &LeaderRouter,
    eligibility: &LeaderEligibility,
    term_stop: &CancellationToken,
) {
    // This starts before the takeover, which a lost store would otherwise refuse forever.
    let watch_store =
        store_ownership::watch_for_loss(Arc::clone(&base.store), base.replicated.clone(), term);
    let watch_store = term_stop.clone().run_until_cancelled_owned(watch_store);
    drop(runyard_transport::task::spawn("store-loss", async move {
        watch_store.await;
    }));

    let first_failure = OnceLock::new();
    let transport = eligibility.transport();
    // Only a failed takeover counts towards stepping down. A takeover that is slow because it has
    // much to read does not.
    let last_eligible_at = || {
        first_failure.get().map_or_else(
            || transport.last_eligible_at(),
            |at: &Instant| transport.last_eligible_at().min(*at),
        )
    };

    let mut taking_over = pin!(take_over(base, term, router, &first_failure));
    let (ctx, is_catching_up) = tokio::select! {
        // Cancel-safe: the takeover is only borrowed, and is continued below.
        ctx = &mut taking_over => (ctx, false),
        ctx = lead_without_store(base, term), if has_bucket(base) => (ctx, true),
        never = eligibility.step_down_when_ineligible(last_eligible_at) => match never {},
    };

    let replicated = ctx.replicated.in_term(term);
    let tracking = runyard_mlflow::tracking::open(&replicated, &ctx.store);
    let ctx = ServerContext { replicated, tracking, ..ctx };
    let tracker = TaskTracker::new();

    // This starts before the raise, which may wait for the removal of an older peer.
    drop(runyard_transport::task::spawn(
        "members",
        tracker.track_future(membership::run(ctx.cluster_context(), term_stop.clone())),
    ));
    let all_routes = || routes(&ctx, base);
    tokio::select! {
        // Cancel-safe: the other branch never completes.
        () = raise_wait::raise_or_wait(&ctx.replicated, base.identity.peer_id, router, all_routes) => {}
        never = eligibility.step_down_when_ineligible(|| transport.last_eligible_at()) => match never {},
    }

    let local_routes = start_leader_tasks(&ctx, base, &tracker, term_stop).await;
    drop(runyard_transport::task::spawn(
        "compare",
        tracker.track_future(consistency_check::run(
            ctx.cluster_context(),
            transport.clone(),
            CONSISTENCY_CHECK_INTERVAL,
            term_stop.clone(),
        )),
    ));
    router.set_route(RequestRoute::Local(local_routes));

    if is_catching_up {
        tokio::select! {
            _ = taking_over => base.store.finish_catching_up(term),
            never = eligibility.step_down_when_ineligible(last_eligible_at) => match never {},
        }
    }
    match eligibility.step_down_when_ineligible(|| transport.last_eligible_at()).await {}
}

fn has_bucket(base: &BaseContext) -> bool {
    base.store.location().folder().is_none()
}

/// Waits for [`BUCKET_TAKEOVER_WAIT`] and for the state, then returns a context in which everything that
/// needs the blob store waits for the takeover, and the rest works.
async fn lead_without_store(base: &BaseContext, term: u64) -> ServerContext {
    tokio::time::sleep(BUCKET_TAKEOVER_WAIT).await;
    while base.replicated.linearizable_view().await.is_err() {
        tokio::time::sleep(RETRY_INTERVAL).await;
    }

    tracing::warn!(term, "blob store is slow; leading while its takeover continues");
    base.store.begin_catching_up(term);
    base.ctx()
}

/// Retries the takeover until it succeeds. Stores the time of the first failure in `first_failure`.
async fn take_over(
    base: &BaseContext,
    term: u64,
    router: &LeaderRouter,
    first_failure: &OnceLock<Instant>,
) -> ServerContext {
    let mut tries = 0_u32;
    let mut has_reported_full = false;
    loop {
        match base.take_over(term).await {
            Ok(ctx) => return ctx,
            // The blob directory may be briefly unreachable.
            Err(error) => {
                tries += 1;
                // A full bucket refuses every coordinator, so another leader would do no better.
                if !has_bucket(base) {
                    first_failure.get_or_init(Instant::now);
                    if !has_reported_full
                        && matches!(&error, ServerError::Store { source, .. } if source.is_full())
                    {
                        router.set_route(RequestRoute::Unavailable(STORE_FULL));
                        has_reported_full = true;
                    }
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
