//! Serves one worker's log by line number: windows, searches and the whole file.

mod assembler;
mod index;
mod live_tail;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use axum::extract::{Path, Query, State};
use axum::response::Response;
use axum::{Extension, Json};
use bytes::Bytes;
use futures::StreamExt as _;
use runyard_blobs::manifest_chain::segments_from;
use runyard_proto::v1::LogRecord;
use runyard_requests::names;
use runyard_transport::task::{self, blocking};
use runyard_types::WorkerKey;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use self::assembler::dropped_mark;
use self::index::LogIndex;
pub(crate) use self::live_tail::LiveTails;
use runyard_requests::auth::authorization::AuthzContext;
use runyard_requests::grpc_status;
use runyard_requests::http_error::{API_VERSION, ApiError};

use crate::context::WebContext;
use crate::json::JsonResult;
use crate::sources::{self, LogSource};
use crate::{api, download};

/// The default and the maximum for both the lines of a window and the matches of a search.
const COUNT_DEFAULT: usize = 500;
const COUNT_MAX: usize = 2_000;
const SEARCH_TEXT_BYTES_MAX: usize = 1_000;

/// The query parameters of the three routes.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct LogQuery {
    project: String,
    /// The worker's rank.
    worker: Option<u32>,
    /// A line number, counted from 0, or from the end if it is negative.
    from: i64,
    /// The number of lines in a window.
    count: Option<usize>,
    /// The text to search for, and the number of matches after which the search stops.
    text: String,
    limit: Option<usize>,
    show: LineChoice,
}

/// Which of a log's lines a request is about.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum LineChoice {
    #[default]
    All,
    /// Those that are not of the stage's server.
    Command,
    /// Those that `runyard why` shows. Only a window has them.
    Failure,
}

pub(crate) async fn window(
    State(ctx): State<WebContext>,
    Extension(tails): Extension<Arc<LiveTails>>,
    Path(target): Path<String>,
    Query(query): Query<LogQuery>,
) -> JsonResult {
    let count = checked_count("count", query.count)?;
    let (from, show) = (query.from, query.show);
    read(&ctx, &tails, &target, &query, move |log| {
        let total = log.line_count()?;
        let from = line_number(from, total);
        let lines = match show {
            LineChoice::All | LineChoice::Command => log.window(from, count)?,
            LineChoice::Failure => log.failure(total, count)?,
        };
        Ok(json!({ "total": total, "from": from, "lines": lines }))
    })
    .await
}

pub(crate) async fn search(
    State(ctx): State<WebContext>,
    Extension(tails): Extension<Arc<LiveTails>>,
    Path(target): Path<String>,
    Query(query): Query<LogQuery>,
) -> JsonResult {
    let limit = checked_count("limit", query.limit)?.max(1);
    let from = query.from;
    if !(1..=SEARCH_TEXT_BYTES_MAX).contains(&query.text.len()) {
        let problem = format!("`text` must have 1 to {SEARCH_TEXT_BYTES_MAX} bytes");
        return Err(Status::invalid_argument(problem).into());
    }

    let text = query.text.clone();
    read(&ctx, &tails, &target, &query, move |log| {
        let (matches, next_line) =
            log.search(&text, line_number(from, log.line_count()?), limit)?;
        Ok(json!({ "matches": matches, "next_from": next_line }))
    })
    .await
}

pub(crate) async fn file(
    State(ctx): State<WebContext>,
    Extension(authorization): Extension<AuthzContext>,
    Path(target): Path<String>,
    Query(query): Query<LogQuery>,
) -> Result<Response, ApiError> {
    let (ctx, source) = resolve(&ctx, &target, &query).await?;
    let worker = match source {
        LogSource::Worker(worker) => worker,
        LogSource::Missing { reason, .. } => return Err(Status::not_found(reason).into()),
    };

    let name = format!("{worker}.log").replace(['/', ':'], "-");
    let (sender, receiver) = mpsc::channel(16);
    let content = ReceiverStream::new(receiver).map(|record: Result<LogRecord, Status>| {
        record.map(|record| match record.cut_bytes {
            0 => record.data,
            dropped_bytes => {
                Bytes::from([&record.data[..], dropped_mark(dropped_bytes).as_bytes()].concat())
            }
        })
    });
    let media_type = None;
    let response = download::respond(&ctx, authorization, &name, media_type, content)?;

    drop(task::spawn("log-download", async move {
        if let Err(status) = ctx.host.read_log(worker.clone(), 0, &sender).await {
            let _ = sender.send(Err(status)).await;
        } else if let Some(mark) = disconnected_mark(&ctx, &worker) {
            let _ = sender.send(Ok(LogRecord { data: mark.into(), ..Default::default() })).await;
        }
    }));
    Ok(response)
}

