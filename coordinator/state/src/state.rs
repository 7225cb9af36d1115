//! The `State` type, its indexes, and lookups in it.

mod captures;
mod ci;
mod data_triggers;
mod firing_conditions;
mod registry;
mod test_wear;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};
use runyard_pipeline_model::{SecretName, StageKind};
use runyard_types::{
    AttemptKey, DatasetName, DeploymentName, Digest, DurationMs, ModelName, Name, NodeName,
    PipelineName, ProjectName, RunName, StageName, TaskKey, TimestampMs, Uid, WorkerKey,
};
use serde::{Deserialize, Serialize};

use crate::clock::StateClock;
use crate::compact_serde;
use crate::compact_types::is_default;
use crate::entity::{
    ApiKey, Archive, Attempt, BackupStatus, BlobMoveStatus, CaBundle, Capture, CiState,
    ClusterRetention, ClusterSettings, DataTriggers, Dataset, Deployment, EncryptionKeyChain,
    FailedDay, Liveness, Maintenance, Model, ModelRollback, Node, Peer, PreemptionReservation,
    Quota, ReleaseState, RequestLedger, Run, RunLabels, Secret, Sso, Task, TestWear, TestWearKey,
    Token, Upgrade, UsageLedger, User, Worker, WorkerPhase,
};
use crate::error::CommandError;
use crate::event::{Event, EventKind, EventNumber};
use crate::version;

pub use self::firing_conditions::FiringWait;

/// Identifies a run by project and name.
pub type RunRef = (ProjectName, RunName);
/// Identifies a stage by project, run and name.
pub type StageRef = (ProjectName, RunName, StageName);

/// The project of an event about the cluster or its nodes.
pub(crate) const NO_PROJECT: Option<&ProjectName> = None;

/// Limits on unfinished work and on the size of the state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateLimits {
    /// Maximum number of unfinished runs per project.
    pub live_runs: u32,
    /// Maximum number of unfinished tasks in the whole state.
    pub open_tasks: u32,
    /// Maximum number of events in the state. Beyond it the oldest are dropped, even if they are
    /// not archived yet.
    pub events: u32,
    /// Number of recent events that remain in the state for watchers after being archived.
    #[serde(default = "default_events_kept")]
    pub events_kept: u32,
    /// How long an idempotency key is remembered.
    #[serde(rename = "idempotency")]
    pub idempotency_key_ttl: DurationMs,
    /// Maximum age of the timestamp in an idempotency key's ULID.
    #[serde(rename = "key_age")]
    pub idempotency_key_age_max: DurationMs,
}

impl Default for StateLimits {
    fn default() -> Self {
        Self {
            live_runs: 10_000,
            open_tasks: 200_000,
            events: 100_000,
            events_kept: default_events_kept(),
            idempotency_key_ttl: DurationMs(7 * 86_400_000),
            idempotency_key_age_max: DurationMs(86_400_000),
        }
    }
}

fn default_events_kept() -> u32 {
    10_000
}

/// The run that a submission with an idempotency key created.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SubmissionRecord {
    /// The digest of the request.
    pub(crate) request: Digest,
    pub(crate) run: RunName,
    /// When the record expires, on the elapsed clock.
    pub(crate) until: DurationMs,
}

/// The cached reply to an idempotent command.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct CachedReply {
    pub(crate) reply: CommandReply,
    /// When the command was applied, on the elapsed clock.
    pub(crate) at: DurationMs,
    /// Whether the command was a coordinator's join. The coordinator stores its key on disk, and an
    /// operator may retry hours later.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) is_join: bool,
}

