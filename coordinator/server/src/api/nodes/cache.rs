//! Lists and prunes the cache that a node keeps to start later stages faster.

use std::time::Duration;

use runyard_proto::agent::{CacheRequest, to_agent};
use runyard_proto::v1::{CachePrune, NodeCacheResponse};
use runyard_types::NodeName;
use tonic::Status;

use crate::context::ServerContext;

/// Timeout for the agent's response. Measuring many environments takes a while on a slow disk, but
/// this must be shorter than the client's request timeout.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Asks a node's agent to list its cache and, if `prune` is set, to prune it.
pub(super) async fn list_or_prune(
    ctx: &ServerContext,
    node: &NodeName,
    prune: Option<CachePrune>,
) -> Result<NodeCacheResponse, Status> {
    let not_connected = || {
        Status::failed_precondition(format!(
            "cannot access the cache: the agent on node {node} is not connected"
        ))
    };
    let request = |ticket| to_agent::Message::Cache(CacheRequest { ticket, prune });
    let mut ticket = ctx
        .cache_reports
        .send_request(&ctx.soft_state, node, request)
        .await
        .ok_or_else(not_connected)?;

    match tokio::time::timeout(TIMEOUT, ticket.responses.recv()).await {
        Ok(Some(report)) if report.refused.is_empty() => Ok(report.found.unwrap_or_default()),
        Ok(Some(report)) => Err(Status::internal(format!("node {node}: {}", report.refused))),
        Ok(None) | Err(_) => Err(Status::failed_precondition(format!(
            "timed out after {TIMEOUT:?} waiting for the cache report from node {node}; its agent may be \
             older than this coordinator"
        ))),
    }
}
