//! Searches a project's live and archived runs, or its MLflow runs.
//!
//! Each candidate is *offered* to a [`RunSearch`], which keeps those that belong on the page.

use std::ops::ControlFlow;
use std::time::Duration;

use runyard_history::read_model::error::ReadModelError;
use runyard_history::run_summary::with_labels;
use runyard_history::run_values::RunValues;
use runyard_history::search::{RunSearch, SearchError, SearchRow};
use runyard_proto::v1::{SearchRunsRequest, SearchRunsResponse};
use runyard_requests::grpc_status::{self, proposal_status};
use runyard_requests::names;
use runyard_state::State;
use runyard_support::wall_ms;
use runyard_tracking::TrackingSnapshot;
use runyard_transport::task::blocking;
use runyard_types::ProjectName;
use tonic::Status;

use super::mlflow_runs;
use super::target::last_metric_values;
use crate::api::runs::listed_run;
use crate::context::ServerContext;

/// How often a search waits for the read model, which indexes a run shortly after it is archived.
const INDEXING_WAITS_MAX: u32 = 40;
const INDEXING_WAIT: Duration = Duration::from_millis(50);

pub(super) async fn search(
    ctx: &ServerContext,
    request: SearchRunsRequest,
) -> Result<SearchRunsResponse, Status> {
    let project = names::parse_project(&request.project)?;
    let mut search = RunSearch::new(&request, wall_ms()).map_err(invalid)?;
    let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;

    let project_tracking = ctx.tracking.project(&project);
    let mut notes = Vec::new();
    let tracking_data = if request.mlflow {
        Some(project_tracking.snapshot().await.map_err(grpc_status::tracking_status)?)
    } else {
        mlflow_runs::snapshot_or_note(&project_tracking).await.map_err(|note| notes.push(note)).ok()
    };

    let ctx = ctx.clone();
    let search_task = blocking(move || {
        match &tracking_data {
            Some(tracking_data) if request.mlflow => {
                for run in tracking_data.runs().filter(|run| !run.is_deleted()) {
                    search.offer(mlflow_runs::search_row(tracking_data, run));
                }
            }
            _ => {
                let runs =
                    ProjectRuns { ctx: &ctx, state: &view.state, project: &project, tracking_data };
                runs.offer_live(&mut search);
                notes.extend(runs.offer_archived(&mut search).map_err(|error| {
                    Status::unavailable(format!("failed to search archived runs: {error}"))
                })?);
            }
        }

        let mut page = search.finish().map_err(|error| match notes.first() {
            // The search may name a parameter or metric that only the missing data has.
            Some(note) => Status::failed_precondition(format!("{error} (but {note})")),
            None => invalid(error),
        })?;

        let runs = page.items.iter_mut().filter_map(|item| item.run.as_mut());
        notes.extend(ctx.gated_metrics.add_metrics(&ctx.store, &project, runs));
        Ok(SearchRunsResponse { index: view.index, notes, ..page })
    });
    search_task.await.map_err(grpc_status::task_failed("search runs"))?
}

fn invalid(error: SearchError) -> Status {
    Status::invalid_argument(error.to_string())
}

/// The pipeline runs of a project.
struct ProjectRuns<'a> {
    ctx: &'a ServerContext,
    state: &'a State,
    project: &'a ProjectName,
    tracking_data: Option<TrackingSnapshot>,
}

impl ProjectRuns<'_> {
    fn offer(&self, mut row: SearchRow, search: &mut RunSearch) {
        if let Some(tracking_data) = &self.tracking_data {
            mlflow_runs::add_logged_params(tracking_data, &mut row.values);
        }
        search.offer(row);
    }

    fn offer_live(&self, search: &mut RunSearch) {
        for run in self.state.runs.values().filter(|run| run.project == *self.project) {
            if !run.state.is_final() || search.needs_finished_runs() {
                let tasks = self.state.tasks_of(run).map(|task| &**task);
                let values = RunValues::of_run(run, tasks, |task| {
                    last_metric_values(&self.ctx.soft_state, task)
                });
                self.offer(SearchRow::of_run(listed_run(self.state, run), values), search);
            }
        }
    }

    /// Offers the runs that are archived in this state. Returns a note if some may be missing.
    fn offer_archived(&self, search: &mut RunSearch) -> Result<Option<String>, ReadModelError> {
        let Some(archive) = self.state.archives.get(self.project) else { return Ok(None) };
        if !search.needs_finished_runs() {
            return Ok(None);
        }

        let read_model = &self.ctx.read_model;
        let is_indexed = || {
            read_model
                .archive_indexed_to(self.project)
                .is_ok_and(|indexed_to| indexed_to >= archive.end)
        };
        let is_fully_indexed = (0..INDEXING_WAITS_MAX).any(|_| {
            is_indexed() || {
                std::thread::sleep(INDEXING_WAIT);
                false
            }
        });

        read_model.visit_archived_runs(self.project, |row| {
            // `target` is the run's name.
            // The read model may have runs that were deleted, or archived after this state.
            if row.message.target.parse().is_ok_and(|name| archive.has(&name))
                && let Some(run) = row.message.run
            {
                self.offer(SearchRow::of_run(with_labels(self.state, run), row.values), search);
            }
            if search.needs_finished_runs() {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })?;

        Ok((!is_fully_indexed).then(|| {
            "some archived runs are not indexed; try again, or run `runyard storage check`".into()
        }))
    }
}
