//! The state itself, its indexes, and the entry point of `apply`.

use std::sync::Arc;

use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};
use runyard_pipeline::{SecretName, StageKind};
use runyard_types::{
    AttemptKey, DeploymentName, Digest, DurationMs, ModelName, NodeName, PipelineName, ProjectName,
    RunName, StageName, TaskKey, TimestampMs, Uid, WorkerKey,
};
use serde::{Deserialize, Serialize};

use crate::clock::{EntryTimestamp, StateClock};
use crate::command::Command;
use crate::compact_serde::{self, is_default};
use crate::entity::{
    Archive, Attempt, BackupStatus, CaBundle, ClusterSettings, Deployment, EncryptionKeyChain,
    Liveness, Maintenance, Model, Node, Peer, PreemptionReservation, Quota, Run, Secret, Task,
    Token, Upgrade, User, Worker, WorkerPhase,
};
use crate::error::CommandError;
use crate::event::{Event, EventKind, EventNumber};
use crate::version;

/// A run by its project and name.
pub type RunRef = (ProjectName, RunName);
/// A stage of a run.
pub type StageRef = (ProjectName, RunName, StageName);

/// Bounds on what a project may hold live, and on the state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateLimits {
    /// Runs of a project that are not at their end.
    pub live_runs: u32,
    /// Tasks of the whole state that are not at their end.
    pub open_tasks: u32,
    /// Events that may wait to be archived; older ones are given up.
    pub events: u32,
    /// Of the archived ones so many stay for watchers.
    #[serde(default = "events_kept")]
    pub events_kept: u32,
    /// How long an idempotency key is remembered.
    pub idempotency: DurationMs,
    /// How old a key's ULID may be.
    pub key_age: DurationMs,
}

impl Default for StateLimits {
    fn default() -> Self {
        Self {
            live_runs: 10_000,
            open_tasks: 200_000,
            events: 100_000,
            events_kept: events_kept(),
            idempotency: DurationMs(7 * 86_400_000),
            key_age: DurationMs(86_400_000),
        }
    }
}

fn events_kept() -> u32 {
    10_000
}

/// What an idempotency key was answered with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SubmissionRecord {
    pub(crate) request: Digest,
    pub(crate) run: RunName,
    pub(crate) until: DurationMs,
}

/// What a change was answered with that may be asked for again.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct CachedReply {
    pub(crate) reply: CommandReply,
    /// By the summed clock.
    pub(crate) at: DurationMs,
    /// Of a coordinator that has come in: it keeps its key on disk, and a person may have it ask again hours later.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) is_join: bool,
}

