//! Finished runs and old events that leave the state. Whoever proposes it has made their segment durable.

use std::sync::Arc;

use runyard_planted::{Bug, planted};
use runyard_types::{Digest, DurationMs, ProjectName, RunName, encode};

use crate::command::ArchiveRuns;
use crate::entity::{Archive, Attempt, Run, SealProgress, Task};
use crate::error::CommandError;
use crate::event::Event;
use crate::state::{CommandReply, State};

/// An agent closes the metrics of a worker soon after its log. One that never does holds nothing up for longer.
const METRICS_SEAL_TIMEOUT: DurationMs = DurationMs(10 * 60_000);

/// Tasks that are put into memory anew at one time, in some milliseconds: as many as stay, unless a last run is larger.
const REALLOCATED_TASKS_MAX: usize = 5_000;

impl State {
    /// All of them go, or none: they are in one segment.
    pub(crate) fn archive_runs(
        &mut self,
        command: ArchiveRuns,
    ) -> Result<CommandReply, CommandError> {
        let ArchiveRuns { project, runs, copies, events_to, from, to, manifest, replicas, behind } =
            command;
        let known = self.archives.get(&project);
        let mut archive = known.map_or_else(Archive::default, |known| Archive::clone(known));
        if behind.is_some() && behind != archive.manifest {
            return Err(CommandError::precondition(format!(
                "the archive of {project} was written anew meanwhile"
            )));
        }
        if archive.end != from || to <= from {
            return Err(CommandError::precondition(format!(
                "the archive of {project} ends at {}, and what lies from {from} to {to} does not follow",
                archive.end
            )));
        }
        for name in &runs {
            let run =
                self.run(&project, name).ok_or_else(|| CommandError::not_found("run", name))?;
            if !self.may_leave(run) && !planted(Bug::ArchiveDropsLive) {
                return Err(CommandError::precondition(format!(
                    "run {name} has something left to do"
                )));
            }
        }
        if self.copy_of(&project, &runs) != copies && !planted(Bug::ArchiveDropsLive) {
            return Err(CommandError::precondition(
                "a run was begun again, or got more metrics, after it was copied to the archive",
            ));
        }
        for replica in &replicas {
            self.check_leaving(&project, replica)?;
        }
        for name in &runs {
            self.let_go(&project, name, &mut archive);
        }
        if !runs.is_empty() {
            self.gather_tasks(&project);
        }
        for replica in replicas {
            self.let_replica_go(replica);
        }
        archive.manifest = Some(manifest);
        archive.end = to;
        archive.events_to = archive.events_to.max(events_to);
        self.archives.insert_mut(project, Arc::new(archive));
        self.drop_archived_events();
        self.gather_events();
        Ok(CommandReply::Done)
    }

    /// Whether a run is over, all that its workers held is free, and their logs and metrics are sealed.
    pub fn may_leave(&self, run: &Run) -> bool {
        let mut tasks = self.tasks_of(run);
        run.state.is_final()
            && tasks.all(|task| task.attempts.iter().all(|a| self.is_past(task, a)))
    }

    /// The same of an attempt.
    pub(super) fn is_past(&self, task: &Task, attempt: &Attempt) -> bool {
        // Those of before this was noted have their end.
        let by_wall = attempt.settled_at.or(attempt.ended_at);
        let since = match attempt.settled {
            Some(at) => Some(DurationMs(self.clock.elapsed.0.saturating_sub(at.0))),
            None => by_wall.map(|at| self.clock.wall.since(at)),
        };
        let late = since.is_some_and(|since| since > METRICS_SEAL_TIMEOUT);
        // Metrics that were never written are never closed.
        let has_none = |sealed: &SealProgress| sealed.to == 0 && task.result.metrics.is_empty();
        let metrics = |sealed: &SealProgress| sealed.complete || late || has_none(sealed);
        attempt.outcome.is_some()
            && attempt.is_released()
            && attempt.workers.iter().all(|w| w.log.complete && metrics(&w.metrics))
    }

