//! Compares runs, their parts and MLflow runs.

use std::collections::BTreeSet;

use futures::{StreamExt as _, stream};
use prost::Message as _;
use runyard_proto::v1::{CompareRunsRequest, CompareRunsResponse, ComparedRun};
use runyard_requests::grpc_status::{self, proposal_status};
use runyard_requests::names;
use runyard_tracking::TrackingSnapshot;
use runyard_transport::task::blocking;
use runyard_types::ProjectName;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::changes::run_changes;
use super::curve_query::{CurveQuery, too_large};
use super::mlflow_runs;
use super::series_uploads::upload_deadline;
use super::target::CurveTarget;
use super::task_curves::compared_tasks;
use crate::context::ServerContext;

/// The number of targets that are read at once.
const CONCURRENT_READS: usize = 4;
/// The largest response that the CLI reads.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

pub(super) async fn compare(
    ctx: &ServerContext,
    request: CompareRunsRequest,
) -> Result<CompareRunsResponse, Status> {
    let project = names::parse_project(&request.project)?;
    let query = CurveQuery::new(&request)?;
    ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    // If the MLflow data cannot be read, the error becomes a note in the response.
    let tracking_data = mlflow_runs::snapshot_or_note(&ctx.tracking.project(&project)).await;

    let deadline = upload_deadline();
    let read =
        |target: String| read_target(ctx, &project, target, &query, &tracking_data, deadline);
    let mut reads = stream::iter(request.targets).map(read).buffered(CONCURRENT_READS);
    let (mut items, mut targets, mut bytes) = (Vec::new(), Vec::new(), 0);
    while let Some(result) = reads.next().await {
        let (item, target) = match result {
            Err(status) if request.skip_unknown && is_unknown_target(&status) => {
                let unknown = Some(status.message().to_owned());
                (ComparedRun { unknown, ..ComparedRun::default() }, None)
            }
            result => result?,
        };
        // The targets of a whole comparison share only this limit.
        bytes += item.encoded_len();
        if bytes > RESPONSE_BYTES_MAX {
            return Err(too_large());
        }
        items.push(item);
        targets.push(target);
    }
    shorten_keys(&mut items);

    if request.changes || request.diffs {
        let (wants_diffs, is_whole) = (request.diffs, request.whole);
        let changes = blocking(move || run_changes(&targets, wants_diffs, is_whole)).await;
        let changes = changes.map_err(grpc_status::task_failed("compare the code"))?;
        items.iter_mut().zip(changes).for_each(|(item, changes)| item.changes = changes);
    }
    let response = CompareRunsResponse { items };
    if response.encoded_len() > RESPONSE_BYTES_MAX { Err(too_large()) } else { Ok(response) }
}

/// Returns whether a read failed because of the target's name.
fn is_unknown_target(status: &Status) -> bool {
    matches!(status.code(), Code::NotFound | Code::InvalidArgument)
}

/// Returns a target's side of the comparison, and the loaded target unless it is an MLflow run.
async fn read_target(
    ctx: &ServerContext,
    project: &ProjectName,
    target: String,
    query: &CurveQuery,
    tracking_data: &Result<TrackingSnapshot, String>,
    upload_deadline: Instant,
) -> Result<(ComparedRun, Option<CurveTarget>), Status> {
    if mlflow_runs::is_run_id(&target) {
        let compared =
            mlflow_runs::compared_run(&ctx.tracking.project(project), &target, query).await?;
        return Ok((compared, None));
    }

    let target = CurveTarget::load(ctx, project, &target, upload_deadline).await?;
    let (query, tracking_data) = (query.clone(), tracking_data.clone());
    let read = blocking(move || {
        let mut compared = compared_tasks(&target, &query, tracking_data.as_ref().ok())?;
        compared.notes.extend(tracking_data.err());
        Ok((compared, Some(target)))
    });
    read.await.map_err(grpc_status::task_failed("read curves"))?
}

/// Shortens a metric's key from `train:loss` to `loss` if only one task of its target reports it.
/// Targets that are whole runs all keep the long key if one of them needs it, so that a run that
/// failed before its second stage still lines up with the others.
fn shorten_keys(items: &mut [ComparedRun]) {
    let is_run =
        |item: &ComparedRun| item.summary.as_ref().is_some_and(|summary| summary.run.is_some());
    let repeated_in_runs: BTreeSet<String> =
        items.iter().filter(|item| is_run(item)).flat_map(repeated_names).collect();

    for item in items {
        let repeated_in_item = repeated_names(item);
        let repeated = if is_run(item) { &repeated_in_runs } else { &repeated_in_item };
        let Some(summary) = &mut item.summary else { continue };

        let mut shortened = Vec::new();
        for curve in item.curves.iter_mut().filter(|curve| !repeated.contains(&curve.name)) {
            let key = std::mem::replace(&mut curve.key, curve.name.clone());
            shortened.extend(summary.metrics.remove(&key).map(|value| (curve.name.clone(), value)));
        }
        summary.metrics.extend(shortened);
    }
}

fn repeated_names(item: &ComparedRun) -> BTreeSet<String> {
    let mut seen = BTreeSet::new();
    // One task may have several curves of a metric.
    let pairs = BTreeSet::from_iter(item.curves.iter().map(|curve| (&curve.name, &curve.task)));
    let names = pairs.into_iter().map(|(name, _)| name);
    names.filter(|name| !seen.insert(*name)).cloned().collect()
}