/// The truth. Cloning it is O(1): maps share structure, entities are behind `Arc`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct State {
    /// Of what `apply` does. It rises by the operators' word, never by an upgrade alone.
    pub version: u32,
    pub clock: StateClock,
    pub limits: StateLimits,
    pub runs: RedBlackTreeMapSync<RunRef, Arc<Run>>,
    #[serde(with = "compact_serde::tasks")]
    pub tasks: RedBlackTreeMapSync<TaskKey, Arc<Task>>,
    pub nodes: RedBlackTreeMapSync<NodeName, Arc<Node>>,
    pub models: RedBlackTreeMapSync<(ProjectName, ModelName), Arc<Model>>,
    pub deployments: RedBlackTreeMapSync<(ProjectName, DeploymentName), Arc<Deployment>>,
    pub tokens: RedBlackTreeMapSync<String, Token>,
    /// A state of a time before there were users has none; see [`State::adopt_users`].
    #[serde(default)]
    pub users: RedBlackTreeMapSync<String, User>,
    /// Coordinators that ever were in the group; a group that was always alone has none.
    #[serde(default)]
    pub peers: RedBlackTreeMapSync<u64, Peer>,
    /// Sealed: see [`Secret`].
    #[serde(default)]
    pub secrets: RedBlackTreeMapSync<(ProjectName, SecretName), Arc<Secret>>,
    /// Projects that are not here may hold as much as any.
    #[serde(default)]
    pub quotas: RedBlackTreeMapSync<ProjectName, Quota>,
    /// Projects that have stored all that their quota gives them, as far as that was told.
    #[serde(default, skip_serializing_if = "RedBlackTreeSetSync::is_empty")]
    pub full: RedBlackTreeSetSync<ProjectName>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub settings: ClusterSettings,
    #[serde(default, skip_serializing_if = "is_default")]
    pub backups: BackupStatus,
    /// `None`: the authority that the group began with, which each coordinator has beside its log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authorities: Option<Arc<CaBundle>>,
    /// `None`: the sealing key that the group began with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sealing: Option<Arc<EncryptionKeyChain>>,
    /// Times for which nodes are to be empty, by their numbers.
    #[serde(default, skip_serializing_if = "RedBlackTreeMapSync::is_empty")]
    pub maintenance: RedBlackTreeMapSync<u64, Arc<Maintenance>>,
    /// The newest of these numbers.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) maintenance_number: u64,
    /// The newest upgrade of agents.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<Arc<Upgrade>>,
    pub events: RedBlackTreeMapSync<EventNumber, Arc<Event>>,
    /// Events up to and including this number are no longer here.
    pub events_floor: EventNumber,
    /// The newest event that was given up before it was archived; (0, 0) if none was.
    #[serde(default)]
    pub events_lost: EventNumber,
    /// What left the state, by project.
    #[serde(default)]
    pub archives: RedBlackTreeMapSync<ProjectName, Arc<Archive>>,
    /// The highest run number given, by pipeline.
    pub(crate) numbers: RedBlackTreeMapSync<(ProjectName, PipelineName), u64>,
    /// Runs of pipelines that are not in `numbers` begin behind this: 0, until the group began anew.
    #[serde(default)]
    pub(crate) numbers_floor: u64,
    /// Revisions of all deployments begin behind this: 0, until the group began anew.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) revisions_floor: u32,
    pub(crate) remembered: RedBlackTreeMapSync<(String, Uid), SubmissionRecord>,
    /// The newest date of a key that was forgotten: what is as old may have been used.
    #[serde(default)]
    pub(crate) keys_floor: TimestampMs,
    /// The same keys in the order in which they are forgotten.
    pub(crate) forgotten_at: RedBlackTreeSetSync<(DurationMs, String, Uid)>,
    /// By the digests of their callers' keys. They are forgotten a day later, or sooner where there are very many.
    #[serde(default, skip_serializing_if = "RedBlackTreeMapSync::is_empty")]
    pub(crate) answers: RedBlackTreeMapSync<Digest, CachedReply>,
    /// Stages with waiting tasks whose needs are at their end.
    pub resolvable: RedBlackTreeSetSync<StageRef>,
    #[serde(with = "compact_serde::keys")]
    pub queued: RedBlackTreeSetSync<TaskKey>,
    #[serde(with = "compact_serde::keys")]
    pub active: RedBlackTreeSetSync<TaskKey>,
    /// Active tasks whose attempt is on a lost node for longer than it is waited for, and why: another may take its
    /// place. It is kept if its node returns before.
    #[serde(default)]
    pub replaceable: RedBlackTreeMapSync<TaskKey, String>,
    /// Queued tasks to which others leave their places.
    #[serde(default, skip_serializing_if = "RedBlackTreeMapSync::is_empty")]
    pub rooms: RedBlackTreeMapSync<TaskKey, PreemptionReservation>,
    /// Attempts with a worker that still holds something, or whose log is not sealed.
    pub unsettled: RedBlackTreeSetSync<AttemptKey>,
    pub(crate) open_tasks: u32,
    /// Runs that are not at their end, by project.
    pub(crate) live_runs: RedBlackTreeMapSync<ProjectName, u32>,
    /// The same of tasks.
    #[serde(default)]
    pub(crate) project_tasks: RedBlackTreeMapSync<ProjectName, u32>,
}

impl Default for State {
    fn default() -> Self {
        Self {
            version: version::V1,
            clock: StateClock::default(),
            limits: StateLimits::default(),
            runs: RedBlackTreeMapSync::new_sync(),
            tasks: RedBlackTreeMapSync::new_sync(),
            nodes: RedBlackTreeMapSync::new_sync(),
            models: RedBlackTreeMapSync::new_sync(),
            deployments: RedBlackTreeMapSync::new_sync(),
            tokens: RedBlackTreeMapSync::new_sync(),
            users: RedBlackTreeMapSync::new_sync(),
            peers: RedBlackTreeMapSync::new_sync(),
            secrets: RedBlackTreeMapSync::new_sync(),
            quotas: RedBlackTreeMapSync::new_sync(),
            full: RedBlackTreeSetSync::new_sync(),
            settings: ClusterSettings::default(),
            backups: BackupStatus::default(),
            authorities: None,
            sealing: None,
            maintenance: RedBlackTreeMapSync::new_sync(),
            maintenance_number: 0,
            upgrade: None,
            events: RedBlackTreeMapSync::new_sync(),
            events_floor: (0, 0),
            events_lost: (0, 0),
            archives: RedBlackTreeMapSync::new_sync(),
            numbers: RedBlackTreeMapSync::new_sync(),
            numbers_floor: 0,
            revisions_floor: 0,
            remembered: RedBlackTreeMapSync::new_sync(),
            keys_floor: TimestampMs(0),
            forgotten_at: RedBlackTreeSetSync::new_sync(),
            answers: RedBlackTreeMapSync::new_sync(),
            resolvable: RedBlackTreeSetSync::new_sync(),
            queued: RedBlackTreeSetSync::new_sync(),
            active: RedBlackTreeSetSync::new_sync(),
            replaceable: RedBlackTreeMapSync::new_sync(),
            rooms: RedBlackTreeMapSync::new_sync(),
            unsettled: RedBlackTreeSetSync::new_sync(),
            open_tasks: 0,
            live_runs: RedBlackTreeMapSync::new_sync(),
            project_tasks: RedBlackTreeMapSync::new_sync(),
        }
    }
}