    /// Tells whether finished runs are still what they were: another digest once one was begun again, or bytes of a
    /// worker were sealed. Nothing else of them changes. All peers must find the same, whatever fields their programs
    /// know: it goes by these alone.
    pub fn copy_of(&self, project: &ProjectName, runs: &[RunName]) -> Digest {
        let mut known = Vec::new();
        for run in runs.iter().filter_map(|name| self.run(project, name)) {
            known.extend(encode(&(run.uid, run.retries)));
            self.tasks_of(run).for_each(|task| add_sealed(&mut known, &task.attempts));
        }
        Digest::of(&known)
    }

    /// The tasks of a run, in order of their keys.
    pub fn tasks_of<'a>(&'a self, run: &'a Run) -> impl Iterator<Item = &'a Arc<Task>> {
        run.stages.keys().flat_map(|stage| self.stage_tasks(&run.project, &run.name, stage))
    }

    /// Tasks of runs that are at their end; replicas are counted by themselves.
    pub fn finished_tasks(&self) -> usize {
        let stages = self.runs.values().flat_map(|run| run.stages.values());
        stages.map(|stage| (stage.total() - stage.open()) as usize).sum()
    }

    /// Whether a run has left the state, and is in the archive.
    pub fn is_archived(&self, project: &ProjectName, run: &RunName) -> bool {
        self.archives.get(project).is_some_and(|archive| archive.has(run))
    }

    /// Whether the archive has an event. Those of the group are with those of the project `default`.
    pub fn has_archived(&self, event: &Event) -> bool {
        self.archives.get(&event.home()).is_some_and(|archive| event.number <= archive.events_to)
    }

    /// Why a run can't be changed that is not here.
    pub(super) fn missing(&self, project: &ProjectName, run: &RunName) -> CommandError {
        match self.is_archived(project, run) {
            true => CommandError::precondition(format!(
                "run {run} is over and in the archive, where nothing changes; `runyard retry {run}` begins another that does it again"
            )),
            false => CommandError::not_found("run", run),
        }
    }

    pub(super) fn let_go(&mut self, project: &ProjectName, name: &RunName, archive: &mut Archive) {
        let Some(run) = self.run(project, name).cloned() else { return };
        let past = archive.pipelines.entry(name.pipeline.clone()).or_default();
        let tasks: Vec<Arc<Task>> = self.tasks_of(&run).cloned().collect();
        for task in tasks {
            if let (Some(_), Some(stage)) = (&task.gate, &task.stage) {
                *past.judged.entry(stage.clone()).or_default() += 1;
            }
            self.tasks.remove_mut(&task.key);
        }
        past.add(name.number);
        self.runs.remove_mut(&(project.clone(), name.clone()));
    }

    /// The newest stay, archived or not: whoever watches resumes by them.
    fn drop_archived_events(&mut self) {
        while self.events.size() > self.limits.events_kept as usize {
            let Some((number, event)) = self.events.first() else { return };
            if !self.has_archived(event) {
                return;
            }
            let number = *number;
            self.events.remove_mut(&number);
            self.events_floor = number;
        }
    }

    /// Puts what stays of the events into memory anew. Each was made beside the tasks of its time, and those have gone: a few
    /// events in each page would keep all of it.
    fn gather_events(&mut self) {
        let anew = |(number, event): (&_, &Arc<Event>)| (*number, Arc::new(Event::clone(event)));
        self.events = self.events.iter().map(anew).collect();
    }

    /// The same for the finished runs that stay of a project: their tasks lie in the gaps between those that have gone.
    fn gather_tasks(&mut self, project: &ProjectName) {
        let over = self.runs.values().filter(|run| run.project == *project && run.state.is_final());
        let anew: Vec<Arc<Task>> = over
            .flat_map(|run| self.tasks_of(run))
            .take(REALLOCATED_TASKS_MAX)
            .map(|task| Arc::new(Task::clone(task)))
            .collect();
        for task in anew {
            self.tasks.insert_mut(task.key.clone(), task);
        }
    }
}

/// How far the bytes of all workers are sealed.
pub(super) fn add_sealed(known: &mut Vec<u8>, attempts: &[Attempt]) {
    for worker in attempts.iter().flat_map(|attempt| &attempt.workers) {
        for sealed in [&worker.log, &worker.metrics] {
            known.extend(encode(&(sealed.to, sealed.manifest, sealed.complete)));
        }
    }
}