/// The replicated state. Cloning is O(1), because the maps share structure and entities are behind
/// `Arc`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct State {
    /// The state version, which determines the behaviour of `apply`. It rises only when an operator
    /// finalizes an upgrade, never through a new binary alone.
    pub version: u32,
    pub clock: StateClock,
    pub limits: StateLimits,
    pub runs: RedBlackTreeMapSync<RunRef, Arc<Run>>,
    #[serde(with = "compact_serde::tasks")]
    pub tasks: RedBlackTreeMapSync<TaskKey, Arc<Task>>,
    pub nodes: RedBlackTreeMapSync<NodeName, Arc<Node>>,
    pub models: RedBlackTreeMapSync<(ProjectName, ModelName), Arc<Model>>,
    #[serde(default, skip_serializing_if = "RedBlackTreeMapSync::is_empty")]
    pub datasets: RedBlackTreeMapSync<(ProjectName, DatasetName), Arc<Dataset>>,
    /// The datasets that hold, or are to hold, a deployment's traffic.
    #[serde(default, skip_serializing_if = "RedBlackTreeMapSync::is_empty")]
    pub captures: RedBlackTreeMapSync<(ProjectName, DatasetName), Arc<Capture>>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub data_triggers: DataTriggers,
    pub deployments: RedBlackTreeMapSync<(ProjectName, DeploymentName), Arc<Deployment>>,
    /// The rollbacks of each model, by its digest, oldest first.
    #[serde(default, skip_serializing_if = "RedBlackTreeMapSync::is_empty")]
    pub model_rollbacks: RedBlackTreeMapSync<(ProjectName, Digest), Arc<Vec<ModelRollback>>>,
    pub tokens: RedBlackTreeMapSync<String, Token>,
    /// Users by name. Empty in a state that predates users; see [`State::migrate_legacy_token_holders`].
    #[serde(default)]
    pub users: RedBlackTreeMapSync<String, User>,
    /// Single sign-on, if it is set up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sso: Option<Arc<Sso>>,
    /// All current and former coordinators. Empty if the cluster has only ever had one.
    #[serde(default)]
    pub peers: RedBlackTreeMapSync<u64, Peer>,
    /// Encrypted project secrets; see [`Secret`].
    #[serde(default)]
    pub secrets: RedBlackTreeMapSync<(ProjectName, SecretName), Arc<Secret>>,
    /// Project quotas. Projects without an entry have only the default limits.
    #[serde(default)]
    pub quotas: RedBlackTreeMapSync<ProjectName, Quota>,
    /// Projects that were reported to have reached their storage quota.
    #[serde(rename = "full", default, skip_serializing_if = "RedBlackTreeSetSync::is_empty")]
    pub at_storage_quota: RedBlackTreeSetSync<ProjectName>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub settings: ClusterSettings,
    #[serde(default, skip_serializing_if = "is_default")]
    pub backups: BackupStatus,
    #[serde(default, skip_serializing_if = "is_default")]
    pub blob_move: BlobMoveStatus,
    /// The trusted CAs. `None` means the cluster's initial CA, which each coordinator stores next
    /// to its log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authorities: Option<Arc<CaBundle>>,
    /// The chain of rotated encryption keys. `None` means that the initial key is still in use.
    #[serde(rename = "sealing", default, skip_serializing_if = "Option::is_none")]
    pub encryption_keys: Option<Arc<EncryptionKeyChain>>,
    /// Maintenance windows by number.
    #[serde(default, skip_serializing_if = "RedBlackTreeMapSync::is_empty")]
    pub maintenance: RedBlackTreeMapSync<u64, Arc<Maintenance>>,
    /// The highest maintenance window number assigned.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) maintenance_number: u64,
    /// The most recent agent upgrade.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<Arc<Upgrade>>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub ci: CiState,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) releases: ReleaseState,
    #[serde(default, skip_serializing_if = "is_default")]
    pub usage: UsageLedger,
    #[serde(default, skip_serializing_if = "is_default")]
    pub requests: RequestLedger,
    /// The API keys that cover all deployments of a project.
    #[serde(default, skip_serializing_if = "RedBlackTreeMapSync::is_empty")]
    pub(crate) project_keys: RedBlackTreeMapSync<ProjectName, Arc<BTreeMap<Name, ApiKey>>>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub retention: ClusterRetention,
    /// The names of the blob store's pack files that garbage collection has chosen for deletion, and
    /// that may still exist.
    #[serde(default, skip_serializing_if = "RedBlackTreeMapSync::is_empty")]
    pub condemned_packs: RedBlackTreeMapSync<ProjectName, Arc<BTreeSet<String>>>,
    /// The root of the tree that holds what MLflow clients have logged to each project.
    #[serde(default, skip_serializing_if = "RedBlackTreeMapSync::is_empty")]
    pub tracking_roots: RedBlackTreeMapSync<ProjectName, Digest>,
    pub events: RedBlackTreeMapSync<EventNumber, Arc<Event>>,
    /// Events up to and including this number are no longer in the state.
    pub events_floor: EventNumber,
    /// The newest event that was dropped before it was archived, or (0, 0) if none was.
    #[serde(rename = "events_lost", default)]
    pub newest_lost_event: EventNumber,
    /// The archive metadata of each project.
    #[serde(default)]
    pub archives: RedBlackTreeMapSync<ProjectName, Arc<Archive>>,
    /// The models that were judged on each test. Empty before state version 8.
    #[serde(default, skip_serializing_if = "RedBlackTreeMapSync::is_empty")]
    pub(crate) test_wear: RedBlackTreeMapSync<TestWearKey, TestWear>,
    /// The titles and tags of the runs that have any, including archived runs.
    #[serde(default, skip_serializing_if = "RedBlackTreeMapSync::is_empty")]
    pub(crate) run_labels:
        RedBlackTreeMapSync<ProjectName, RedBlackTreeMapSync<RunName, RunLabels>>,
    /// The days that have failed and not run since, by their last run, which may be archived.
    #[serde(default, skip_serializing_if = "RedBlackTreeMapSync::is_empty")]
    pub(crate) failed_days: RedBlackTreeMapSync<RunRef, FailedDay>,
    /// The highest run number assigned for each pipeline.
    #[serde(rename = "numbers")]
    pub(crate) run_numbers: RedBlackTreeMapSync<(ProjectName, PipelineName), u64>,
    /// Run numbers of pipelines that are not in `run_numbers` start after this. 0 until the cluster is
    /// re-bootstrapped.
    #[serde(rename = "numbers_floor", default)]
    pub(crate) run_numbers_floor: u64,
    /// New revision numbers of all deployments start after this. 0 until the cluster is
    /// re-bootstrapped.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) revisions_floor: u32,
    /// New version numbers of all datasets and models start after this. 0 until the cluster is
    /// re-bootstrapped under state version 5.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) versions_floor: u64,
    /// The submissions by principal and idempotency key.
    #[serde(rename = "remembered")]
    pub(crate) submissions: RedBlackTreeMapSync<(String, Uid), SubmissionRecord>,
    /// The newest timestamp among the forgotten idempotency keys. A key at least this old may
    /// already have been used.
    #[serde(rename = "keys_floor", default)]
    pub(crate) idempotency_keys_floor: TimestampMs,
    /// The keys of `submissions`, in order of expiry.
    #[serde(rename = "forgotten_at")]
    pub(crate) submission_expiries: RedBlackTreeSetSync<(DurationMs, String, Uid)>,
    /// Cached replies by the digest of the client's idempotency key. They expire after a day, or
    /// sooner if there are very many.
    #[serde(default, skip_serializing_if = "RedBlackTreeMapSync::is_empty")]
    pub(crate) answers: RedBlackTreeMapSync<Digest, CachedReply>,
    /// Stages that have waiting tasks and whose dependencies have finished.
    #[serde(rename = "resolvable")]
    pub resolvable_stages: RedBlackTreeSetSync<StageRef>,
    #[serde(rename = "queued", with = "compact_serde::keys")]
    pub queued_tasks: RedBlackTreeSetSync<TaskKey>,
    #[serde(rename = "active", with = "compact_serde::keys")]
    pub active_tasks: RedBlackTreeSetSync<TaskKey>,
    /// Active tasks whose attempt has been on a lost node past its timeout and may be replaced,
    /// each with the reason. The attempt is kept if its node returns first.
    #[serde(rename = "replaceable", default)]
    pub replaceable_tasks: RedBlackTreeMapSync<TaskKey, String>,
    /// Preemption reservations, by the queued task that they are for.
    #[serde(rename = "rooms", default, skip_serializing_if = "RedBlackTreeMapSync::is_empty")]
    pub preemption_reservations: RedBlackTreeMapSync<TaskKey, PreemptionReservation>,
    /// Attempts that have a worker that is unreleased or whose log is not completely sealed.
    #[serde(rename = "unsettled")]
    pub unsettled_attempts: RedBlackTreeSetSync<AttemptKey>,
    /// The number of unfinished tasks in all projects.
    pub(crate) open_tasks: u32,
    /// The number of unfinished runs of each project.
    pub(crate) live_runs: RedBlackTreeMapSync<ProjectName, u32>,
    /// The number of unfinished tasks of each project.
    #[serde(rename = "project_tasks", default)]
    pub(crate) open_tasks_by_project: RedBlackTreeMapSync<ProjectName, u32>,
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
            datasets: RedBlackTreeMapSync::new_sync(),
            captures: RedBlackTreeMapSync::new_sync(),
            data_triggers: DataTriggers::default(),
            deployments: RedBlackTreeMapSync::new_sync(),
            model_rollbacks: RedBlackTreeMapSync::new_sync(),
            tokens: RedBlackTreeMapSync::new_sync(),
            users: RedBlackTreeMapSync::new_sync(),
            sso: None,
            peers: RedBlackTreeMapSync::new_sync(),
            secrets: RedBlackTreeMapSync::new_sync(),
            quotas: RedBlackTreeMapSync::new_sync(),
            at_storage_quota: RedBlackTreeSetSync::new_sync(),
            settings: ClusterSettings::default(),
            backups: BackupStatus::default(),
            blob_move: BlobMoveStatus::default(),
            authorities: None,
            encryption_keys: None,
            maintenance: RedBlackTreeMapSync::new_sync(),
            maintenance_number: 0,
            upgrade: None,
            ci: CiState::default(),
            releases: ReleaseState::default(),
            usage: UsageLedger::default(),
            requests: RequestLedger::default(),
            project_keys: RedBlackTreeMapSync::new_sync(),
            retention: ClusterRetention::default(),
            condemned_packs: RedBlackTreeMapSync::new_sync(),
            tracking_roots: RedBlackTreeMapSync::new_sync(),
            events: RedBlackTreeMapSync::new_sync(),
            events_floor: (0, 0),
            newest_lost_event: (0, 0),
            archives: RedBlackTreeMapSync::new_sync(),
            test_wear: RedBlackTreeMapSync::new_sync(),
            run_labels: RedBlackTreeMapSync::new_sync(),
            failed_days: RedBlackTreeMapSync::new_sync(),
            run_numbers: RedBlackTreeMapSync::new_sync(),
            run_numbers_floor: 0,
            revisions_floor: 0,
            versions_floor: 0,
            submissions: RedBlackTreeMapSync::new_sync(),
            idempotency_keys_floor: TimestampMs(0),
            submission_expiries: RedBlackTreeSetSync::new_sync(),
            answers: RedBlackTreeMapSync::new_sync(),
            resolvable_stages: RedBlackTreeSetSync::new_sync(),
            queued_tasks: RedBlackTreeSetSync::new_sync(),
            active_tasks: RedBlackTreeSetSync::new_sync(),
            replaceable_tasks: RedBlackTreeMapSync::new_sync(),
            preemption_reservations: RedBlackTreeMapSync::new_sync(),
            unsettled_attempts: RedBlackTreeSetSync::new_sync(),
            open_tasks: 0,
            live_runs: RedBlackTreeMapSync::new_sync(),
            open_tasks_by_project: RedBlackTreeMapSync::new_sync(),
        }
    }
}

