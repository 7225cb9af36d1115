//! Finds the tasks and the series behind a target, whether its run is live, archived or cached.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use runyard_history::curves::{AttemptSelection, CurveError, CurveReader, TaskCurves};
use runyard_history::run_values::producing_attempt;
use runyard_leader::soft_state::LeaderSoftState;
use runyard_replication::StateView;
use runyard_requests::grpc_status;
use runyard_requests::names::{self, ResolvedTarget};
use runyard_state::State;
use runyard_state::entity::Task;
use runyard_support::wall_ms;
use runyard_types::{AttemptKey, ProjectName, RunName, TimestampMs, WorkerKey};
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use super::series_uploads::{MissingUpload, missing_upload};
use crate::context::ServerContext;

/// Maximum number of runs that are loaded for the cached tasks of one target.
const PRODUCERS_MAX: usize = 32;

/// A run, stage, task, attempt or worker, with everything loaded that its curves need.
#[derive(Debug)]
pub(in crate::api) struct CurveTarget {
    pub(in crate::api) ctx: ServerContext,
    project: ProjectName,
    text: String,
    view: Arc<StateView>,
    /// Views with the runs that produced the results of cached tasks, or inherited checkpoints.
    producers: BTreeMap<RunName, Arc<StateView>>,
    /// The producers beyond [`PRODUCERS_MAX`].
    unread_producers: BTreeSet<RunName>,
}

impl CurveTarget {
    /// Loads the target `text` once its ended tasks have uploaded their series, or at `upload_deadline`.
    pub(in crate::api) async fn load(
        ctx: &ServerContext,
        project: &ProjectName,
        text: &str,
        upload_deadline: Instant,
    ) -> Result<Self, Status> {
        let mut changes = ctx.replicated.watch();
        loop {
            changes.mark_unchanged();
            let target = Self::load_current(ctx, project, text).await?;

            let may_wait = target.expects_upload()? && Instant::now() < upload_deadline;
            if !may_wait
                || !matches!(timeout_at(upload_deadline, changes.changed()).await, Ok(Ok(())))
            {
                return Ok(target);
            }
        }
    }

    /// Loads the target `text` from the local state and the archive.
    async fn load_current(
        ctx: &ServerContext,
        project: &ProjectName,
        text: &str,
    ) -> Result<Self, Status> {
        let view = ctx.with_archived(project.as_str(), text).await?.replicated.local_view();
        let tasks = names::resolve_target(&view.state, project, text)?.tasks(&view.state);
        let mut runs: BTreeSet<RunName> = tasks
            .iter()
            .filter(|task| !task.result.metrics.is_empty())
            .filter_map(|task| producing_attempt(task)?.task.run().cloned())
            .collect();
        let own_run = tasks.first().and_then(|task| task.key.run());
        runs.extend(own_run.map(|run| resumed_runs(&view.state, project, run)).unwrap_or_default());

        let mut producers = BTreeMap::new();
        for _ in 0..PRODUCERS_MAX {
            let Some(run) = runs.pop_last() else { break };
            // Without its producer, a task still has its last values, and gets a note.
            if let Ok(producer_ctx) = ctx.with_archived(project.as_str(), &run.to_string()).await {
                let producer_view = producer_ctx.replicated.local_view();
                runs.extend(resumed_runs(&producer_view.state, project, &run));
                producers.insert(run, producer_view);
                runs.retain(|run| !producers.contains_key(run));
            }
        }

        Ok(Self {
            ctx: ctx.clone(),
            project: project.clone(),
            text: text.into(),
            view,
            producers,
            unread_producers: runs,
        })
    }

    pub(in crate::api) fn state(&self) -> &State {
        &self.view.state
    }

