//! The `/api/v1` JSON API. Each handler calls a gRPC service with the caller's own token.

use std::sync::Arc;

use axum::extract::{Path, Query, State};
use axum::http::HeaderMap;
use runyard_history::read_model::error::ReadModelError;
use runyard_history::read_model::query::RunQuery;
use runyard_history::run_summary;
use runyard_proto::v1::{
    GetDatasetRequest, GetDeploymentRequest, GetModelRequest, GetNodeRequest, GetRunRequest,
    ListDatasetsRequest, ListDeploymentsRequest, ListModelsRequest, ListNodesRequest,
    ListRunsRequest, ListRunsResponse, StatusRequest,
};
use runyard_replication::StateView;
use runyard_requests::http_error::ApiError;
use runyard_requests::{grpc_status, names};
use runyard_transport::task::blocking;
use serde::Deserialize;
use tonic::Status;

use crate::context::WebContext;
use crate::json::{JsonResult, list_response, message_response};
use crate::login::authenticated_request;

/// Maximum number of runs per page.
const PAGE_RUNS_MAX: u32 = 1_000;

/// The `project` query parameter. Empty means `default`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ProjectQuery {
    #[serde(default)]
    pub(crate) project: String,
}

/// The query parameters for one page of a model's or a dataset's versions.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct VersionQuery {
    project: String,
    /// A version number or an alias.
    selector: String,
    /// The page holds versions with lower numbers than this. 0 starts at the newest.
    before: u64,
}

/// The query parameters for listing runs.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[derive(Default)]
pub(crate) struct RunFilter {
    project: String,
    /// Whether to include finished runs.
    all: bool,
    pipeline: String,
    state: String,
    limit: u32,
    page_token: String,
}

pub(crate) async fn latest_view(ctx: &WebContext) -> Result<Arc<StateView>, Status> {
    ctx.replicated.linearizable_view().await.map_err(grpc_status::proposal_status)
}

pub(crate) async fn status(State(ctx): State<WebContext>, headers: HeaderMap) -> JsonResult {
    let response =
        ctx.host.fleet().status(authenticated_request(&headers, StatusRequest {})?).await?;
    message_response("runyard.v1.StatusResponse", response.get_ref())
}

pub(crate) async fn runs(
    State(ctx): State<WebContext>,
    headers: HeaderMap,
    Query(filter): Query<RunFilter>,
) -> JsonResult {
    if !filter.pipeline.is_empty() || !filter.state.is_empty() {
        return search(&ctx, filter).await;
    }

    let RunFilter { project, all, limit, page_token, .. } = filter;
    let request =
        authenticated_request(&headers, ListRunsRequest { project, all, limit, page_token })?;
    let response = ctx.host.runs().list(request).await?;
    list_response("runyard.v1.ListRunsResponse", response.get_ref())
}

/// Searches the read model for runs by pipeline or state. Their details come from the replicated
/// state unless they are archived.
async fn search(ctx: &WebContext, filter: RunFilter) -> JsonResult {
    let project = names::parse_project(&filter.project)?;
    let view = latest_view(ctx).await?;
    let limit = if filter.limit == 0 { PAGE_RUNS_MAX } else { filter.limit.min(PAGE_RUNS_MAX) };
    let query = RunQuery {
        pipeline: filter.pipeline,
        state: filter.state,
        before: filter.page_token,
        limit: limit as usize,
    };

    let (read_model, project_name) = (Arc::clone(&ctx.history.read_model), project.clone());
    let (rows, next_token) = blocking(move || read_model.runs(&project_name, &query))
        .await
        .map_err(grpc_status::task_failed("search runs"))?
        .map_err(read_model_error)?;

    let live_run = |name: &str| view.state.run(&project, &name.parse().ok()?);
    let items = rows.iter().filter_map(|row| match live_run(&row.name) {
        Some(run) => Some(run_summary::run_summary(&view.state, run)),
        None => Some(run_summary::with_labels(&view.state, row.summary()?)),
    });
    let response = ListRunsResponse {
        index: view.index,
        items: items.collect(),
        next_page_token: next_token.unwrap_or_default(),
    };
    list_response("runyard.v1.ListRunsResponse", &response)
}

