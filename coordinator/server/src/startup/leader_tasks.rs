//! Starts the tasks that run only on the leader, or on a standalone coordinator.

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use runyard_requests::metrics::traffic;
use runyard_state::entity::TokenKind;
use runyard_state::{Command, CreateToken};
use runyard_support::wall_ms;
use runyard_tracking::TrackingStore;
use runyard_transport::task;
use runyard_types::Digest;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::base_context::BaseContext;
use super::rehearsal;
use super::routes::routes;
use crate::ci;
use crate::context::ServerContext;

/// Starts the leader's work, which runs until `term_stop` is cancelled. Returns the router for users and
/// agents. The state must have been [raised](runyard_cluster::raise).
pub(super) async fn start_leader_tasks(
    ctx: &ServerContext,
    base: &BaseContext,
    tracker: &TaskTracker,
    term_stop: &CancellationToken,
) -> axum::Router {
    if let Some(token) = &base.server_identity.first_token {
        store_initial_admin_token(ctx, token).await;
    }

    // A rehearsal only answers its users. It starts no work and sends nothing.
    let is_rehearsal = rehearsal::is_rehearsal(&ctx.store);
    if !is_rehearsal {
        runyard_controllers::start(&ctx.controller_context(), tracker, term_stop);
        runyard_ci::start(&ci::context(ctx), tracker, term_stop);
    }

    let summaries = crate::api::experiments::summaries::run(ctx.clone(), term_stop.clone());
    drop(task::spawn("metric summaries", tracker.track_future(summaries)));
    let hold_tracking = hold_tracking_for_term(
        ctx.tracking.clone(),
        Arc::clone(&base.leader_tracking),
        term_stop.clone(),
    );
    drop(task::spawn("tracking", tracker.track_future(hold_tracking)));

    ctx.counters.traffic.begin_term(wall_ms());
    let store_traffic = traffic::history_file::run(
        Arc::clone(&ctx.counters.traffic),
        ctx.replicated.clone(),
        Arc::clone(&ctx.store),
        term_stop.clone(),
    );
    drop(task::spawn("traffic history", tracker.track_future(store_traffic)));

    let router = routes(ctx, base);
    if is_rehearsal { rehearsal::without_agents(router) } else { router }
}

/// Keeps a leader's MLflow tracking store in `slot` until its term ends, then closes it. A
/// standalone coordinator can still commit the store's buffered writes at that point.
async fn hold_tracking_for_term(
    tracking: TrackingStore,
    slot: Arc<ArcSwapOption<TrackingStore>>,
    term_stop: CancellationToken,
) {
    let entry = Some(Arc::new(tracking.clone()));
    slot.store(entry.clone());
    term_stop.cancelled().await;

    // A later term may have taken the slot already.
    drop(slot.compare_and_swap(&entry, None));
    tracking.close().await;
}

/// Stores the admin token that `server init` generated, if it is not in the state yet.
pub(super) async fn store_initial_admin_token(ctx: &ServerContext, (id, hash): &(String, Digest)) {
    if ctx.replicated.local_view().state.tokens.contains_key(id) {
        return;
    }

    let command = CreateToken {
        id: id.clone(),
        kind: TokenKind::User,
        name: runyard_datadir::init::INITIAL_ADMIN.to_owned(),
        hash: *hash,
        ttl: None,
        principal: "server init".to_owned(),
    };
    if let Err(error) = ctx.replicated.propose(Command::CreateToken(command)).await {
        tracing::error!(%error, "failed to store the initial admin token; restart the server");
    }
}
