//! Removes archived runs and old events from the state. The proposer must first have made their
//! archive segment durable.
//!
//! A worker's log or metrics are *sealed* as far as they are in the blob store.

use std::sync::Arc;

use runyard_planted::{Bug, planted};
use runyard_types::{Digest, DurationMs, ProjectName, RunName, encode};

use crate::command::ArchiveRuns;
use crate::entity::{Archive, Attempt, Run, SealProgress, Task};
use crate::error::CommandError;
use crate::event::Event;
use crate::state::{CommandReply, State};

/// How long archiving waits for a worker's metrics to be sealed. An agent normally seals them soon
/// after the log.
const METRICS_SEAL_TIMEOUT: DurationMs = DurationMs(10 * 60_000);

/// Maximum number of tasks reallocated at once, which takes a few milliseconds. This covers all
/// tasks that remain after archiving, unless a single remaining run has more.
const REALLOCATED_TASKS_MAX: usize = 5_000;

impl State {
    /// Applies `ArchiveRuns`. The runs share one segment, so either all of them are removed or
    /// none. `from..to` is the segment's range in the archive, and `events_to` its last event.
    pub(crate) fn archive_runs(
        &mut self,
        command: ArchiveRuns,
    ) -> Result<CommandReply, CommandError> {
        let ArchiveRuns {
            project,
            runs,
            copied_digest,
            events_to,
            from,
            to,
            manifest,
            replicas,
            base_manifest,
        } = command;
        let existing = self.archives.get(&project);
        let mut archive =
            existing.map_or_else(Archive::default, |existing| Archive::clone(existing));
        if base_manifest.is_some() && base_manifest != archive.manifest {
            return Err(CommandError::precondition(format!(
                "the archive of {project} was rewritten concurrently"
            )));
        }
        if archive.end != from || to <= from {
            return Err(CommandError::precondition(format!(
                "cannot append range {from} to {to}: the archive of {project} ends at {}",
                archive.end
            )));
        }

        for name in &runs {
            let run =
                self.run(&project, name).ok_or_else(|| CommandError::not_found("run", name))?;
            if !self.is_run_archivable(run) && !planted(Bug::ArchiveDropsLive) {
                return Err(CommandError::precondition(format!(
                    "cannot archive run {name}: it still has pending work"
                )));
            }
        }
        if self.archived_runs_digest(&project, &runs) != copied_digest
            && !planted(Bug::ArchiveDropsLive)
        {
            return Err(CommandError::precondition(
                "a run was retried or received more metrics after it was copied to the archive",
            ));
        }
        for replica in &replicas {
            self.check_replica_archivable(&project, replica)?;
        }

        for name in &runs {
            self.move_run_to_archive(&project, name, &mut archive);
        }
        if !runs.is_empty() {
            self.defragment_tasks(&project);
        }
        for replica in replicas {
            self.remove_archived_replica(replica);
        }

        archive.manifest = Some(manifest);
        archive.end = to;
        archive.events_to = archive.events_to.max(events_to);
        self.archives.insert_mut(project, Arc::new(archive));

        self.drop_archived_events();
        self.defragment_events();
        Ok(CommandReply::Done)
    }

    /// Returns whether `run` can be archived: it has finished, its workers' resources are released,
    /// and their logs and metrics are sealed.
    pub fn is_run_archivable(&self, run: &Run) -> bool {
        let mut tasks = self.tasks_of(run);
        run.state.is_final()
            && tasks.all(|task| {
                task.attempts.iter().all(|attempt| self.is_attempt_archivable(task, attempt))
            })
    }

    /// Returns whether `attempt` can be archived: it has ended and is released, and its logs and
    /// metrics are sealed.
    pub(super) fn is_attempt_archivable(&self, task: &Task, attempt: &Attempt) -> bool {
        // An attempt settles once it has ended, is released and has complete logs. Attempts stored
        // before that time was recorded fall back to their end time.
        let settled_at = attempt.settled_at.or(attempt.ended_at);
        let age = match attempt.settled_at_elapsed {
            Some(at) => Some(DurationMs(self.clock.elapsed.0.saturating_sub(at.0))),
            None => settled_at.map(|at| self.clock.wall.since(at)),
        };
        let has_timed_out = age.is_some_and(|age| age > METRICS_SEAL_TIMEOUT);

        // A metrics stream that was never written is never sealed.
        let is_unwritten =
            |sealed: &SealProgress| sealed.sealed_to == 0 && task.result.metrics.is_empty();
        let are_metrics_done =
            |sealed: &SealProgress| sealed.complete || has_timed_out || is_unwritten(sealed);
        attempt.outcome.is_some()
            && attempt.is_released()
            && !self.is_uploading_kept(&task.key, attempt)
            && attempt
                .workers
                .iter()
                .all(|worker| worker.log.complete && are_metrics_done(&worker.metrics))
    }