    pub(in crate::api) fn resolve(&self) -> Result<ResolvedTarget<'_>, Status> {
        names::resolve_target(self.state(), &self.project, &self.text)
    }

    pub(in crate::api) fn reader(&self) -> CurveReader<'_> {
        CurveReader { store: &self.ctx.store, cache: &self.ctx.metric_summaries }
    }

    /// Returns a task's curves, and notes about what is missing from them. Blocks.
    pub(in crate::api) fn curves(
        &self,
        task: &Task,
        selection: AttemptSelection,
    ) -> Result<(TaskCurves, Vec<String>), Status> {
        let (state, source, selection) = match self.series_source(task, selection) {
            Ok(source) => source,
            Err(producer) => {
                let is_unread =
                    producer.task.run().is_some_and(|run| self.unread_producers.contains(run));
                let cause = if is_unread {
                    format!("one request reads only {PRODUCERS_MAX} earlier runs; request it alone")
                } else {
                    format!("{producer} is gone")
                };
                let note = (!task.result.metrics.is_empty()).then(|| {
                    format!("{} has only last values: it is cached, and {cause}", task.key)
                });
                return Ok((TaskCurves::default(), Vec::from_iter(note)));
            }
        };

        let state_with = |run: &RunName| self.producers.get(run).map(|view| &*view.state);
        let curves = self.reader().read_across_runs(state, source, selection, &state_with);
        let curves = curves.map_err(curve_error_to_status)?;

        let mut notes = Vec::from_iter(curves.expiry_reason.as_ref().map(|reason| {
            if curves.metrics.is_empty() {
                format!("the metric series of {} have {reason}", source.key)
            } else {
                format!("the series of earlier attempts of {} have {reason}", source.key)
            }
        }));
        if curves.is_thinned {
            notes.push(format!(
                "the series of {} were too long and are thinned; their spikes and last points are kept",
                source.key
            ));
        }
        if curves.has_omitted_curves {
            notes.push(format!(
                "{} logged too many curves, and the later ones are left out; log fewer metrics or runs",
                source.key
            ));
        }
        if missing_upload(state, source, selection, TimestampMs(wall_ms())).is_some() {
            notes.push(format!(
                "the series of {} lack their last points, which its node has not uploaded",
                source.key
            ));
        }
        Ok((curves, notes))
    }

    /// Returns whether more points are about to arrive for one of the target's ended tasks.
    fn expects_upload(&self) -> Result<bool, Status> {
        let resolved = self.resolve()?;
        let (selection, now) = (attempt_selection(&resolved), TimestampMs(wall_ms()));

        let tasks = resolved.tasks(self.state()).into_iter();
        let mut sources = tasks.filter_map(|task| self.series_source(task, selection).ok());
        Ok(sources.any(|(state, source, selection)| {
            missing_upload(state, source, selection, now) == Some(MissingUpload::Expected)
        }))
    }

    /// Returns the task and the attempts that logged the series of `task`: its own, or its producer's if
    /// it is cached. Fails with the producing attempt if that is gone.
    fn series_source<'a>(
        &'a self,
        task: &'a Task,
        selection: AttemptSelection,
    ) -> Result<(&'a State, &'a Task, AttemptSelection), AttemptKey> {
        match producing_attempt(task) {
            Some(key) if selection == AttemptSelection::Latest => {
                let selection = AttemptSelection::EndingWith(key.number);
                let (state, producer) = self.producer(task, &key).ok_or(key)?;
                Ok((state, producer, selection))
            }
            _ => Ok((self.state(), task, selection)),
        }
    }

    fn producer(&self, cached_task: &Task, key: &AttemptKey) -> Option<(&State, &Task)> {
        let state = &self.producers.get(key.task.run()?)?.state;
        let (task, _) = state.attempt(key)?;
        // After a restore from a backup, the name may belong to another run.
        (task.content_key == cached_task.content_key).then_some((state, task))
    }
}

/// Returns the runs that saved the checkpoints which `run` inherits.
fn resumed_runs(state: &State, project: &ProjectName, run: &RunName) -> Vec<RunName> {
    let points = state.run(project, run).into_iter().flat_map(|run| run.pinned_checkpoints());
    let attempts = points.flat_map(|point| point.saving_attempts());
    attempts.filter_map(|attempt| attempt.task.run().cloned()).collect()
}

/// Returns the attempts whose series a target means.
pub(in crate::api) fn attempt_selection(target: &ResolvedTarget<'_>) -> AttemptSelection {
    match target {
        ResolvedTarget::Attempt(_, number) => AttemptSelection::Only(*number),
        ResolvedTarget::Worker(_, number, rank) => AttemptSelection::Worker(*number, *rank),
        _ => AttemptSelection::Latest,
    }
}

/// Returns whether the task's own last values belong to `selection`.
pub(in crate::api) fn selection_has_last_values(task: &Task, selection: AttemptSelection) -> bool {
    let last = if task.cached { None } else { task.attempts.last() };
    match selection {
        AttemptSelection::Latest => true,
        AttemptSelection::Only(number) | AttemptSelection::EndingWith(number) => {
            last.is_some_and(|last| last.number == number)
        }
        AttemptSelection::Worker(number, _) => {
            last.is_some_and(|last| last.number == number && last.workers.len() == 1)
        }
    }
}

/// Returns a task's last value of each metric: from its agents while it runs, or else its result.
pub(super) fn last_metric_values<'a>(
    soft_state: &LeaderSoftState,
    task: &'a Task,
) -> Cow<'a, BTreeMap<String, f64>> {
    let Some(attempt) = task.attempts.last().filter(|attempt| attempt.outcome.is_none()) else {
        return Cow::Borrowed(&task.result.metrics);
    };

    let has_resumed =
        attempt.checkpoints.as_ref().is_some_and(|progress| progress.resumed_from.is_some());
    let mut values = if has_resumed { task.result.metrics.clone() } else { BTreeMap::new() };
    let key = AttemptKey { task: task.key.clone(), number: attempt.number };
    // The lowest rank that reports a metric counts, so it comes last.
    for rank in (0..attempt.workers.len() as u32).rev() {
        if let Some(report) = soft_state.worker_report(&WorkerKey { attempt: key.clone(), rank }) {
            values.extend(report.metrics);
        }
    }
    Cow::Owned(values)
}

pub(in crate::api) fn curve_error_to_status(error: CurveError) -> Status {
    match error {
        CurveError::Manifest(error) => grpc_status::manifest_chain_status(error),
        CurveError::Store(error) => grpc_status::store_status(error),
        CurveError::Segment(error) => Status::data_loss(error.to_string()),
    }
}
