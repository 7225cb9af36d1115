//! Finished runs and old events leave the state, so that memory grows with what is live.

mod deleted;
mod replicas;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use runyard_state::entity::{Archive, Run, Task};
use runyard_state::{ArchiveRuns, Command, Event, EventNumber, State};
use runyard_types::{Digest, ProjectName, RunName};
use tonic::Status;

use self::replicas::Replica;
use super::Pass;
use crate::archive::{Part, Written, append};
use crate::core::Core;
use crate::truth::Denied;

/// What stays in the state.
#[derive(Debug, Clone, Copy)]
pub struct Kept {
    /// Tasks at their end; the runs that ended first go.
    pub tasks: usize,
    /// So many more come together before some go, so that a segment is worth its while.
    pub tasks_batch: usize,
    /// The same for events, beside those that are kept for watchers.
    pub events_batch: usize,
}

const KEPT: Kept = Kept { tasks: 4_000, tasks_batch: 1_000, events_batch: 10_000 };
/// Runs of one segment: the log's entry names each.
const RUNS_MAX: usize = 1_000;
/// Between two tries while something is in the way.
const AGAIN: Duration = Duration::from_secs(10);

/// Moves what is old, one part of a project after the other. One that can't go now does not hold up the others.
pub(super) async fn pass(core: Core) -> Result<Pass, Status> {
    let mut stuck = BTreeSet::new();
    let mut view = core.truth.view();
    while let Some(leaving) = leaving(&view.state, &stuck, KEPT) {
        drop(view);
        let project = leaving.project.clone();
        if !move_out(&core, leaving).await? {
            stuck.insert(project);
        }
        view = core.truth.read().await.map_err(crate::errors::status)?;
    }
    let again = (!stuck.is_empty()).then_some(AGAIN);
    let again = again.into_iter().chain(deleted::drop_all(&core, &view.state).await?).min();
    Ok(again.map_or(Pass::Asleep, Pass::In))
}

/// Whether it has left the state.
async fn move_out(core: &Core, leaving: Leaving) -> Result<bool, Status> {
    let leaving = Arc::new(leaving);
    let (store, part) = (Arc::clone(&core.store), Arc::clone(&leaving));
    let written = tokio::task::spawn_blocking(move || {
        let at_ms = crate::clock::wall_ms();
        append(&store, &part.project, &part.archive, part.parts(), at_ms)
    });
    let written = written.await.map_err(|_| Status::internal("archiving was cut off"))?;
    let (project, runs) = (&leaving.project, leaving.runs.len());
    let written = match written {
        Ok(written) => written,
        Err(error) => {
            let cause = std::error::Error::source(&error).map(ToString::to_string);
            tracing::warn!(%project, %error, cause, "finished runs stay in the state for now");
            return Ok(false);
        }
    };
    let to = written.end;
    match core.truth.propose(Command::ArchiveRuns(leaving.command(written))).await {
        Ok(_) => {
            tracing::info!(%project, runs, to, "finished runs left the state for the archive");
            Ok(true)
        }
        // One of them was retried meanwhile.
        Err(Denied::Refused(refusal)) => {
            tracing::info!(%project, %refusal, "finished runs stay in the state for now");
            Ok(false)
        }
        Err(denied) => Err(crate::errors::status(denied)),
    }
}

/// A part of a project's past.
#[derive(Debug)]
pub struct Leaving {
    project: ProjectName,
    archive: Arc<Archive>,
    runs: Vec<(Arc<Run>, Vec<Arc<Task>>)>,
    /// What these runs were.
    copies: Digest,
    events: Vec<Arc<Event>>,
    /// All events of the project up to this one are among them, but for those of deleted runs.
    events_to: EventNumber,
    replicas: Vec<Replica>,
    /// The group's version knows of replicas that leave, and of archives that are written anew.
    all: bool,
}

impl Leaving {
    /// Where the project's archive ends before it.
    pub fn begins(&self) -> u64 {
        self.archive.end
    }