    /// Returns a digest that detects whether finished runs have changed since they were copied to
    /// the archive.
    ///
    /// The digest changes when a run is retried or more of a worker's output is sealed; nothing
    /// else in a finished run changes. It covers only those fields, because all peers must compute
    /// the same value whichever fields their binaries know.
    pub fn archived_runs_digest(&self, project: &ProjectName, runs: &[RunName]) -> Digest {
        let mut bytes = Vec::new();
        for run in runs.iter().filter_map(|name| self.run(project, name)) {
            bytes.extend(encode(&(run.uid, run.retries)));
            self.tasks_of(run).for_each(|task| append_seal_progress(&mut bytes, &task.attempts));
        }
        Digest::of(&bytes)
    }

    /// Returns the tasks of `run` in key order.
    pub fn tasks_of<'a>(&'a self, run: &'a Run) -> impl Iterator<Item = &'a Arc<Task>> {
        run.stages.keys().flat_map(|stage| self.stage_tasks(&run.project, &run.name, stage))
    }

    /// Returns the number of finished tasks of runs. Deployment replicas are counted separately.
    pub fn finished_tasks(&self) -> usize {
        let stages = self.runs.values().flat_map(|run| run.stages.values());
        stages.map(|stage| (stage.total() - stage.open_tasks()) as usize).sum()
    }

    /// Returns whether `run` has been moved from the state to the archive.
    pub fn is_archived(&self, project: &ProjectName, run: &RunName) -> bool {
        self.archives.get(project).is_some_and(|archive| archive.has(run))
    }

    /// Returns whether `event` is in the archive. Cluster-wide events are archived with the project
    /// `default`.
    pub fn is_event_archived(&self, event: &Event) -> bool {
        self.archives
            .get(&event.archive_project())
            .is_some_and(|archive| event.number <= archive.events_to)
    }

    /// Returns the error for a command on a run that is not in the state, because it is archived or
    /// does not exist.
    pub(super) fn missing_run_error(&self, project: &ProjectName, run: &RunName) -> CommandError {
        if self.is_archived(project, run) {
            CommandError::precondition(format!(
                "run {run} is archived and cannot be changed; `runyard retry {run}` resubmits it as a new run"
            ))
        } else {
            CommandError::not_found("run", run)
        }
    }

    /// Removes a run and its tasks from the state, and records its number and verdicts in `archive`.
    pub(super) fn move_run_to_archive(
        &mut self,
        project: &ProjectName,
        name: &RunName,
        archive: &mut Archive,
    ) {
        let Some(run) = self.run(project, name).cloned() else { return };
        let archived = archive.pipelines.entry(name.pipeline.clone()).or_default();

        let tasks: Vec<Arc<Task>> = self.tasks_of(&run).cloned().collect();
        for task in tasks {
            if let (Some(_), Some(stage)) = (&task.gate, &task.stage) {
                *archived.verdict_counts.entry(stage.clone()).or_default() += 1;
            }
            self.tasks.remove_mut(&task.key);
        }

        archived.add(name.number);
        self.runs.remove_mut(&(project.clone(), name.clone()));
    }

    /// Drops the oldest archived events. The newest `events_kept` always remain, so that watchers
    /// can resume from them.
    fn drop_archived_events(&mut self) {
        while self.events.size() > self.limits.events_kept as usize {
            let Some((number, event)) = self.events.first() else { return };
            if !self.is_event_archived(event) {
                return;
            }
            let number = *number;
            self.events.remove_mut(&number);
            self.events_floor = number;
        }
    }

    /// Reallocates the remaining events to defragment the heap. They were allocated among tasks
    /// that have now been freed, and a few events on each page would keep all those pages resident.
    fn defragment_events(&mut self) {
        let reallocate =
            |(number, event): (&_, &Arc<Event>)| (*number, Arc::new(Event::clone(event)));
        self.events = self.events.iter().map(reallocate).collect();
    }

    /// Reallocates the tasks of the project's remaining finished runs to defragment the heap, since
    /// they lie between freed tasks.
    fn defragment_tasks(&mut self, project: &ProjectName) {
        let finished =
            self.runs.values().filter(|run| run.project == *project && run.state.is_final());
        let copies: Vec<Arc<Task>> = finished
            .flat_map(|run| self.tasks_of(run))
            .take(REALLOCATED_TASKS_MAX)
            .map(|task| Arc::new(Task::clone(task)))
            .collect();
        for task in copies {
            self.tasks.insert_mut(task.key.clone(), task);
        }
    }
}

/// Appends the seal progress of every worker's log and metrics to the digest input `bytes`.
pub(super) fn append_seal_progress(bytes: &mut Vec<u8>, attempts: &[Attempt]) {
    for worker in attempts.iter().flat_map(|attempt| &attempt.workers) {
        for sealed in [&worker.log, &worker.metrics] {
            bytes.extend(encode(&(sealed.sealed_to, sealed.manifest, sealed.complete)));
        }
    }
}