/// Returns the warning that ends a download if the log is incomplete and its node is disconnected.
fn disconnected_mark(ctx: &WebContext, key: &WorkerKey) -> Option<String> {
    let view = ctx.replicated.local_view();
    let (_, worker) = view.state.worker(key)?;
    let node = &worker.node;
    (!worker.log.complete && !ctx.host.is_connected(node))
        .then(|| format!("\n[… node {node} is not connected; newer output may be missing]\n"))
}

/// Returns the log that a request names, and a context whose views hold its run even if archived.
async fn resolve(
    ctx: &WebContext,
    target: &str,
    query: &LogQuery,
) -> Result<(WebContext, LogSource), Status> {
    let project = names::parse_project(&query.project)?;
    let ctx = ctx.host.with_archived(&query.project, target).await?;
    let view = api::latest_view(&ctx).await?;
    let source = sources::resolve_log(&view.state, &project, target, query.worker)?;
    Ok((ctx, source))
}

/// Runs `build_response` on the log as it is now, and adds the log's status to the object that it returns.
async fn read(
    ctx: &WebContext,
    tails: &LiveTails,
    target: &str,
    query: &LogQuery,
    build_response: impl FnOnce(&LogIndex<'_>) -> Result<Value, Status> + Send + 'static,
) -> JsonResult {
    let (ctx, source) = resolve(ctx, target, query).await?;
    let (manifest, live_segments, note, is_complete) = match source {
        LogSource::Missing { reason, is_final } => (None, Vec::new(), reason, is_final),
        LogSource::Worker(key) => {
            let worker =
                ctx.replicated.local_view().state.worker(&key).map(|(_, worker)| worker.clone());
            let worker = worker.ok_or_else(|| Status::not_found(format!("{key} not found")))?;
            let (live_segments, note) = if worker.log.complete {
                Default::default()
            } else {
                tails.read(&*ctx.host, &key, &worker).await?
            };
            (worker.log.manifest, live_segments, note, worker.log.complete)
        }
    };

    let store = Arc::clone(&ctx.store);
    let project = names::parse_project(&query.project)?;
    let permit = ctx.auth.admission.acquire_processing_permit().await?;
    let hides_server = query.show == LineChoice::Command;
    let value = blocking(move || {
        let _permit = permit;
        let sealed = segments_from(&store, &project, manifest, 0)
            .map_err(grpc_status::manifest_chain_status)?;
        let load = |digest| store.get_blob(&project, &digest).map_err(grpc_status::store_status);
        let log = LogIndex::new(&sealed, live_segments, &load);
        let log = if hides_server { log.without_server()? } else { log };
        build_response(&log)
    });
    let mut value = value.await.map_err(grpc_status::task_failed("read the log"))??;

    value["api_version"] = API_VERSION.into();
    value["is_complete"] = is_complete.into();
    value["note"] = note.into();
    Ok(Json(value))
}

fn line_number(from: i64, total: u64) -> u64 {
    u64::try_from(from).unwrap_or_else(|_| total.saturating_add_signed(from))
}

fn checked_count(name: &str, count: Option<usize>) -> Result<usize, Status> {
    match count.unwrap_or(COUNT_DEFAULT) {
        count @ ..=COUNT_MAX => Ok(count),
        _ => Err(Status::invalid_argument(format!("`{name}` must be at most {COUNT_MAX}"))),
    }
}
