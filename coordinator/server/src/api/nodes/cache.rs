//! Lists and prunes the cache that a node keeps to start later stages faster, and removes the copies
//! of erased data from it.

use std::time::Duration;

use futures::future::join_all;
use runyard_blobs::store::ChunkSet;
use runyard_proto::agent::{CacheReport, CacheRequest, to_agent};
use runyard_proto::v1::{CachePrune, NodeCacheResponse, NodeCleanup};
use runyard_requests::grpc_status::{store_status, task_failed};
use runyard_transport::task::blocking;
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

/// Asks the agents of `nodes` to remove every cached file that has one of `chunks`. The result says
/// why copies may remain. It is empty if `chunks` is.
pub(in crate::api) async fn erase_copies(
    ctx: &ServerContext,
    nodes: Vec<NodeName>,
    mut chunks: ChunkSet,
) -> Result<Vec<NodeCleanup>, Status> {
    if chunks.is_empty() {
        return Ok(Vec::new());
    }

    let (sender, mut batches) = tokio::sync::mpsc::channel::<Vec<Digest>>(1);
    let reading = blocking(move || {
        chunks.for_each_batch(ERASED_CHUNKS_MAX, |batch| {
            // The receiver is gone only if the request was cancelled.
            let _ = sender.blocking_send(batch.to_vec());
            Ok(())
        })
    });
    let mut erasures: Vec<NodeErasure> = nodes.into_iter().map(NodeErasure::new).collect();
    let erasing = async {
        while let Some(batch) = batches.recv().await {
            let requests: Vec<_> =
                erasures.iter_mut().map(|node| node.erase(ctx, &batch)).collect();
            join_all(requests).await;
        }
    };

    let (read, ()) = tokio::join!(reading, erasing);
    read.map_err(task_failed("list the erased chunks"))?.map_err(store_status)?;
    Ok(erasures.into_iter().map(|erasure| erasure.cleanup).collect())
}

/// The progress of an erasure on one node.
struct NodeErasure {
    node: NodeName,
    cleanup: NodeCleanup,
    /// Whether a request has failed, after which the node gets no more.
    has_failed: bool,
}

impl NodeErasure {
    fn new(node: NodeName) -> Self {
        let cleanup = NodeCleanup { node: node.to_string(), ..Default::default() };
        Self { node, cleanup, has_failed: false }
    }

    async fn erase(&mut self, ctx: &ServerContext, batch: &[Digest]) {
        if self.has_failed {
            return;
        }

        let erased_chunks = batch.iter().map(|chunk| chunk.as_bytes().to_vec().into()).collect();
        let request = CacheRequest { erased_chunks, ..Default::default() };
        let erasure = ask_agent(ctx, &self.node, request).await.map(|report| report.erasure);
        self.has_failed = !matches!(erasure, Ok(Some(_)));

        let NodeCleanup { problem, removed_bytes, .. } = &mut self.cleanup;
        match erasure {
            Ok(Some(erasure)) => {
                *removed_bytes = removed_bytes.saturating_add(erasure.removed_bytes);
                if erasure.in_use_bytes > 0 {
                    *problem =
                        format!("running tasks use {} of it", ByteSize(erasure.in_use_bytes));
                }
            }
            Ok(None) => *problem = "its agent is too old to remove single files".to_owned(),
            Err(status) => *problem = status.message().to_owned(),
        }
    }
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
