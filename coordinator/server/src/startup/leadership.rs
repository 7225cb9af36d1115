//! What begins and ends with leadership: writing blobs, sessions, reconcilers.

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

/// Between two tries to take over.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Takes the seat that raft gives to this peer, until the coordinator stops.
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
                    .take(RequestRoute::Unavailable("this coordinator is taking over; try again"));
                let term = stop.child_token();
                tokio::select! {
                    // Dropped, whatever was begun ends with its token.
                    () = lead(&base, now.term, &switch, &reach, &term) => {}
                    _ = leaders.wait_for(|next| *next != now) => {}
                    () = stop.cancelled() => {}
                }
                term.cancel();
                base.resign(now.term);
            }
            Some(leader) => switch.take(RequestRoute::Forward(leader)),
            None => switch.take(RequestRoute::Unavailable(
                "no coordinator leads now; try again, or take an old answer with --stale",
            )),
        }
        tokio::select! {
            // Cancel-safe: a token and a value that is observed.
            () = stop.cancelled() => return,
            changed = leaders.wait_for(|next| *next != now) => if changed.is_err() { return },
        }
    }
}

/// Leads in the term `number` until it is dropped.
async fn lead(
    base: &BaseContext,
    number: u64,
    switch: &LeaderRouter,
    reach: &LeaderEligibility,
    term: &CancellationToken,
) {
    let refused = OnceLock::new();
    let links = reach.links();
    // One that takes long because there is much to read is given its time.
    let able = || refused.get().map_or_else(|| links.able(), |at: &Instant| links.able().min(*at));
    let ctx = tokio::select! {
        ctx = take_over(base, number, &refused) => ctx,
        never = reach.give_way(able) => match never {},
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
    match reach.give_way(|| links.able()).await {}
}

/// Tries until it works; notes when it first did not.
async fn take_over(base: &BaseContext, number: u64, refused: &OnceLock<Instant>) -> ServerContext {
    let mut tries = 0_u32;
    loop {
        match base.take_over(number).await {
            Ok(ctx) => return ctx,
            // The folder of blobs may be out of reach for a moment.
            Err(error) => {
                tries += 1;
                refused.get_or_init(Instant::now);
                if tries.is_power_of_two() {
                    let cause = std::error::Error::source(&error).map(ToString::to_string);
                    tracing::warn!(%error, cause, tries, "cannot take over yet");
                }
            }
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
