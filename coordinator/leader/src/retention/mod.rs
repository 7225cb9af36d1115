//! Decides which finished runs and old events move to the archive.

pub mod replicas;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use runyard_replication::{ArchiveRecord, ArchiveWriteResult};
use runyard_state::entity::{Archive, Run, Task};
use runyard_state::{ArchiveRuns, Event, EventNumber, State};
use runyard_types::{Digest, ProjectName, RunName};

use self::replicas::ReplicaToArchive;

/// What stays in the state.
#[derive(Debug, Clone, Copy)]
pub struct RetentionPolicy {
    /// Tasks at their end; the runs that ended first go.
    pub tasks: usize,
    /// So many more come together before some go, so that a segment is worth its while.
    pub tasks_batch: usize,
    /// The same for events, beside those that are kept for watchers.
    pub events_batch: usize,
}

/// Runs of one segment: the log's entry names each.
const RUNS_MAX: usize = 1_000;

/// A part of a project's past.
#[derive(Debug)]
pub struct ArchiveBatch {
    pub project: ProjectName,
    pub archive: Arc<Archive>,
    pub runs: Vec<(Arc<Run>, Vec<Arc<Task>>)>,
    /// What these runs were.
    pub copies: Digest,
    events: Vec<Arc<Event>>,
    /// All events of the project up to this one are among them, but for those of deleted runs.
    pub events_to: EventNumber,
    pub replicas: Vec<ReplicaToArchive>,
    /// The group's version knows of replicas that leave, and of archives that are written anew.
    all: bool,
}

impl ArchiveBatch {
    /// Where the project's archive ends before it.
    pub fn begins(&self) -> u64 {
        self.archive.end
    }

    /// What lets go of it, once it is written.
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

    /// The events first: whoever looks for those of a run stops where it is.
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

/// What goes next; `None` while the state has room, or nothing but what is stuck could give it.
pub fn leaving(
    state: &State,
    stuck: &BTreeSet<ProjectName>,
    kept: RetentionPolicy,
) -> Option<ArchiveBatch> {
    let over = state.finished_tasks().saturating_sub(kept.tasks);
    let mut old = if over >= kept.tasks_batch { oldest(state, over) } else { Vec::new() };
    // Others don't leave in their place, or they would have none left in the end.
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
    // All of them: those of a run leave before it, or with it.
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
    let copies = state.copy_of(&project, &names);
    let all = state.archives_all();
    Some(ArchiveBatch { project, archive, runs, copies, events, events_to, replicas, all })
}

/// The runs that ended first and have nothing left to do, of so many tasks together at least, if there are such.
fn oldest(state: &State, tasks: usize) -> Vec<&Arc<Run>> {
    // `@last` is never far.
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
