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
    pub copies: Digest,
    events: Vec<Arc<Event>>,
    /// The batch covers all of the project's events up to this one, except those of deleted runs.
    pub events_to: EventNumber,
    pub replicas: Vec<ReplicaToArchive>,
    /// Whether the cluster's state version supports archiving replicas and rewriting archives.
    all: bool,
}

impl ArchiveBatch {
    /// Returns the archive offset at which this batch starts.
    pub fn begins(&self) -> u64 {
        self.archive.end
    }

    /// Returns the command that removes the batch from the state once it has been written.
    pub fn command(&self, written: ArchiveWriteResult) -> ArchiveRuns {
        let replicas = self.replicas.iter().zip(written.replicas);
        ArchiveRuns {
            project: self.project.clone(),
            runs: self.runs.iter().map(|(run, _)| run.name.clone()).collect(),
            copies: self.copies,
            events_to: self.events_to,
            from: self.archive.end,
            to: written.end,
            manifest: written.manifest,
            replicas: replicas.map(|(replica, offset)| replica.leaves(offset)).collect(),
            behind: self.archive.manifest.filter(|_| self.all),
        }
    }

    /// Returns the records to write. Events come first, because a search for a run's events stops
    /// at the run's record.
    pub fn parts(&self) -> impl Iterator<Item = ArchiveRecord> {
        let runs = self.runs.iter().flat_map(|(run, tasks)| {
            let tasks = tasks.iter().map(|task| ArchiveRecord::Task(Arc::clone(task)));
            std::iter::once(ArchiveRecord::Run(Arc::clone(run))).chain(tasks)
        });
        let replicas = self.replicas.iter().map(ReplicaToArchive::part);
        self.events
            .iter()
            .map(|event| ArchiveRecord::Event(Arc::clone(event)))
            .chain(runs)
            .chain(replicas)
    }
}

/// Returns the next batch to archive. Returns `None` if the state is within its limits, or if only
/// projects in `stuck` have anything to archive.
pub fn leaving(
    state: &State,
    stuck: &BTreeSet<ProjectName>,
    kept: RetentionPolicy,
) -> Option<ArchiveBatch> {
    let over = state.finished_tasks().saturating_sub(kept.tasks);
    let mut old = if over >= kept.tasks_batch { oldest(state, over) } else { Vec::new() };
    // Do not archive other projects' runs in place of a stuck project's, or those projects would
    // end up with none in the state.
    old.retain(|run| !stuck.contains(&run.project));
    let crowded = state.events.size() >= state.limits.events_kept as usize + kept.events_batch;
    let waits = |event: &&Arc<Event>| !state.has_archived(event) && !stuck.contains(&event.home());
    let mut replicas = replicas::old(state, stuck);
    let project = match old.first() {
        Some(run) => run.project.clone(),
        None if crowded => state.events.values().find(waits)?.home(),
        None => replicas.first()?.project().clone(),
    };
    replicas.retain(|replica| *replica.project() == project);
    let archive = state.archives.get(&project).cloned().unwrap_or_default();
    let (index, n) = archive.events_to;
    // Take all pending events, because a run's events must be archived before the run or with it.
    let events = state.events.range((index, n.saturating_add(1))..).map(|(_, event)| event);
    let mut events: Vec<_> = events.filter(|event| event.home() == project).cloned().collect();
    let events_to = events.last().map_or(archive.events_to, |event| event.number);
    events.retain(|event| {
        let run = event.project.as_ref().zip(event.kind.run());
        run.is_none_or(|(project, run)| !state.is_deleted(project, run))
    });
    let own = old.into_iter().filter(|run| run.project == project).take(RUNS_MAX);
    let runs: Vec<(Arc<Run>, Vec<Arc<Task>>)> =
        own.map(|run| (Arc::clone(run), state.tasks_of(run).cloned().collect())).collect();
    let names: Vec<RunName> = runs.iter().map(|(run, _)| run.name.clone()).collect();
    let copies = state.archived_runs_digest(&project, &names);
    let all = state.supports_replica_archive_and_run_delete();
    Some(ArchiveBatch { project, archive, runs, copies, events, events_to, replicas, all })
}

/// Returns the earliest-ended runs that may be archived, enough to cover `tasks` tasks if there are
/// that many.
fn oldest(state: &State, tasks: usize) -> Vec<&Arc<Run>> {
    // Keep each project's newest run, so that `@last` resolves without the archive.
    let mut last: BTreeMap<&ProjectName, &Arc<Run>> = BTreeMap::new();
    for ((project, _), run) in state.runs.iter() {
        let newest = last.entry(project).or_insert(run);
        if (run.created_at, run.uid) > (newest.created_at, newest.uid) {
            *newest = run;
        }
    }
    let last: BTreeSet<(&ProjectName, &RunName)> =
        last.iter().map(|(project, run)| (*project, &run.name)).collect();
    let mut runs: Vec<&Arc<Run>> = state
        .runs
        .values()
        .filter(|run| run.state.is_final() && !last.contains(&(&run.project, &run.name)))
        .collect();
    runs.sort_by_key(|run| (run.ended_at, run.uid));
    let mut left = tasks;
    let mut gone = Vec::new();
    for run in runs {
        if left == 0 {
            break;
        }
        if state.may_leave(run) {
            left = left.saturating_sub(state.tasks_of(run).count());
            gone.push(run);
        }
    }
    gone
}
