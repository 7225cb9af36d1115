//! Keeps a leader from serving until it has raised the state.

use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use axum::middleware::{Next, from_fn};
use runyard_replication::ReplicatedState;
use runyard_support::error_chain;

use crate::raise::raise;
use crate::removed_members::{REMOVE_PEER_PATH, STATUS_PATH};
use crate::router::{LeaderRouter, RequestRoute};
use crate::scoped_response::{is_grpc, unavailable_not_executed};

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Retries [`raise`] until it succeeds. Meanwhile, `routes` answer only `cluster status` and `cluster
/// remove`, and all other requests get the reason.
pub async fn raise_or_wait(
    replicated: &ReplicatedState,
    local_id: u64,
    router: &LeaderRouter,
    routes: impl Fn() -> Router,
) {
    let mut reported = String::new();
    while let Err(error) = raise(replicated, local_id).await {
        let reason = error_chain(&error);
        if reason != reported {
            tracing::warn!(%reason, "cannot serve yet");
            router
                .set_route(RequestRoute::Local(only_status_and_removal(routes(), reason.clone())));
            reported = reason;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

fn only_status_and_removal(routes: Router, reason: String) -> Router {
    routes.layer(from_fn(move |request: Request, next: Next| {
        let reason = reason.clone();
        async move {
            if [STATUS_PATH, REMOVE_PEER_PATH].contains(&request.uri().path()) {
                return next.run(request).await;
            }
            // With this code, agents keep their work and try again.
            unavailable_not_executed(is_grpc(request.headers()), &reason)
        }
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn waiting_leader_answers_only_status_and_removal() {
        use tower::ServiceExt as _;

        let routes =
            only_status_and_removal(Router::new().fallback(async || "served"), "why".into());
        let paths = [STATUS_PATH, REMOVE_PEER_PATH, "/runyard.agent.v1.Agent/Session", "/"];
        for (path, code) in paths.into_iter().zip([200, 200, 503, 503]) {
            let request = Request::post(path).body(axum::body::Body::empty()).expect("a request");
            let response = routes.clone().oneshot(request).await.expect("it answers");
            assert_eq!(response.status(), code, "{path}");
        }
    }
}