/// The reply to a successful command.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum CommandReply {
    Done,
    Run {
        name: RunName,
        uid: Uid,
        /// Whether an earlier submission had already created the run.
        existed: bool,
    },
    /// For each placement, the new attempt or the error.
    Placed(Vec<Result<AttemptKey, CommandError>>),
    /// The result of each item in a batch.
    Items(Vec<Result<(), CommandError>>),
    Tasks(Vec<TaskKey>),
    /// A model or dataset version, or 0 for none. After deleting dataset versions, their count.
    Version(u64),
    /// The number of the deployment revision that the command created or acted on.
    Revision(u32),
    /// The number of the scheduled maintenance window.
    Maintenance(u64),
    /// The offset up to which a worker's log or metrics are now sealed.
    Sealed(u64),
    /// The version that has the added content, and whether it was the latest version already.
    Registered {
        version: u64,
        existed: bool,
    },
}

/// The reply and events that result from applying a command.
#[derive(Debug, Clone, PartialEq)]
pub struct ApplyResult {
    pub outcome: Result<CommandReply, CommandError>,
    pub events: Vec<Arc<Event>>,
}

/// The log index of the command being applied, and the events that it has emitted.
#[derive(Debug, Clone)]
pub(crate) struct ApplyContext {
    pub(crate) index: u64,
    /// The position of the next event among those of the log entry.
    pub(crate) next_event: u32,
    pub(crate) events: Vec<Arc<Event>>,
}

