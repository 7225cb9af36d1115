//! The RPCs with which an agent keeps the files of an ended worker: it asks what to keep, uploads
//! that, and has it recorded.

use runyard_leader::reports::{convert, kept_files};
use runyard_proto::agent::{KeepFilesRequest, KeepFilesResponse, KeepPlan, KeepPlanRequest};
use runyard_requests::grpc_status::{self, proposal_status};
use runyard_transport::task::blocking;
use runyard_types::NodeName;
use tonic::Status;

use crate::context::ReportContext;

pub(crate) async fn plan(
    ctx: &ReportContext,
    node: &NodeName,
    request: &KeepPlanRequest,
) -> Result<KeepPlan, Status> {
    let worker = convert::worker_key(&request.project, &request.worker)?;
    let project = &worker.attempt.task.project;
    // A new leader that has not caught up would tell the agent to keep nothing.
    let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;

    let plan = kept_files::plan(&view.state, node, &worker, ctx.store.stored_bytes(project));
    if plan.is_expected {
        ctx.soft_state.grant_project(node, project);
    }
    Ok(plan)
}

pub(crate) async fn record(
    ctx: &ReportContext,
    node: NodeName,
    request: KeepFilesRequest,
) -> Result<KeepFilesResponse, Status> {
    let worker = convert::worker_key(&request.project, &request.worker)?;
    let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    // Otherwise the request is repeated, or the worker is another node's.
    if !view.state.nodes.get(&node).is_some_and(|node| node.uploading_kept.contains(&worker)) {
        return Ok(KeepFilesResponse {});
    }
    let keeps_undeclared = kept_files::keeps_undeclared(&view.state, &worker);
    // Release the view first: I/O on the blob directory can block indefinitely.
    drop(view);

    let _guard = ctx.store.guard_against_collection();
    let checking_ctx = ctx.clone();
    let commands = blocking(move || {
        kept_files::record(&checking_ctx, node, worker, request, keeps_undeclared)
    })
    .await
    .map_err(grpc_status::task_failed("check the kept files"))?
    .map_err(grpc_status::store_status)?;
    // A refusal means that the checkpoint or the files are recorded already, or no longer wanted.
    ctx.replicated.propose_all(commands).await.map_err(proposal_status)?;
    Ok(KeepFilesResponse {})
}
