//! The `/api/v1` JSON API. Each handler calls a gRPC service with the caller's own token.

use std::sync::Arc;

use axum::extract::{Path, Query, State};
use axum::http::HeaderMap;
use runyard_history::read_model::error::ReadModelError;
use runyard_history::read_model::query::RunQuery;
use runyard_history::run_summary;
use runyard_proto::v1::datasets_server::Datasets as _;
use runyard_proto::v1::fleet_server::Fleet as _;
use runyard_proto::v1::models_server::Models as _;
use runyard_proto::v1::runs_server::Runs as _;
use runyard_proto::v1::{
    GetDatasetRequest, GetDeploymentRequest, GetModelRequest, GetNodeRequest, GetRunRequest,
    ListDatasetsRequest, ListDeploymentsRequest, ListModelsRequest, ListNodesRequest,
    ListRunsRequest, ListRunsResponse, StatusRequest,
};
use runyard_replication::StateView;
use runyard_transport::task::blocking;
use runyard_types::ProjectName;
use serde::Deserialize;
use tonic::Status;

use super::json::{JsonResult, list, message};
use super::login::authenticated_request;
use crate::api::datasets::DatasetsService;
use crate::api::fleet::FleetService;
use crate::api::models::ModelsService;
use crate::api::runs::RunsService;
use crate::context::ServerContext;
use crate::grpc_status;
use crate::http_error::ApiError;

/// Maximum number of runs per page.
const PAGE_RUNS_MAX: u32 = 1_000;

/// The `project` query parameter. Empty means `default`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ProjectQuery {
    #[serde(default)]
    project: String,
}

/// The query parameters for one page of a model's or a dataset's versions.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct VersionQuery {
    project: String,
    selector: String,
    before: u64,
}

/// The query parameters for listing runs.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[derive(Default)]
pub(super) struct RunFilter {
    project: String,
    /// Whether to include finished runs.
    all: bool,
    pipeline: String,
    state: String,
    limit: u32,
    page_token: String,
}

pub(super) fn parse_project(text: &str) -> Result<ProjectName, Status> {
    if text.is_empty() {
        return Ok(ProjectName::default_project());
    }
    ProjectName::new(text).map_err(|error| Status::invalid_argument(error.to_string()))
}

pub(super) async fn latest_view(ctx: &ServerContext) -> Result<Arc<StateView>, Status> {
    ctx.replicated.linearizable_view().await.map_err(grpc_status::status)
}

pub(super) async fn status(State(ctx): State<ServerContext>, headers: HeaderMap) -> JsonResult {
    let response =
        FleetService::new(ctx).status(authenticated_request(&headers, StatusRequest {})?).await?;
    message("runyard.v1.StatusResponse", response.get_ref())
}

pub(super) async fn runs(
    State(ctx): State<ServerContext>,
    headers: HeaderMap,
    Query(filter): Query<RunFilter>,
) -> JsonResult {
    if !filter.pipeline.is_empty() || !filter.state.is_empty() {
        return search(&ctx, filter).await;
    }

    let RunFilter { project, all, limit, page_token, .. } = filter;
    let request =
        authenticated_request(&headers, ListRunsRequest { project, all, limit, page_token })?;
    let response = RunsService::new(ctx).list(request).await?;
    list("runyard.v1.ListRunsResponse", response.get_ref())
}

/// Searches the read model for runs by pipeline or state. Their details come from the replicated
/// state unless they are archived.
async fn search(ctx: &ServerContext, filter: RunFilter) -> JsonResult {
    let project = parse_project(&filter.project)?;
    let view = latest_view(ctx).await?;
    let limit = if filter.limit == 0 { PAGE_RUNS_MAX } else { filter.limit.min(PAGE_RUNS_MAX) };
    let query = RunQuery {
        pipeline: filter.pipeline,
        state: filter.state,
        before: filter.page_token,
        limit: limit as usize,
    };

    let (read_model, project_name) = (Arc::clone(&ctx.read_model), project.clone());
    let (rows, next_token) = blocking(move || read_model.runs(&project_name, &query))
        .await
        .map_err(grpc_status::task_failed("search runs"))?
        .map_err(read_model_error)?;

    let live_run = |name: &str| view.state.run(&project, &name.parse().ok()?);
    let items = rows.iter().filter_map(|row| match live_run(&row.name) {
        Some(run) => Some(run_summary::run_summary(&view.state, run)),
        None => row.summary(),
    });
    let response = ListRunsResponse {
        index: view.index,
        items: items.collect(),
        next_page_token: next_token.unwrap_or_default(),
    };
    list("runyard.v1.ListRunsResponse", &response)
}