impl State {
    pub(crate) fn emit(
        &self,
        ctx: &mut ApplyContext,
        project: Option<&ProjectName>,
        kind: EventKind,
    ) {
        let event = Event {
            number: (ctx.index, ctx.next_event),
            at: self.clock.wall,
            project: project.cloned(),
            kind,
        };
        ctx.next_event += 1;
        ctx.events.push(Arc::new(event));
    }

    /// Applies the steps of one command to a copy of the state, and keeps their changes and events
    /// only if all of them succeed.
    pub(crate) fn all_or_nothing<T>(
        &mut self,
        ctx: &mut ApplyContext,
        steps: impl FnOnce(&mut Self, &mut ApplyContext) -> Result<T, CommandError>,
    ) -> Result<T, CommandError> {
        let mut state = self.clone();
        let mut context = ctx.clone();
        let reply = steps(&mut state, &mut context)?;

        *self = state;
        *ctx = context;
        Ok(reply)
    }

    /// Returns a run by name.
    pub fn run(&self, project: &ProjectName, name: &RunName) -> Option<&Arc<Run>> {
        // The map's key is a tuple of owned names. Cloning them only increments two reference
        // counts.
        self.runs.get(&(project.clone(), name.clone()))
    }

    /// Returns a deployment by name.
    pub fn deployment(
        &self,
        project: &ProjectName,
        name: &DeploymentName,
    ) -> Option<&Arc<Deployment>> {
        self.deployments.get(&(project.clone(), name.clone()))
    }

