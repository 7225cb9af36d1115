//! The `Experiments` service: searches and compares runs by their parameters and metrics.

mod changes;
mod code_diff;
mod compare;
mod curve_query;
mod mlflow_runs;
mod search;
pub(super) mod series_uploads;
pub(crate) mod summaries;
pub(super) mod target;
mod task_curves;
#[cfg(test)]
mod tests;

use runyard_proto::v1::experiments_server::Experiments;
use runyard_proto::v1::{
    CompareRunsRequest, CompareRunsResponse, SearchRunsRequest, SearchRunsResponse,
};
use runyard_requests::auth::authentication;
use tonic::{Request, Response, Status};

use crate::context::ServerContext;

/// Implements the `Experiments` gRPC service.
#[derive(Debug, Clone)]
pub(crate) struct ExperimentsService {
    ctx: ServerContext,
}

impl ExperimentsService {
    pub(crate) fn new(ctx: ServerContext) -> Self {
        Self { ctx }
    }
}

runyard_requests::grpc_service!(
    impl Experiments for ExperimentsService {
        async fn search_runs(
            &self,
            request: Request<SearchRunsRequest>,
        ) -> Result<Response<SearchRunsResponse>, Status> {
            authentication::request_principal(&self.ctx.replicated, &request)?;
            search::search(&self.ctx, request.into_inner()).await.map(Response::new)
        }

        async fn compare_runs(
            &self,
            request: Request<CompareRunsRequest>,
        ) -> Result<Response<CompareRunsResponse>, Status> {
            authentication::request_principal(&self.ctx.replicated, &request)?;
            compare::compare(&self.ctx, request.into_inner()).await.map(Response::new)
        }
    }
);