/// What a command was answered with.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum CommandReply {
    Done,
    Run {
        name: RunName,
        uid: Uid,
        existed: bool,
    },
    /// For each item: the attempt, or why not.
    Placed(Vec<Result<AttemptKey, CommandError>>),
    /// For each item: done, or why not.
    Items(Vec<Result<(), CommandError>>),
    Tasks(Vec<TaskKey>),
    Version(u64),
    Revision(u32),
    /// The number of what was planned.
    Maintenance(u64),
    Sealed(u64),
}

/// What applying a command gave.
#[derive(Debug, Clone, PartialEq)]
pub struct ApplyResult {
    pub outcome: Result<CommandReply, CommandError>,
    pub events: Vec<Arc<Event>>,
}

/// What a command sees of the entry it came with.
#[derive(Debug)]
pub(crate) struct ApplyContext {
    pub(crate) index: u64,
    next: u32,
    events: Vec<Arc<Event>>,
}

impl State {
    /// Applies one command. `index` is its entry's; several commands of an entry follow each other, and
    /// their events are numbered on.
    pub fn apply(&mut self, index: u64, at: EntryTimestamp, command: Command) -> ApplyResult {
        self.clock.advance(at);
        self.count_tasks_of_older();
        // The newest number given, whether its event is still here or not.
        let newest = self.events.last().map_or(self.events_floor, |(number, _)| *number);
        let next = if newest.0 == index && newest > (0, 0) { newest.1 + 1 } else { 0 };
        let mut ctx = ApplyContext { index, next, events: Vec::new() };
        let outcome = self.dispatch(&mut ctx, command);
        debug_assert!(outcome.is_ok() || ctx.events.is_empty(), "a refusal makes no event");
        for event in &ctx.events {
            self.events.insert_mut(event.number, Arc::clone(event));
        }
        while self.events.size() > self.limits.events as usize {
            let Some((first, event)) = self.events.first() else { break };
            let (first, is_kept) = (*first, self.has_archived(event));
            if !is_kept {
                self.events_lost = first;
            }
            self.events.remove_mut(&first);
            self.events_floor = first;
        }
        ApplyResult { outcome, events: ctx.events }
    }

    pub(crate) fn emit(
        &self,
        ctx: &mut ApplyContext,
        project: Option<&ProjectName>,
        kind: EventKind,
    ) {
        let event = Event {
            number: (ctx.index, ctx.next),
            at: self.clock.wall,
            project: project.cloned(),
            kind,
        };
        ctx.next += 1;
        ctx.events.push(Arc::new(event));
    }

    /// A run by name.
    pub fn run(&self, project: &ProjectName, name: &RunName) -> Option<&Arc<Run>> {
        // A tuple of owned names is the key; the clones are two reference counts.
        self.runs.get(&(project.clone(), name.clone()))
    }

    /// A deployment by name.
    pub fn deployment(
        &self,
        project: &ProjectName,
        name: &DeploymentName,
    ) -> Option<&Arc<Deployment>> {
        self.deployments.get(&(project.clone(), name.clone()))
    }

    /// A model by name.
    pub fn model(&self, project: &ProjectName, name: &ModelName) -> Option<&Arc<Model>> {
        self.models.get(&(project.clone(), name.clone()))
    }

    /// An attempt and its task.
    pub fn attempt(&self, key: &AttemptKey) -> Option<(&Arc<Task>, &Attempt)> {
        let task = self.tasks.get(&key.task)?;
        Some((task, task.attempt(key.number)?))
    }

    /// A worker and its attempt.
    pub fn worker(&self, key: &WorkerKey) -> Option<(&Attempt, &Worker)> {
        let (_, attempt) = self.attempt(&key.attempt)?;
        Some((attempt, attempt.workers.get(key.rank as usize)?))
    }