    /// Returns a project's deployments, including the removed ones.
    pub fn deployments_in<'a>(
        &'a self,
        project: &'a ProjectName,
    ) -> impl Iterator<Item = &'a Arc<Deployment>> {
        self.deployments.values().filter(move |deployment| deployment.project == *project)
    }

    /// Returns a model by name.
    pub fn model(&self, project: &ProjectName, name: &ModelName) -> Option<&Arc<Model>> {
        self.models.get(&(project.clone(), name.clone()))
    }

    /// Returns an attempt together with its task.
    pub fn attempt(&self, key: &AttemptKey) -> Option<(&Arc<Task>, &Attempt)> {
        let task = self.tasks.get(&key.task)?;
        Some((task, task.attempt(key.number)?))
    }

    /// Returns a worker together with its attempt.
    pub fn worker(&self, key: &WorkerKey) -> Option<(&Attempt, &Worker)> {
        let (_, attempt) = self.attempt(&key.attempt)?;
        Some((attempt, attempt.workers.get(key.rank as usize)?))
    }

    /// Returns the kind of the task's pipeline stage, or `None` for a replica.
    pub fn stage_kind_of(&self, key: &TaskKey) -> Option<&StageKind> {
        let run = self.runs.get(&(key.project.clone(), key.run()?.clone()))?;
        let stage = self.tasks.get(key)?.stage.as_ref()?;
        run.pipeline.stage(stage.as_str()).map(|stage| &stage.kind)
    }

    /// Returns the deployment name and revision number that a deploy task created.
    pub fn revision_of(&self, task: &Task) -> Option<(&DeploymentName, u32)> {
        let number = task.revision?;
        match self.stage_kind_of(&task.key)? {
            StageKind::Deploy(deploy) => Some((&deploy.name, number)),
            _ => None,
        }
    }

    /// Returns the replicas of the revision that a deploy task created. Empty for any other task.
    pub fn replicas_of(&self, task: &Task) -> Vec<&Task> {
        let Some((name, number)) = self.revision_of(task) else { return Vec::new() };
        self.replicas(&task.key.project, name, number).map(|task| &**task).collect()
    }

    /// Returns whether no attempt of the task blocks the next one by holding resources. A worker on
    /// a lost node does not block, because it is fenced. Nor does an unkillable worker, which keeps
    /// its own devices. Exclusive stages are stricter; see `blocking_attempt`.
    pub fn has_no_blocking_attempt(&self, task: &Task) -> bool {
        self.blocking_attempt(task).is_none()
    }

    /// Returns an attempt that must be released before the task's next attempt can be placed. For
    /// an exclusive stage, that is any attempt that might still be running.
    pub fn blocking_attempt<'a>(&self, task: &'a Task) -> Option<&'a Attempt> {
        if !task.attempts.is_empty() && self.exclusive_lease_of(&task.key).is_some() {
            return task.attempts.iter().find(|attempt| {
                attempt
                    .workers
                    .iter()
                    .any(|worker| self.may_be_running(worker, attempt.is_lease_expired))
            });
        }
        task.attempts
            .iter()
            .filter(|attempt| !self.is_abandoned_replica(&task.key, attempt))
            .find(|attempt| attempt.workers.iter().any(|worker| self.holds_resources(worker)))
    }

    /// Returns whether the worker holds resources that it can be expected to release.
    pub(crate) fn holds_resources(&self, worker: &Worker) -> bool {
        worker.phase != WorkerPhase::Released
            && worker.wedged.is_none()
            && self.nodes.get(&worker.node).is_some_and(|node| node.liveness != Liveness::Lost)
    }

    /// Returns the tasks of a stage in index order.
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

    /// Returns the replicas of a revision in index order.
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
