//! Lists and prunes the cache that a node keeps to start later stages faster, and removes the copies
//! of erased data from it.

use std::time::Duration;

use runyard_proto::agent::{CacheReport, CacheRequest, to_agent};
use runyard_proto::v1::{CachePrune, NodeCacheResponse, NodeCleanup};
use runyard_types::{ByteSize, Digest, NodeName};
use tonic::Status;

use crate::context::ServerContext;

/// Timeout for the agent's response. Measuring many environments takes a while on a slow disk, but
/// this must be shorter than the client's request timeout.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Maximum number of chunks in one request, which is then about 0.5 MiB.
const ERASED_CHUNKS_MAX: usize = 16_384;

/// Asks a node's agent to list its cache and, if `prune` is set, to prune it.
pub(super) async fn list_or_prune(
    ctx: &ServerContext,
    node: &NodeName,
    prune: Option<CachePrune>,
) -> Result<NodeCacheResponse, Status> {
    let report = ask_agent(ctx, node, CacheRequest { prune, ..Default::default() }).await?;
    Ok(report.found.unwrap_or_default())
}

/// Asks a node's agent to remove every cached file that has one of `chunks`. The result says why
/// copies may remain.
pub(in crate::api) async fn erase_copies(
    ctx: &ServerContext,
    node: &NodeName,
    chunks: &[Digest],
) -> NodeCleanup {
    let mut cleanup = NodeCleanup { node: node.to_string(), ..Default::default() };
    for batch in chunks.chunks(ERASED_CHUNKS_MAX) {
        let erased_chunks = batch.iter().map(|chunk| chunk.as_bytes().to_vec().into()).collect();
        let request = CacheRequest { erased_chunks, ..Default::default() };
        let erasure = match ask_agent(ctx, node, request).await {
            Ok(CacheReport { erasure: Some(erasure), .. }) => erasure,
            Ok(_) => {
                let problem = "its agent is too old to remove single files".to_owned();
                return NodeCleanup { problem, ..cleanup };
            }
            Err(status) => return NodeCleanup { problem: status.message().to_owned(), ..cleanup },
        };

        cleanup.removed_bytes = cleanup.removed_bytes.saturating_add(erasure.removed_bytes);
        if erasure.in_use_bytes > 0 {
            let in_use = ByteSize(erasure.in_use_bytes);
            cleanup.problem = format!("running tasks use {in_use} of it");
        }
    }
    cleanup
}

async fn ask_agent(
    ctx: &ServerContext,
    node: &NodeName,
    request: CacheRequest,
) -> Result<CacheReport, Status> {
    let not_connected = || {
        Status::failed_precondition(format!(
            "cannot access the cache: the agent on node {node} is not connected"
        ))
    };
    let message = |ticket| to_agent::Message::Cache(CacheRequest { ticket, ..request });
    let mut ticket = ctx
        .cache_reports
        .send_request(&ctx.soft_state, node, message)
        .await
        .ok_or_else(not_connected)?;

    match tokio::time::timeout(TIMEOUT, ticket.responses.recv()).await {
        Ok(Some(report)) if report.refused.is_empty() => Ok(report),
        Ok(Some(report)) => Err(Status::internal(format!("node {node}: {}", report.refused))),
        Ok(None) | Err(_) => Err(Status::failed_precondition(format!(
            "timed out after {TIMEOUT:?} waiting for the cache report from node {node}; its agent may be \
             older than this coordinator"
        ))),
    }
}
