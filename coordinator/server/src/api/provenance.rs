//! The `Provenance` service: the lineage of registered versions, and their reproduction.

mod comparison;
mod graph;
mod reference;

use runyard_proto::v1::provenance_server::Provenance;
use runyard_proto::v1::{
    CompareReproductionRequest, LineageGraph, ReproduceRequest, ReproduceResponse,
    ReproductionReport, TraceRequest,
};
use runyard_requests::auth::authentication;
use runyard_requests::grpc_status::{proposal_status, task_failed};
use runyard_requests::names;
use runyard_transport::task::blocking;
use tonic::{Request, Response, Status};

use self::graph::LineageItem;
pub(super) use self::graph::trace_dependants;
use super::runs::reproduce::reproduce;
use crate::context::ServerContext;

/// Implements the `Provenance` gRPC service.
#[derive(Debug, Clone)]
pub(crate) struct ProvenanceService {
    ctx: ServerContext,
}

impl ProvenanceService {
    pub(crate) fn new(ctx: ServerContext) -> Self {
        Self { ctx }
    }
}

runyard_requests::grpc_service!(
    impl Provenance for ProvenanceService {
        async fn trace(
            &self,
            request: Request<TraceRequest>,
        ) -> Result<Response<LineageGraph>, Status> {
            authentication::request_principal(&self.ctx.replicated, &request)?;
            let request = request.into_inner();
            let project = names::parse_project(&request.project)?;
            let view = self.ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
            let subject = reference::resolve(&view.state, &project, &request.reference)?;

            let trace_task = blocking(move || graph::trace(&view.state, &project, subject, &request));
            trace_task.await.map(Response::new).map_err(task_failed("trace the lineage"))
        }

        async fn reproduce(
            &self,
            request: Request<ReproduceRequest>,
        ) -> Result<Response<ReproduceResponse>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            let request = request.into_inner();
            let project = names::parse_project(&request.project)?;

            let view = self.ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
            let LineageItem::Data(version) =
                reference::resolve(&view.state, &project, &request.reference)?
            else {
                return Err(Status::invalid_argument(format!(
                    "`{0}` is a deployment; name a model or dataset version, which `runyard lineage {0}` shows",
                    request.reference
                )));
            };

            let (task, _) = reference::producer_and_root(&view.state, &project, &version)?;
            reference::check_inputs_remain(&view.state, &project, &version)?;
            drop(view);
            reproduce(&self.ctx, principal, &task, version).await.map(Response::new)
        }

        async fn compare_reproduction(
            &self,
            request: Request<CompareReproductionRequest>,
        ) -> Result<Response<ReproductionReport>, Status> {
            authentication::request_principal(&self.ctx.replicated, &request)?;
            comparison::compare(&self.ctx, request.into_inner()).await.map(Response::new)
        }
    }
);