/// Converts a read model error into an API error.
pub(crate) fn read_model_error(error: ReadModelError) -> ApiError {
    let text = error.to_string();
    ApiError(match error {
        ReadModelError::Compacted { .. } => Status::out_of_range(text),
        ReadModelError::UnknownCursor(_) => Status::invalid_argument(text),
        ReadModelError::NotReady | ReadModelError::DiskFull => Status::unavailable(text),
        _ => {
            tracing::error!(%error, "read model query failed");
            Status::unavailable(
                "the read model is corrupt and is being rebuilt; try again in a moment",
            )
        }
    })
}

pub(crate) async fn run(
    State(ctx): State<WebContext>,
    headers: HeaderMap,
    Path(run): Path<String>,
    Query(scope): Query<ProjectQuery>,
) -> JsonResult {
    let request = authenticated_request(&headers, GetRunRequest { project: scope.project, run })?;
    message_response("runyard.v1.Run", ctx.host.runs().get(request).await?.get_ref())
}

pub(crate) async fn nodes(State(ctx): State<WebContext>, headers: HeaderMap) -> JsonResult {
    let response =
        ctx.host.fleet().list_nodes(authenticated_request(&headers, ListNodesRequest {})?).await?;
    list_response("runyard.v1.ListNodesResponse", response.get_ref())
}

pub(crate) async fn node(
    State(ctx): State<WebContext>,
    headers: HeaderMap,
    Path(name): Path<String>,
) -> JsonResult {
    let response = ctx
        .host
        .fleet()
        .get_node(authenticated_request(&headers, GetNodeRequest { name })?)
        .await?;
    message_response("runyard.v1.Node", response.get_ref())
}

pub(crate) async fn models(
    State(ctx): State<WebContext>,
    headers: HeaderMap,
    Query(scope): Query<ProjectQuery>,
) -> JsonResult {
    let request = authenticated_request(&headers, ListModelsRequest { project: scope.project })?;
    list_response(
        "runyard.v1.ListModelsResponse",
        ctx.host.models().list_models(request).await?.get_ref(),
    )
}

pub(crate) async fn model(
    State(ctx): State<WebContext>,
    headers: HeaderMap,
    Path(name): Path<String>,
    Query(VersionQuery { project, selector, before }): Query<VersionQuery>,
) -> JsonResult {
    let request =
        authenticated_request(&headers, GetModelRequest { project, name, selector, before })?;
    message_response("runyard.v1.Model", ctx.host.models().get_model(request).await?.get_ref())
}

pub(crate) async fn datasets(
    State(ctx): State<WebContext>,
    headers: HeaderMap,
    Query(scope): Query<ProjectQuery>,
) -> JsonResult {
    let request = authenticated_request(&headers, ListDatasetsRequest { project: scope.project })?;
    list_response(
        "runyard.v1.ListDatasetsResponse",
        ctx.host.datasets().list(request).await?.get_ref(),
    )
}

pub(crate) async fn dataset(
    State(ctx): State<WebContext>,
    headers: HeaderMap,
    Path(name): Path<String>,
    Query(VersionQuery { project, selector, before }): Query<VersionQuery>,
) -> JsonResult {
    let request = authenticated_request(
        &headers,
        // A `limit` of 0 asks for as many versions as fit in a response.
        GetDatasetRequest { project, name, selector, before, limit: 0 },
    )?;
    message_response("runyard.v1.Dataset", ctx.host.datasets().get(request).await?.get_ref())
}

pub(crate) async fn deployments(
    State(ctx): State<WebContext>,
    headers: HeaderMap,
    Query(scope): Query<ProjectQuery>,
) -> JsonResult {
    let request =
        authenticated_request(&headers, ListDeploymentsRequest { project: scope.project })?;
    list_response(
        "runyard.v1.ListDeploymentsResponse",
        ctx.host.models().list_deployments(request).await?.get_ref(),
    )
}

pub(crate) async fn deployment(
    State(ctx): State<WebContext>,
    headers: HeaderMap,
    Path(name): Path<String>,
    Query(scope): Query<ProjectQuery>,
) -> JsonResult {
    let request = authenticated_request(
        &headers,
        GetDeploymentRequest { project: scope.project, name, ..Default::default() },
    )?;
    message_response(
        "runyard.v1.Deployment",
        ctx.host.models().get_deployment(request).await?.get_ref(),
    )
}
