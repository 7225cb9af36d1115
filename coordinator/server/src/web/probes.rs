//! The unauthenticated `/healthz` and `/readyz` probes. They report only the status and any problem
//! with the host.

use axum::extract::State;
use axum::http::StatusCode;
use runyard_cluster::local_health::readiness::readiness;

use crate::context::ServerContext;

/// The liveness probe: succeeds whenever the process responds.
pub(super) async fn alive() -> &'static str {
    "ok\n"
}

/// The readiness probe: succeeds if the peer has its whole log and knows a leader, so that it can
/// serve reads and writes.
pub(super) async fn ready(State(ctx): State<ServerContext>) -> (StatusCode, String) {
    match readiness(&ctx.replicated.raft_status(), &ctx.disks, &ctx.identity) {
        Ok(message) => (StatusCode::OK, message),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, reason.to_owned()),
    }
}
