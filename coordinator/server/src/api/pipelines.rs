//! The `Pipelines` service: lists a project's pipelines, and starts runs at a ref or as a repeat.

mod list;
mod parameters;
mod start;
mod trigger_text;

use runyard_ci::CiContext;
use runyard_proto::v1::pipelines_server::Pipelines;
use runyard_proto::v1::{
    GetParametersRequest, GetParametersResponse, ListPipelinesRequest, ListPipelinesResponse,
    RepeatRunRequest, StartRunRequest, SubmitResponse,
};
use runyard_requests::auth::authentication;
use runyard_requests::grpc_status::{proposal_status, task_failed};
use runyard_requests::names;
use runyard_transport::task::blocking;
use tonic::{Request, Response, Status};

use crate::context::ServerContext;

/// Implements the `Pipelines` gRPC service.
#[derive(Debug, Clone)]
pub(crate) struct PipelinesService {
    ctx: ServerContext,
    ci: CiContext,
}

impl PipelinesService {
    pub(crate) fn new(ctx: ServerContext, ci: CiContext) -> Self {
        Self { ctx, ci }
    }
}

runyard_requests::grpc_service!(
    impl Pipelines for PipelinesService {
        async fn list(
            &self,
            request: Request<ListPipelinesRequest>,
        ) -> Result<Response<ListPipelinesResponse>, Status> {
            authentication::request_principal(&self.ctx.replicated, &request)?;
            let project = names::parse_project(&request.get_ref().project)?;
            let view = self.ctx.replicated.linearizable_view().await.map_err(proposal_status)?;

            let ctx = self.ctx.clone();
            let response = blocking(move || list::list(&ctx, &view, &project));
            response.await.map(Response::new).map_err(task_failed("list the pipelines"))
        }

        async fn get_parameters(
            &self,
            request: Request<GetParametersRequest>,
        ) -> Result<Response<GetParametersResponse>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            parameters::get(&self.ctx, &self.ci, &principal, request.into_inner())
                .await
                .map(Response::new)
        }

        async fn start(
            &self,
            request: Request<StartRunRequest>,
        ) -> Result<Response<SubmitResponse>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            start::start(&self.ctx, &self.ci, &principal, request.into_inner()).await.map(Response::new)
        }

        async fn repeat(
            &self,
            request: Request<RepeatRunRequest>,
        ) -> Result<Response<SubmitResponse>, Status> {
            let principal = authentication::request_principal(&self.ctx.replicated, &request)?;
            start::repeat(&self.ctx, &principal, request.into_inner()).await.map(Response::new)
        }
    }
);