/// Converts a read model error into an API error.
pub(super) fn read_model_error(error: ReadModelError) -> ApiError {
    let text = error.to_string();
    ApiError(match error {
        ReadModelError::Compacted { .. } => Status::out_of_range(text),
        ReadModelError::Cursor(_) => Status::invalid_argument(text),
        ReadModelError::NotReady | ReadModelError::Full => Status::unavailable(text),
        _ => {
            tracing::error!(%error, "read model query failed");
            Status::unavailable(
                "the read model is corrupt and is being rebuilt; try again in a moment",
            )
        }
    })
}

pub(super) async fn run(
    State(ctx): State<ServerContext>,
    headers: HeaderMap,
    Path(run): Path<String>,
    Query(scope): Query<ProjectQuery>,
) -> JsonResult {
    let request = authenticated_request(&headers, GetRunRequest { project: scope.project, run })?;
    message("runyard.v1.Run", RunsService::new(ctx).get(request).await?.get_ref())
}

pub(super) async fn nodes(State(ctx): State<ServerContext>, headers: HeaderMap) -> JsonResult {
    let response = FleetService::new(ctx)
        .list_nodes(authenticated_request(&headers, ListNodesRequest {})?)
        .await?;
    list("runyard.v1.ListNodesResponse", response.get_ref())
}

pub(super) async fn node(
    State(ctx): State<ServerContext>,
    headers: HeaderMap,
    Path(name): Path<String>,
) -> JsonResult {
    let response = FleetService::new(ctx)
        .get_node(authenticated_request(&headers, GetNodeRequest { name })?)
        .await?;
    message("runyard.v1.Node", response.get_ref())
}

pub(super) async fn models(
    State(ctx): State<ServerContext>,
    headers: HeaderMap,
    Query(scope): Query<ProjectQuery>,
) -> JsonResult {
    let request = authenticated_request(&headers, ListModelsRequest { project: scope.project })?;
    list(
        "runyard.v1.ListModelsResponse",
        ModelsService::new(ctx).list_models(request).await?.get_ref(),
    )
}

pub(super) async fn model(
    State(ctx): State<ServerContext>,
    headers: HeaderMap,
    Path(name): Path<String>,
    Query(VersionQuery { project, selector, before }): Query<VersionQuery>,
) -> JsonResult {
    let request =
        authenticated_request(&headers, GetModelRequest { project, name, selector, before })?;
    message("runyard.v1.Model", ModelsService::new(ctx).get_model(request).await?.get_ref())
}

pub(super) async fn datasets(
    State(ctx): State<ServerContext>,
    headers: HeaderMap,
    Query(scope): Query<ProjectQuery>,
) -> JsonResult {
    let request = authenticated_request(&headers, ListDatasetsRequest { project: scope.project })?;
    list(
        "runyard.v1.ListDatasetsResponse",
        DatasetsService::new(ctx).list(request).await?.get_ref(),
    )
}

pub(super) async fn dataset(
    State(ctx): State<ServerContext>,
    headers: HeaderMap,
    Path(name): Path<String>,
    Query(VersionQuery { project, selector, before }): Query<VersionQuery>,
) -> JsonResult {
    let request = authenticated_request(
        &headers,
        GetDatasetRequest { project, name, selector, before, limit: 0 },
    )?;
    message("runyard.v1.Dataset", DatasetsService::new(ctx).get(request).await?.get_ref())
}

pub(super) async fn deployments(
    State(ctx): State<ServerContext>,
    headers: HeaderMap,
    Query(scope): Query<ProjectQuery>,
) -> JsonResult {
    let request =
        authenticated_request(&headers, ListDeploymentsRequest { project: scope.project })?;
    list(
        "runyard.v1.ListDeploymentsResponse",
        ModelsService::new(ctx).list_deployments(request).await?.get_ref(),
    )
}

pub(super) async fn deployment(
    State(ctx): State<ServerContext>,
    headers: HeaderMap,
    Path(name): Path<String>,
    Query(scope): Query<ProjectQuery>,
) -> JsonResult {
    let request =
        authenticated_request(&headers, GetDeploymentRequest { project: scope.project, name })?;
    message(
        "runyard.v1.Deployment",
        ModelsService::new(ctx).get_deployment(request).await?.get_ref(),
    )
}
