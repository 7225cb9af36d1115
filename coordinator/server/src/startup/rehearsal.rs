//! Keeps agents away from a rehearsal, a restored copy of a cluster that may be alive.
//!
//! The copy has the live cluster's CA and a higher generation. An agent that had one session with it
//! would stop the workers that the backup lacks, and refuse the live cluster from then on.

use axum::extract::Request;
use axum::middleware::{Next, from_fn};
use axum::response::Response;
use runyard_blobs::BlobStore;
use runyard_blobs::store::WriteBan;
use runyard_proto::agent::enrol_server;
use runyard_transport::{ClientIdentity, ConnectInfo};
use tonic::Status;

pub(super) fn is_rehearsal(store: &BlobStore) -> bool {
    store.raw_files().write_ban() == Some(WriteBan::Rehearsal)
}

/// Returns `router` with every request of an agent refused, including a request to join.
pub(super) fn without_agents(router: axum::Router) -> axum::Router {
    router.layer(from_fn(refuse_agents))
}

async fn refuse_agents(request: Request, next: Next) -> Response {
    let identity = request.extensions().get::<ConnectInfo>().map(|info| &info.identity);
    let is_agent = matches!(
        identity,
        Some(ClientIdentity::Agent { .. } | ClientIdentity::ExpiredAgent { .. })
    );
    let is_joining = request.uri().path().split('/').nth(1) == Some(enrol_server::SERVICE_NAME);
    if !is_agent && !is_joining {
        return next.run(request).await;
    }

    // With this code, the agent keeps its work and tries its other coordinators.
    Status::unavailable("this coordinator is a rehearsal of a restore, and accepts no agents")
        .into_http()
}