    /// What lets go of it, once it is written.
    pub fn command(&self, written: Written) -> ArchiveRuns {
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
    fn parts(&self) -> impl Iterator<Item = Part> {
        let runs = self.runs.iter().flat_map(|(run, tasks)| {
            let tasks = tasks.iter().map(|task| Part::Task(Arc::clone(task)));
            std::iter::once(Part::Run(Arc::clone(run))).chain(tasks)
        });
        let replicas = self.replicas.iter().map(Replica::part);
        self.events.iter().map(|event| Part::Event(Arc::clone(event))).chain(runs).chain(replicas)
    }
}

/// What goes next; `None` while the state has room, or nothing but what is stuck could give it.
pub fn leaving(state: &State, stuck: &BTreeSet<ProjectName>, kept: Kept) -> Option<Leaving> {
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
    Some(Leaving { project, archive, runs, copies, events, events_to, replicas, all })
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

#[cfg(test)]
mod tests {
    use futures::StreamExt as _;
    use runyard_blobs::LocalStore;
    use runyard_blobs::segment::{Manifest, Record, SegmentRef, SegmentWriter};
    use runyard_proto::v1::LogsRequest;
    use runyard_proto::v1::runs_server::Runs as _;
    use runyard_state::{
        CancelRun, RemoveDeployment, RevisionStep, STATE_VERSION, Seal, SealChannel,
    };
    use runyard_types::{AttemptKey, Outcome, Uid, WorkerKey};

    use super::*;
    use crate::archive::replica_at;
    use crate::http::testing::Stage;
    use crate::reconcile::testing::{Env, submission, task};
    use crate::services::RunsService;

    /// A thousand tasks.
    const GRID: &str = "version: 1\nname: grid\nstages:\n  sweep: { run: 'true', matrix: { axes: { a: [A], b: [B] } } }\n";

    #[test]
    fn old_attempts_of_a_replica_that_is_started_anew_again_and_again_leave() {
        let dir = tempfile::tempdir().expect("a folder");
        let store = LocalStore::open(dir.path()).expect("a store");
        let mut env = Env::new();
        env.state.version = STATE_VERSION;
        env.node("n1", &[]);
        env.model();
        env.deploy(0, None);
        env.advance(1, RevisionStep::Serving);
        let key = task("digits@1/replica[0]");
        let (mut most, mut parts) = (0, 0);
        for _ in 0..2_500 {
            // Longer than any wait before it is tried again.
            env.pass(100_000);
            let attempt = env.place(&key.to_string(), &["n1"]);
            env.finish(attempt, Outcome::Succeeded, 0, Default::default());
            most = most.max(env.state.tasks[&key].attempts.len());
            if let Some(leaving) = leaving(&env.state, &BTreeSet::new(), KEPT) {
                let written =
                    append(&store, &leaving.project, &leaving.archive, leaving.parts(), 7);
                let command = leaving.command(written.expect("it is written"));
                env.ok(Command::ArchiveRuns(command));
                parts += 1;
            }
        }
        assert!(most <= 1_001 && parts == 2, "{most} attempts at once, {parts} parts");
        let left = env.state.tasks[&key].earlier.clone().expect("some left");
        let archive = env.state.archives.first().expect("an archive").1;
        let found = replica_at(&store, &key.project, archive, left.offset).expect("it is whole");
        let numbers: Vec<u32> = found.attempts.iter().map(|attempt| attempt.number).collect();
        assert_eq!(numbers, (1..=left.attempts).collect::<Vec<_>>());
    }

    /// Seals what a worker wrote, all of it.
    fn seal(env: &mut Env, store: &LocalStore, attempt: &AttemptKey, text: &'static str) {
        let mut writer = SegmentWriter::new(0).expect("a writer");
        let data = text.as_bytes().into();
        let record = Record { offset: 0, at_ms: 7, stderr: false, data, cut_bytes: 0 };
        writer.push(&record).expect("a record");
        let (to, lines) = (writer.end(), writer.lines());
        let project = &attempt.task.project;
        let digest = store.put_blob(project, writer.finish().expect("a segment")).expect("written");
        let mut manifest = Manifest::default();
        let segment = SegmentRef { from: 0, to, digest, lines, last_at_ms: 7 };
        manifest.push(segment, true).expect("it follows");
        env.ok(Command::Seal(Seal {
            node: "n1".parse().expect("a name"),
            worker: WorkerKey { attempt: attempt.clone(), rank: 0 },
            channel: SealChannel::Log,
            from: 0,
            to,
            manifest: Some(store.put_blob(project, manifest.encode()).expect("written")),
            complete: true,
        }));
    }

    #[tokio::test]
    async fn the_logs_of_replicas_that_left_for_the_archive_are_read_as_before() {
        let dir = tempfile::tempdir().expect("a folder");
        let store = LocalStore::open(dir.path().join("blobs")).expect("a store");
        let mut env = Env::new();
        env.state.version = STATE_VERSION;
        env.node("n1", &[]);
        env.model();
        env.deploy(0, None);
        env.advance(1, RevisionStep::Serving);
        let mut last = env.place("digits@1/replica[0]", &["n1"]);
        seal(&mut env, &store, &last, "first\n");
        for _ in 0..1_000 {
            env.finish(last, Outcome::Succeeded, 0, Default::default());
            env.pass(100_000);
            last = env.place("digits@1/replica[0]", &["n1"]);
        }
        seal(&mut env, &store, &last, "last\n");
        env.ok(Command::RemoveDeployment(RemoveDeployment {
            project: ProjectName::default_project(),
            deployment: "digits".parse().expect("a name"),
            principal: "ada".to_owned(),
        }));
        env.finish(last, Outcome::Succeeded, 0, Default::default());
        let leaving = leaving(&env.state, &BTreeSet::new(), KEPT).expect("it is over");
        let written = append(&store, &leaving.project, &leaving.archive, leaving.parts(), 7);
        env.ok(Command::ArchiveRuns(leaving.command(written.expect("it is written"))));
        assert!(env.state.tasks.is_empty(), "the whole replica has left");

        drop(store);
        let stage = Stage::going_on(env.state, dir).await;
        let runs = RunsService::new(stage.core.clone());
        for (target, wanted) in [
            ("digits@1", "last\n"),
            ("digits@1/replica[0]", "last\n"),
            ("digits@1/replica[0].1", "first\n"),
            ("digits@1/replica[0].2", ""),
        ] {
            let request = LogsRequest { target: target.to_owned(), ..LogsRequest::default() };
            let answer = runs.logs(stage.request(request)).await.expect(target).into_inner();
            let records: Vec<_> = answer.collect().await;
            let data = records.into_iter().flat_map(|record| record.expect("read").data);
            assert_eq!(String::from_utf8_lossy(&data.collect::<Vec<u8>>()), wanted, "{target}");
        }
    }

    #[tokio::test]
    async fn a_project_that_cannot_be_archived_does_not_hold_up_the_others() {
        let stage = Stage::new().await;
        let project = |name: &str| ProjectName::new(name).expect("a name");
        let (lost, sound) = (project("lost"), project("sound"));
        // The list of its segments is gone from the store.
        stage
            .propose(Command::ArchiveRuns(ArchiveRuns {
                project: lost.clone(),
                runs: Vec::new(),
                copies: Digest::of(b""),
                events_to: (0, 0),
                from: 0,
                to: 1,
                manifest: Digest::of(b"gone"),
                replicas: Vec::new(),
                behind: None,
            }))
            .await;
        let axis = |count: u32| (0..count).map(|n| n.to_string()).collect::<Vec<_>>().join(", ");
        let text = GRID.replace('A', &axis(25)).replace('B', &axis(40));
        let mut count = 0;
        for number in 1..=3_u32 {
            for project in [&lost, &sound] {
                count += 1;
                let key = Uid(ulid::Ulid::from_parts(crate::clock::wall_ms(), count));
                let Command::SubmitRun(mut run) = submission(&text, key) else { unreachable!() };
                run.project = project.clone();
                stage.propose(Command::SubmitRun(run)).await;
                let run = format!("grid-{number}").parse().expect("a run");
                let (project, reason) = (project.clone(), String::new());
                let principal = "ann".to_owned();
                stage
                    .propose(Command::CancelRun(CancelRun { project, run, reason, principal }))
                    .await;
            }
        }
        let next = pass(stage.core.clone()).await.expect("it ends");
        let state = Arc::clone(&stage.core.truth.view().state);
        let first: RunName = "grid-1".parse().expect("a run");
        assert!(state.is_archived(&sound, &first), "{:?}", state.archives);
        assert!(state.run(&lost, &first).is_some());
        assert_eq!((next, state.runs.size()), (Pass::In(AGAIN), 5));
    }
}
