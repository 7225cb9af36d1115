//! `/healthz` and `/readyz`, open to all: they say whether, and what the host lacks.

use axum::extract::State;
use axum::http::StatusCode;

use crate::admission::readiness::readiness;
use crate::context::ServerContext;

/// The process answers.
pub(super) async fn alive() -> &'static str {
    "ok\n"
}

/// The peer has its whole log and knows a leader, so that reads and writes can be answered.
pub(super) async fn ready(State(ctx): State<ServerContext>) -> (StatusCode, String) {
    match readiness(&ctx.replicated.status(), &ctx.disks, &ctx.group) {
        Ok(words) => (StatusCode::OK, words),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, reason.to_owned()),
    }
}