    /// What the pipeline says that the task is for; `None` for a replica.
    pub fn kind_of(&self, key: &TaskKey) -> Option<&StageKind> {
        let run = self.runs.get(&(key.project.clone(), key.run()?.clone()))?;
        let stage = self.tasks.get(key)?.stage.as_ref()?;
        run.pipeline.stage(stage.as_str()).map(|stage| &stage.kind)
    }

    /// The revision that a deploy stage has made, by deployment and number.
    pub fn revision_of(&self, task: &Task) -> Option<(&DeploymentName, u32)> {
        match self.kind_of(&task.key)? {
            StageKind::Deploy(deploy) => Some((&deploy.name, task.revision?)),
            _ => None,
        }
    }

    /// The replicas of the revision that a deploy stage has made; none of any other task.
    pub fn replicas_of(&self, task: &Task) -> Vec<&Task> {
        let Some((name, number)) = self.revision_of(task) else { return Vec::new() };
        self.replicas(&task.key.project, name, number).map(|task| &**task).collect()
    }

    /// Whether every earlier attempt of the task has let go of what it held, as far as that can be known: a
    /// worker on a lost node is fenced, and one that can't be killed keeps its devices for itself.
    pub fn is_let_go(&self, task: &Task) -> bool {
        self.holding(task).is_none()
    }

    /// An attempt for which the next one has to wait.
    pub fn holding<'a>(&self, task: &'a Task) -> Option<&'a Attempt> {
        if !task.attempts.is_empty() && self.lease_of(&task.key).is_some() {
            return task.attempts.iter().find(|attempt| {
                attempt.workers.iter().any(|worker| self.may_live(worker, attempt.lease_over))
            });
        }
        task.attempts.iter().find(|attempt| attempt.workers.iter().any(|worker| self.holds(worker)))
    }

    /// Whether a worker has something that it will let go of.
    pub(crate) fn holds(&self, worker: &Worker) -> bool {
        worker.phase != WorkerPhase::Released
            && worker.wedged.is_none()
            && self.nodes.get(&worker.node).is_some_and(|n| n.liveness != Liveness::Lost)
    }

    /// The tasks of a stage, in order of index.
    pub fn stage_tasks<'a>(
        &'a self,
        project: &ProjectName,
        run: &RunName,
        stage: &StageName,
    ) -> impl Iterator<Item = &'a Arc<Task>> + use<'a> {
        let parent = runyard_types::Parent::Stage { run: run.clone(), stage: stage.clone() };
        let first = TaskKey { project: project.clone(), parent: parent.clone(), index: None };
        self.tasks
            .range(first..)
            .take_while({
                let project = project.clone();
                move |(key, _)| key.project == project && key.parent == parent
            })
            .map(|(_, task)| task)
    }

    /// The replicas of a revision, in order.
    pub fn replicas<'a>(
        &'a self,
        project: &ProjectName,
        deployment: &DeploymentName,
        revision: u32,
    ) -> impl Iterator<Item = &'a Arc<Task>> + use<'a> {
        let parent = runyard_types::Parent::Revision { deployment: deployment.clone(), revision };
        let first = TaskKey { project: project.clone(), parent: parent.clone(), index: None };
        self.tasks
            .range(first..)
            .take_while({
                let project = project.clone();
                move |(key, _)| key.project == project && key.parent == parent
            })
            .map(|(_, task)| task)
    }

    pub(crate) fn task_mut(&mut self, key: &TaskKey) -> Result<&mut Task, CommandError> {
        self.tasks
            .get_mut(key)
            .map(Arc::make_mut)
            .ok_or_else(|| CommandError::not_found("task", key))
    }

    pub(crate) fn run_mut(
        &mut self,
        project: &ProjectName,
        name: &RunName,
    ) -> Result<&mut Run, CommandError> {
        self.runs
            .get_mut(&(project.clone(), name.clone()))
            .map(Arc::make_mut)
            .ok_or_else(|| CommandError::not_found("run", name))
    }

    pub(crate) fn node_mut(&mut self, name: &NodeName) -> Result<&mut Node, CommandError> {
        self.nodes
            .get_mut(name)
            .map(Arc::make_mut)
            .ok_or_else(|| CommandError::not_found("node", name))
    }

    pub(crate) fn deployment_mut(
        &mut self,
        project: &ProjectName,
        name: &DeploymentName,
    ) -> Result<&mut Deployment, CommandError> {
        self.deployments
            .get_mut(&(project.clone(), name.clone()))
            .map(Arc::make_mut)
            .ok_or_else(|| CommandError::not_found("deployment", name))
    }
}
