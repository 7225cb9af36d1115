//! Serves reads on a peer that is not the leader: linearizable follower reads and, on request,
//! stale reads.

use axum::Router;
use axum::body::Body;
use axum::http::{HeaderName, Request, Response};
use runyard_replication::ReplicatedState;
use runyard_requests::grpc_status::proposal_status;
use runyard_requests::metrics::METRICS_PATH;
use runyard_requests::rpc_policy::{self, ReadConsistency};
use runyard_types::DurationMs;
use tonic::Status;
use tower::ServiceExt as _;

use crate::membership::has_left;
use crate::removed_members;

/// Request header by which a client accepts a stale read.
pub const STALE_READ_HEADER: HeaderName = HeaderName::from_static("runyard-stale");

/// Maximum age of the state used to authenticate stale reads. Without a limit, a token revoked
/// elsewhere would work here forever. A cluster that is leaderless for this long must be repaired
/// first.
const AGE_MS_MAX: u64 = 86_400_000;

/// The services that a follower can run from its local state, without agent sessions.
#[derive(Debug, Clone)]
pub struct FollowerReads {
    pub replicated: ReplicatedState,
    /// This peer's ID.
    local_id: u64,
    /// Services that read this peer's local view as it is.
    pub services: Router,
    /// The router for this peer's own metrics.
    metrics: Router,
}

impl FollowerReads {
    /// `services` and `metrics` must answer from this coordinator's local state.
    pub fn new(
        replicated: ReplicatedState,
        local_id: u64,
        services: Router,
        metrics: Router,
    ) -> Self {
        Self { replicated, local_id, services, metrics }
    }

    /// Serves the request locally if possible. Otherwise returns it as `Err`, to be forwarded to
    /// the leader.
    pub async fn try_serve(&self, request: Request<Body>) -> Result<Response<Body>, Request<Body>> {
        let path = request.uri().path();
        if path == METRICS_PATH {
            return Ok(dispatch(&self.metrics, request).await);
        }

        let accepts_stale = request.headers().contains_key(STALE_READ_HEADER);
        let can_serve_locally = match rpc_policy::for_path(path).map(|policy| policy.consistency) {
            Some(ReadConsistency::AnyCoordinator) => true,
            Some(ReadConsistency::LeaderOrStale) => accepts_stale,
            Some(ReadConsistency::Leader) | None => false,
        };
        if !can_serve_locally {
            return Err(request);
        }

        if accepts_stale && let Err(refusal) = self.check_age(path) {
            return Ok(refusal.into_http());
        }
        // Catch up before authenticating: the token may be newer than this peer's view, or may have
        // been revoked since.
        if !accepts_stale && let Err(error) = self.replicated.linearizable_view().await {
            return Ok(proposal_status(error).into_http());
        }
        Ok(self.serve_from_local_state(request).await)
    }

    /// Checks that this peer is still a member, and that its state is recent enough to authorize a
    /// stale read of `path`.
    fn check_age(&self, path: &str) -> Result<(), Status> {
        if has_left(&self.replicated, self.local_id) {
            return Err(removed_members::use_another_coordinator_error(
                &self.replicated.local_view().state,
                self.local_id,
            ));
        }

        let age_ms = self.replicated.staleness_ms();
        if is_too_old(path, age_ms) {
            // Not `Unavailable`, because an immediate retry would not help.
            return Err(Status::failed_precondition(format!(
                "this coordinator has had no contact with a leader for {} and cannot tell which tokens are \
                 still valid; try another coordinator, or omit --stale to wait for a leader",
                DurationMs(age_ms)
            )));
        }
        Ok(())
    }

    /// Serves the request from the local state, however stale that is.
    pub(crate) async fn serve_from_local_state(&self, request: Request<Body>) -> Response<Body> {
        dispatch(&self.services, request).await
    }
}

async fn dispatch(router: &Router, request: Request<Body>) -> Response<Body> {
    match router.clone().oneshot(request).await {
        Ok(response) => response,
        Err(never) => match never {},
    }
}

/// Returns whether a state of age `age_ms` is too stale to serve `path`. Recovery RPCs have no
/// limit.
fn is_too_old(path: &str, age_ms: u64) -> bool {
    age_ms > AGE_MS_MAX && !rpc_policy::for_path(path).is_some_and(|policy| policy.is_for_recovery)
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn a23_stale_reads_are_rejected_beyond_max_age_except_recovery_rpcs() {
        for (path, age_ms, is_refused) in [
            ("/runyard.v1.Fleet/ListTokens", 80_000_000, false),
            ("/runyard.v1.Fleet/ListTokens", 90_000_000, true),
            ("/runyard.v1.Fleet/Audit", 90_000_000, true),
            ("/runyard.v1.Runs/List", 60_000, false),
            ("/runyard.v1.Runs/Logs", 80_000_000, false),
            ("/runyard.v1.Runs/Logs", 90_000_000, true),
            ("/runyard.v1.Blobs/ReadChunks", 90_000_000, true),
            ("/runyard.v1.Fleet/Status", 90_000_000, false),
            ("/runyard.v1.Fleet/ListUsers", 90_000_000, true),
            ("/runyard.v1.Fleet/Backup", 90_000_000, false),
            ("/runyard.v1.Fleet/ListBackups", 90_000_000, false),
        ] {
            assert_eq!(is_too_old(path, age_ms), is_refused, "{path} after {age_ms} ms");
        }
    }
}
