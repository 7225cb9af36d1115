//! Lists a project's runs in pages, including archived runs.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use runyard_history::run_summary;
use runyard_leader::sweep::summarize_sweep;
use runyard_proto::v1::{ListRunsRequest, ListRunsResponse, Run};
use runyard_replication::StateView;
use runyard_requests::grpc_status;
use runyard_state::{State, entity};
use runyard_transport::task::blocking;
use runyard_types::{ProjectName, Uid};
use tonic::Status;

use crate::api::sweeps;
use crate::context::ServerContext;

/// Maximum number of runs per page.
const PAGE_RUNS_MAX: usize = 1_000;

/// The sort key of a run: its creation time and UID.
type RunSortKey = (u64, Uid);

/// Returns one page of runs, newest first.
pub(super) async fn page(
    ctx: &ServerContext,
    view: &StateView,
    project: ProjectName,
    request: &ListRunsRequest,
) -> Result<ListRunsResponse, Status> {
    let older_than = match request.page_token.as_str() {
        "" => None,
        token => Some(parse_page_token(token).ok_or_else(|| {
            Status::invalid_argument(format!("invalid page token `{token}`; restart the listing"))
        })?),
    };
    let limit = if request.limit == 0 {
        PAGE_RUNS_MAX
    } else {
        (request.limit as usize).min(PAGE_RUNS_MAX)
    };

    let mut runs: BTreeMap<Reverse<RunSortKey>, Run> = BTreeMap::new();
    if request.all
        && let Some(archive) = view.state.archives.get(&project)
    {
        let read_model = Arc::clone(&ctx.read_model);
        let run_project = project.clone();
        // Fetch extra rows, because the read model may still have recently deleted runs.
        let count = limit + 1 + archive.deleted.map_or(0, |deleted| deleted.runs as usize);
        let rows = blocking(move || read_model.archived_runs(&run_project, older_than, count));
        let rows = rows.await.map_err(grpc_status::task_failed("list archived runs"))?;
        let rows = rows.map_err(|error| {
            Status::unavailable(format!(
                "failed to list archived runs from the read model: {error}"
            ))
        })?;

        let archived_runs = rows.iter().filter_map(|row| {
            let is_deleted = view.state.is_deleted(&project, &row.name.parse().ok()?);
            let sort_key = Reverse((row.created_ms, Uid::parse(&row.uid)?));
            (!is_deleted)
                .then_some((sort_key, run_summary::with_labels(&view.state, row.summary()?)))
        });
        runs.extend(archived_runs);
    }

    let mut live_runs: Vec<_> = view
        .state
        .runs
        .iter()
        .filter(|((run_project, _), run)| {
            *run_project == project && (request.all || !run.state.is_final())
        })
        .map(|(_, run)| ((run.created_at.0, run.uid), run))
        .filter(|(sort_key, _)| older_than.is_none_or(|older_than| *sort_key < older_than))
        .collect();
    live_runs.sort_by_key(|(sort_key, _)| Reverse(*sort_key));
    // The map deduplicates a run that was archived after the view was taken.
    let newest = live_runs.into_iter().take(limit + 1);
    for (sort_key, run) in newest {
        let mut listed = listed_run(&view.state, run);
        // Only the leader's memory has the lookups. Those of a run that has just ended may remain.
        if listed.reason.is_empty() && !run.state.is_final() {
            let lookup = ctx.fingerprint_lookups.describe_underway(&project, &run.name);
            listed.reason = lookup.unwrap_or_default();
        }
        runs.insert(Reverse(sort_key), listed);
    }

    let page_end = if runs.len() > limit { runs.keys().nth(limit - 1) } else { None };
    let next_page_token = page_end
        .map_or_else(String::new, |Reverse((created_ms, uid))| format!("{created_ms}.{uid}"));
    let items = runs.into_values().take(limit).collect();
    Ok(ListRunsResponse { index: view.index, items, next_page_token })
}

/// Returns a run's summary, with the progress of its sweeps until it has finished.
pub(in crate::api) fn listed_run(state: &State, run: &entity::Run) -> Run {
    let mut view = run_summary::run_summary(state, run);
    if run.state.is_final() {
        return view;
    }

    for stage in &run.pipeline.stages {
        if let Some(summary) = summarize_sweep(state, run, &stage.name, state.clock.wall)
            && let Some(stage_view) =
                view.stages.iter_mut().find(|stage_view| stage_view.name == stage.name.as_str())
        {
            stage_view.sweep = Some(sweeps::view::progress(&summary));
        }
    }
    view
}

fn parse_page_token(token: &str) -> Option<RunSortKey> {
    let (created_ms, uid) = token.split_once('.')?;
    Some((created_ms.parse().ok()?, Uid::parse(uid)?))
}
