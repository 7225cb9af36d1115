//! Decides which finished runs and old events move to the archive.

pub mod replicas;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use runyard_replication::{ArchiveRecord, ArchiveWriteResult};
use runyard_state::entity::{Archive, Run, Task};
use runyard_state::{ArchiveRuns, Event, EventNumber, State};
use runyard_types::{Digest, ProjectName, RunName};

use self::replicas::ReplicaToArchive;

/// Limits on how much history stays in the replicated state.
#[derive(Debug, Clone, Copy)]
pub struct RetentionPolicy {
    /// Number of finished tasks to retain. The runs that ended earliest are archived first.
    pub tasks: usize,
    /// Number of excess tasks that must accumulate before any are archived, so that a segment is
    /// worth writing.
    pub tasks_batch: usize,
    /// Number of events, beyond those retained for watchers, that must accumulate before any are
    /// archived.
    pub events_batch: usize,
}

/// Maximum number of runs per batch, because the Raft log entry names each one.
const RUNS_MAX: usize = 1_000;

/// The runs, events and replicas of one project to archive together.
#[derive(Debug)]
pub struct ArchiveBatch {
    pub project: ProjectName,
    pub archive: Arc<Archive>,
    pub runs: Vec<(Arc<Run>, Vec<Arc<Task>>)>,
    /// A digest of these runs as they were when the batch was built.
    pub runs_digest: Digest,
    events: Vec<Arc<Event>>,
    /// The batch covers all of the project's events up to this one, except those of deleted runs.
    pub events_to: EventNumber,
    pub replicas: Vec<ReplicaToArchive>,
}

impl ArchiveBatch {
    /// Returns the archive offset at which this batch starts.
    pub fn start_offset(&self) -> u64 {
        self.archive.end
    }

    /// Returns the command that removes the batch from the state once it has been written.
    pub fn command(&self, written: ArchiveWriteResult) -> ArchiveRuns {
        let replicas = self.replicas.iter().zip(written.replica_offsets);
        ArchiveRuns {
            project: self.project.clone(),
            runs: self.runs.iter().map(|(run, _)| run.name.clone()).collect(),
            copied_digest: self.runs_digest,
            events_to: self.events_to,
            from: self.archive.end,
            to: written.end,
            manifest: written.manifest,
            replicas: replicas.map(|(replica, offset)| replica.command_entry(offset)).collect(),
            base_manifest: self.archive.manifest,
        }
    }

    /// Returns the records to write. Events come first, because a search for a run's events stops
    /// at the run's record.
    pub fn records(&self) -> impl Iterator<Item = ArchiveRecord> {
        let runs = self.runs.iter().flat_map(|(run, tasks)| {
            let tasks = tasks.iter().map(|task| ArchiveRecord::Task(Arc::clone(task)));
            std::iter::once(ArchiveRecord::Run(Arc::clone(run))).chain(tasks)
        });
        let replicas = self.replicas.iter().map(ReplicaToArchive::archive_record);
        self.events
            .iter()
            .map(|event| ArchiveRecord::Event(Arc::clone(event)))
            .chain(runs)
            .chain(replicas)
    }
}

/// Returns the next batch to archive. Returns `None` if the state is within its limits, or if only
/// `stuck_projects`, whose archives cannot be written at present, have anything to archive.
pub fn next_archive_batch(
    state: &State,
    stuck_projects: &BTreeSet<ProjectName>,
    policy: RetentionPolicy,
) -> Option<ArchiveBatch> {
    let excess_tasks = state.finished_tasks().saturating_sub(policy.tasks);
    let mut old_runs = if excess_tasks >= policy.tasks_batch {
        oldest_archivable_runs(state, excess_tasks)
    } else {
        Vec::new()
    };
    // Do not archive other projects' runs in place of a stuck project's, or those projects would
    // end up with none in the state.
    old_runs.retain(|run| !stuck_projects.contains(&run.project));

    let has_excess_events =
        state.events.size() >= state.limits.events_kept as usize + policy.events_batch;
    let is_archivable = |event: &&Arc<Event>| {
        !state.is_event_archived(event) && !stuck_projects.contains(&event.archive_project())
    };
    let mut replicas = replicas::replicas_to_archive(state, stuck_projects);
    let project = match old_runs.first() {
        Some(run) => run.project.clone(),
        None if has_excess_events => state.events.values().find(is_archivable)?.archive_project(),
        None => replicas.first()?.project().clone(),
    };
    replicas.retain(|replica| *replica.project() == project);

    let archive = state.archives.get(&project).cloned().unwrap_or_default();
    let (log_index, position_in_entry) = archive.events_to;
    // Take all pending events, because a run's events must be archived before the run or with it.
    let events = state
        .events
        .range((log_index, position_in_entry.saturating_add(1))..)
        .map(|(_, event)| event);
    let mut events: Vec<_> =
        events.filter(|event| event.archive_project() == project).cloned().collect();
    let events_to = events.last().map_or(archive.events_to, |event| event.number);
    events.retain(|event| {
        let run = event.project.as_ref().zip(event.kind.run());
        run.is_none_or(|(project, run)| !state.is_deleted(project, run))
    });

    let project_runs = old_runs.into_iter().filter(|run| run.project == project).take(RUNS_MAX);
    let runs: Vec<(Arc<Run>, Vec<Arc<Task>>)> =
        project_runs.map(|run| (Arc::clone(run), state.tasks_of(run).cloned().collect())).collect();
    let names: Vec<RunName> = runs.iter().map(|(run, _)| run.name.clone()).collect();
    let runs_digest = state.archived_runs_digest(&project, &names);
    Some(ArchiveBatch { project, archive, runs, runs_digest, events, events_to, replicas })
}

/// Returns the earliest-ended runs that may be archived, enough to cover `tasks` tasks if there are
/// that many.
fn oldest_archivable_runs(state: &State, tasks: usize) -> Vec<&Arc<Run>> {
    // Keep each project's newest run, so that `@last` resolves without the archive.
    let mut newest_runs: BTreeMap<&ProjectName, &Arc<Run>> = BTreeMap::new();
    for ((project, _), run) in state.runs.iter() {
        let newest = newest_runs.entry(project).or_insert(run);
        if (run.created_at, run.uid) > (newest.created_at, newest.uid) {
            *newest = run;
        }
    }
    let newest_runs: BTreeSet<(&ProjectName, &RunName)> =
        newest_runs.iter().map(|(project, run)| (*project, &run.name)).collect();

    let mut runs: Vec<&Arc<Run>> = state
        .runs
        .values()
        .filter(|run| run.state.is_final() && !newest_runs.contains(&(&run.project, &run.name)))
        .collect();
    runs.sort_by_key(|run| (run.ended_at, run.uid));

    let mut remaining_tasks = tasks;
    let mut selected = Vec::new();
    for run in runs {
        if remaining_tasks == 0 {
            break;
        }
        if state.is_run_archivable(run) {
            remaining_tasks = remaining_tasks.saturating_sub(state.tasks_of(run).count());
            selected.push(run);
        }
    }
    selected
}
