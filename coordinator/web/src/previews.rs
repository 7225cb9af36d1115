//! Serves the first rows of a table, the examples in which a gate's models differ, and the difference
//! between two versions of a dataset.
//!
//! All parse users' files, so a child process with limits on memory and time does the work. It asks
//! the coordinator for the chunks that it needs.

mod child;
mod dataset_diff;
mod gate_diff;
mod job;
mod media_cells;
mod media_files;
mod supervisor;
#[cfg(test)]
mod tests;

use axum::extract::{Path, Query, State};
use axum::http::HeaderMap;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse as _, Response};
use runyard_pipeline::{DatasetAt, DatasetRef};
use runyard_proto::v1::GetGateRequest;
use runyard_requests::names;
use runyard_tables::FileKind;
use tonic::Status;

pub use self::child::preview_child_main;
use runyard_requests::http_error::ApiError;

use self::dataset_diff::{ComparedVersion, DatasetDiffJob, DatasetDiffQuery};
use self::gate_diff::{DiffQuery, GateDiffJob};
use self::job::{PreviewJob, TableJob};
use crate::api;
use crate::context::WebContext;
use crate::files::{self, FileQuery};
use crate::login::authenticated_request;

pub(crate) async fn table(
    State(ctx): State<WebContext>,
    Query(query): Query<FileQuery>,
) -> Result<Response, ApiError> {
    if !FileKind::of_path(&query.path).may_be_table() {
        let problem = "only CSV, TSV, JSON, Parquet and Arrow files are read as tables";
        return Err(Status::invalid_argument(problem).into());
    }

    let (project, content) = files::find_file(&ctx, &query).await?;
    let job = TableJob {
        path: query.path,
        size: content.size,
        // The levels of chunk lists between `id` and the file's data.
        list_levels: content.list_levels,
        id: content.id,
    };
    let job = PreviewJob::Table(job);
    Ok(json_response(supervisor::run(&ctx.identity.executable, &ctx.store, &project, &job).await?))
}

pub(crate) async fn gate_diff(
    State(ctx): State<WebContext>,
    headers: HeaderMap,
    Path(target): Path<String>,
    Query(query): Query<DiffQuery>,
) -> Result<Response, ApiError> {
    let project = names::parse_project(&query.project)?;
    let request =
        authenticated_request(&headers, GetGateRequest { project: project.to_string(), target })?;
    let gate = ctx.host.models().get_gate(request).await?.into_inner();
    let job = PreviewJob::GateDiff(Box::new(GateDiffJob::new(&gate, &query)?));
    let answer = supervisor::run(&ctx.identity.executable, &ctx.store, &project, &job).await?;
    Ok(json_response(media_files::complete_diff(&ctx, project, answer).await?))
}

pub(crate) async fn dataset_diff(
    State(ctx): State<WebContext>,
    Query(query): Query<DatasetDiffQuery>,
) -> Result<Response, ApiError> {
    let project = names::parse_project(&query.project)?;
    let new = query.source.strip_prefix("dataset:").and_then(|it| it.parse::<DatasetRef>().ok());
    let new = new.ok_or_else(|| Status::invalid_argument("`source` must be dataset:NAME@N"))?;
    let old = (query.against)
        .map(|number| DatasetRef { name: new.name.clone(), at: DatasetAt::Version(number) });

    let view = api::latest_view(&ctx).await?;
    let find = |reference: &DatasetRef| -> Result<ComparedVersion, Status> {
        let version = view.state.dataset_version(&project, reference);
        let version = version.map_err(|error| Status::not_found(error.to_string()))?;
        let name = format!("{}@{}", reference.name, version.number);
        Ok(ComparedVersion { name, root: version.root, is_in_place: version.in_place.is_some() })
    };
    let job = DatasetDiffJob { new: find(&new)?, old: old.as_ref().map(find).transpose()? };
    drop(view);

    let job = PreviewJob::DatasetDiff(job);
    Ok(json_response(supervisor::run(&ctx.identity.executable, &ctx.store, &project, &job).await?))
}

fn json_response(json: String) -> Response {
    ([(CONTENT_TYPE, "application/json")], json).into_response()
}
