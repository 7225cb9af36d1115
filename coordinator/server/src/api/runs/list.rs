//! Lists a project's runs in pages, including archived runs.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use runyard_history::run_summary;
use runyard_leader::sweep::summarize_sweep;
use runyard_proto::v1::{ListRunsRequest, ListRunsResponse, Run};
use runyard_replication::StateView;
use runyard_state::{State, entity};
use runyard_types::{ProjectName, Uid};
use tonic::Status;

use crate::api::sweeps;
use crate::context::ServerContext;
use crate::grpc_status;

/// Maximum number of runs per page.
const PAGE: usize = 1_000;

/// The sort key of a run: its creation time and UID.
type RunSortKey = (u64, Uid);

/// Returns one page of runs, newest first.
pub(super) async fn page(
    ctx: &ServerContext,
    view: &StateView,
    project: ProjectName,
    request: &ListRunsRequest,
) -> Result<ListRunsResponse, Status> {
    let behind = match request.page_token.as_str() {
        "" => None,
        token => Some(order(token).ok_or_else(|| {
            Status::invalid_argument(format!("invalid page token `{token}`; restart the listing"))
        })?),
    };
    let limit = if request.limit == 0 { PAGE } else { (request.limit as usize).min(PAGE) };
    let mut found: BTreeMap<Reverse<RunSortKey>, Run> = BTreeMap::new();
    if request.all
        && let Some(archive) = view.state.archives.get(&project)
    {
        let (model, own) = (Arc::clone(&ctx.read_model), project.clone());
        // Fetch extra rows, because the read model may still have recently deleted runs.
        let count = limit + 1 + archive.deleted.map_or(0, |deleted| deleted.runs as usize);
        let rows = tokio::task::spawn_blocking(move || model.archived_runs(&own, behind, count));
        let rows = rows.await.map_err(grpc_status::task_failed("list archived runs"))?;
        let rows = rows.map_err(|error| {
            Status::unavailable(format!(
                "failed to list archived runs from the read model: {error}"
            ))
        })?;
        let shown = rows.iter().filter_map(|row| {
            let is_deleted = view.state.is_deleted(&project, &row.name.parse().ok()?);
            let order = Reverse((row.created_ms, Uid::parse(&row.uid)?));
            (!is_deleted).then_some((order, row.summary()?))
        });
        found.extend(shown);
    }
    let mut live: Vec<_> = view
        .state
        .runs
        .iter()
        .filter(|((own, _), run)| *own == project && (request.all || !run.state.is_final()))
        .map(|(_, run)| ((run.created_at.0, run.uid), run))
        .filter(|(order, _)| behind.is_none_or(|behind| *order < behind))
        .collect();
    live.sort_by_key(|(order, _)| Reverse(*order));
    // The map deduplicates a run that was archived after the view was taken.
    let shown = live.into_iter().take(limit + 1);
    found.extend(shown.map(|(order, run)| (Reverse(order), listed_run(&view.state, run))));
    let last = found.keys().nth(limit - 1).filter(|_| found.len() > limit);
    let next_page_token = last.map_or_else(String::new, |Reverse((ms, uid))| format!("{ms}.{uid}"));
    let items = found.into_values().take(limit).collect();
    Ok(ListRunsResponse { index: view.index, items, next_page_token })
}

/// Returns a run's summary, with the progress of its sweeps until it has finished.
pub(in crate::api) fn listed_run(state: &State, run: &entity::Run) -> Run {
    let mut view = run_summary::run_summary(state, run);
    for stage in run.pipeline.stages.iter().filter(|_| !run.state.is_final()) {
        if let Some(summary) = summarize_sweep(state, run, &stage.name, state.clock.wall)
            && let Some(shown) = view.stages.iter_mut().find(|it| it.name == stage.name.as_str())
        {
            shown.sweep = Some(sweeps::view::progress(&summary));
        }
    }
    view
}

fn order(token: &str) -> Option<RunSortKey> {
    let (ms, uid) = token.split_once('.')?;
    Some((ms.parse().ok()?, Uid::parse(uid)?))
}
