//! Deployments, which serve models, and their revisions.

use std::collections::BTreeMap;

use runyard_pipeline_model::{ModelAt, ModelPlace, ModelRef, Priority, SecretName, ServingOptions};
use runyard_types::states::RevisionState;
use runyard_types::{
    AliasName, DeploymentName, Digest, DurationMs, ImageRef, ModelName, Name, ProjectName,
    Protocol, Resources, TaskKey, TimestampMs,
};
use serde::{Deserialize, Serialize};

use super::{
    ApiKey, FollowRequest, LiveLook, RequiredApproval, ResolvedInput, ResolvedSource,
    RevisionProgress, RevisionRelease,
};
use crate::compact_types::is_default;

/// A service that serves a model, with the history of its revisions.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Deployment {
    pub project: ProjectName,
    pub name: DeploymentName,
    /// The revisions, sorted by number. Restoring the cluster leaves a gap in the numbers.
    pub revisions: Vec<Revision>,
    /// The revision that receives all traffic not sent to a canary.
    pub serving: Option<u32>,
    /// The highest revision number that has been rolled back. Gateways send no traffic to revisions
    /// up to this one, except the serving revision.
    #[serde(rename = "latch")]
    pub highest_rolled_back: u32,
    /// Revisions up to this number belong to a removed deployment of the same name. Their numbers
    /// are not reused, because gateways remember which numbers were rolled back.
    #[serde(rename = "removed", default)]
    pub removed_up_to: u32,
    /// The revision that was stopped to free capacity for the current rollout. It is recreated if
    /// the rollout fails. `None` while any revision is serving.
    #[serde(rename = "made_room", default)]
    pub stopped_for_capacity: Option<u32>,
    /// A revision that was rolled back while no other was running. It keeps serving until another
    /// one takes over.
    #[serde(rename = "leaving", default)]
    pub rolling_back_from: Option<u32>,
    /// Its own keys, or `None` if no user has asked for any. Removing the last key or the deployment
    /// does not open it.
    #[serde(rename = "keys", default, skip_serializing_if = "Option::is_none")]
    pub api_keys: Option<BTreeMap<Name, ApiKey>>,
    /// The log index at which a user last disabled the keys, or 0. By it, gateways tell that decision
    /// from a restore that has lost the keys.
    #[serde(default, skip_serializing_if = "is_default")]
    pub keys_disabled_index: u64,
    /// When an alarm last started a run, on the elapsed clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_alarm_run: Option<DurationMs>,
    /// The stage whose `approval:` every release to this deployment needs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub approval: Option<RequiredApproval>,
    /// The request for approval to follow an alias that a person moved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub follow_request: Option<FollowRequest>,
    /// Another project's deployment had the name first, so requests must write `NAME@PROJECT`. This
    /// lasts beyond that deployment's removal, or its clients would reach another project's model.
    #[serde(default, skip_serializing_if = "is_default")]
    pub needs_project_in_url: bool,
    /// The leader's latest look at the captured traffic.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub live: Option<Box<LiveLook>>,
    /// The latest outage that was reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outage: Option<Box<super::Outage>>,
    /// The `priority` of the stage that last deployed, if it had its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority: Option<Priority>,
    /// Set by the stage that last deployed. A rollback does not change it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub access: DeploymentAccess,
}

/// What a deployment offers without a key, at a gateway that other hosts can reach.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeploymentAccess {
    /// It was last deployed before state version 9: requests and labels, until it has keys.
    #[default]
    Undeclared,
    /// Nothing.
    Private,
    /// Requests, even if it has keys, but no labels.
    Public,
}

impl Deployment {
    /// Returns whether requests from other hosts need a key.
    pub fn needs_key(&self) -> bool {
        self.access == DeploymentAccess::Private || self.needs_key_on_loopback()
    }

    /// Returns whether requests need a key even at a gateway that only its own host can reach.
    pub fn needs_key_on_loopback(&self) -> bool {
        self.api_keys.is_some() && self.access != DeploymentAccess::Public
    }

    /// Returns whether labels from other hosts need a key.
    pub fn labels_need_key(&self) -> bool {
        self.api_keys.is_some() || self.access != DeploymentAccess::Undeclared
    }

    /// Creates a deployment without revisions, which counts as removed until it has one.
    pub(crate) fn empty(project: ProjectName, name: DeploymentName) -> Self {
        Self {
            project,
            name,
            revisions: Vec::new(),
            serving: None,
            highest_rolled_back: 0,
            removed_up_to: 0,
            stopped_for_capacity: None,
            rolling_back_from: None,
            api_keys: None,
            keys_disabled_index: 0,
            last_alarm_run: None,
            approval: None,
            follow_request: None,
            needs_project_in_url: false,
            live: None,
            outage: None,
            priority: None,
            access: DeploymentAccess::Undeclared,
        }
    }

    /// Returns the revision with this number.
    pub fn revision(&self, number: u32) -> Option<&Revision> {
        self.revisions.get(self.index_of(number)?)
    }

    /// Returns the revision that receives all traffic not sent to a canary.
    pub fn serving_revision(&self) -> Option<&Revision> {
        self.revision(self.serving?)
    }

    /// Returns whether the deployment has `publish:`. All its current revisions agree on that, unless
    /// they have failed before any served.
    pub fn is_published(&self) -> bool {
        self.revisions.last().is_some_and(|newest| newest.spec.is_published())
    }

    /// Returns the number of the newest revision, or 0 if there is none.
    pub fn newest_revision_number(&self) -> u32 {
        self.revisions.last().map_or(0, |newest| newest.number)
    }

    /// Returns all revisions except those of a removed deployment of the same name.
    pub fn current_revisions(&self) -> &[Revision] {
        let first_current =
            self.revisions.partition_point(|revision| revision.number <= self.removed_up_to);
        &self.revisions[first_current..]
    }

    /// Returns whether the deployment has been removed and remains only to reserve its revision
    /// numbers.
    pub fn is_removed(&self) -> bool {
        self.current_revisions().is_empty()
    }

    /// Returns the serving revision, or else the one that was stopped to free capacity and will
    /// serve again if the rollout fails.
    pub(crate) fn serving_or_stopped_for_capacity(&self) -> Option<&Revision> {
        self.revision(self.serving.or(self.stopped_for_capacity)?)
    }

    /// Returns the revision that a rollback is starting, or else the one that serves or was stopped to
    /// free capacity.
    pub fn restored_or_serving(&self) -> Option<&Revision> {
        let restored = self.rolling_back_from.and(self.rolling_revision());
        restored.or(self.serving_or_stopped_for_capacity())
    }

    /// Returns whether the deployment serves the model `root` and is not rolling back from it.
    pub(crate) fn serves(&self, root: Digest) -> bool {
        self.rolling_back_from.is_none()
            && self
                .serving_or_stopped_for_capacity()
                .is_some_and(|revision| revision.spec.model_root == root)
    }

    pub(crate) fn revision_mut(&mut self, number: u32) -> Option<&mut Revision> {
        let index = self.index_of(number)?;
        self.revisions.get_mut(index)
    }

    fn index_of(&self, number: u32) -> Option<usize> {
        self.revisions.binary_search_by_key(&number, |revision| revision.number).ok()
    }

    /// Returns the revision that gateways fall back to without asking the leader.
    ///
    /// During a canary this is the serving revision. Otherwise it is the previous revision, as long
    /// as that is warm. A revision that took over again after a rollback is considered proven and
    /// is its own fallback.
    pub fn fallback(&self) -> Option<u32> {
        let serving = self.serving?;
        let has_canary =
            self.rolling_revision().is_some_and(|rolling| rolling.state == RevisionState::Canary);
        if has_canary || serving <= self.highest_rolled_back {
            return Some(serving);
        }

        let previous =
            self.revisions.iter().rev().find(|revision| {
                revision.number < serving && revision.state == RevisionState::Warm
            });
        Some(previous.map_or(serving, |previous| previous.number))
    }

    /// Returns the revision that takes over if `from` is rolled back: the one serving beside it, or
    /// else the newest earlier warm one.
    pub fn rollback_successor(&self, from: u32) -> Option<u32> {
        match self.serving {
            Some(serving) if serving != from => Some(serving),
            _ => self
                .revisions
                .iter()
                .rev()
                .find(|revision| revision.number < from && revision.state == RevisionState::Warm)
                .map(|revision| revision.number),
        }
    }

    /// Returns the revision that is being rolled out, if any.
    pub fn rolling_revision(&self) -> Option<&Revision> {
        self.revisions.iter().rev().find(|revision| revision.state.is_rolling())
    }
}

/// Everything that defines a revision: model, code, environment, command and variables. A rollback
/// restores all five.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RevisionSpec {
    pub model: ModelName,
    pub model_version: u64,
    pub model_root: Digest,
    /// The alias that the revision follows, which a rollback moves back.
    pub alias: Option<AliasName>,
    pub code_root: Option<Digest>,
    /// The requirements file's text and path, with the Python version and package index. See the
    /// agent's `Python` message.
    pub python: Option<PythonEnvironment>,
    /// The replicas' container image, pinned to the digest that its tag had when the revision was
    /// created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<ImageRef>,
    /// The stage's `entrypoint:`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub uses_entrypoint: bool,
    /// The port that the server listens on inside its container. If `None`, it is assigned a host
    /// port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// The server command. If empty, the image's command is used.
    pub command: String,
    /// The version of the pipeline file, which selects the rules for running `command`. It is 0,
    /// which means 1, if release 0.1.0 can run the revision.
    #[serde(default, skip_serializing_if = "is_default")]
    pub pipeline_version: u32,
    /// The stage's `shell:`, or empty if it has none.
    #[serde(default, skip_serializing_if = "is_default")]
    pub shell: String,
    pub env: BTreeMap<String, String>,
    /// The secrets passed to replicas, each with its revision when this spec was created, so that a
    /// changed secret yields a new deployment revision. A replica always receives the value that is
    /// current when it starts.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub secrets: BTreeMap<SecretName, u64>,
    pub resources: Resources,
    pub replicas: u32,
    pub ready_path: String,
    pub ready_within: DurationMs,
    /// Warm-up requests as JSON lines, replayed before the revision receives traffic.
    pub warm_up: String,
    /// The canary's share of traffic, in thousandths. 1000 means no single canary step; the rollout
    /// then follows `options.steps`, if there are any.
    pub canary_permille: u32,
    /// How long the canary step lasts.
    #[serde(rename = "hold")]
    pub canary_hold: DurationMs,
    #[serde(rename = "drain")]
    pub drain_timeout: DurationMs,
    pub keep_warm: DurationMs,
    #[serde(default, skip_serializing_if = "is_default")]
    pub protocol: Protocol,
    #[serde(default, skip_serializing_if = "is_default")]
    pub options: Box<ServingOptions>,
    /// The stage's `inputs:`, pinned to their content.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub inputs: Vec<WorkerInput>,
    /// Where its models go among its code.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub model_places: Vec<ModelPlace>,
}

impl RevisionSpec {
    /// Returns whether the command publishes the model elsewhere and exits, instead of serving it.
    pub fn is_published(&self) -> bool {
        self.options.publish.is_some()
    }

    /// Returns the alias that the revision follows, or else its fixed version.
    pub fn model_ref(&self) -> ModelRef {
        let at = self.alias.clone().map_or(ModelAt::Version(self.model_version), ModelAt::Alias);
        ModelRef { name: self.model.clone(), at }
    }

    /// Returns the models under `inputs:`, such as adapters, each with its digest.
    pub fn input_models(&self) -> impl Iterator<Item = (ModelRef, Digest)> {
        self.inputs.iter().filter_map(|input| input.resolved.model())
    }

    /// Returns the model and those under `inputs:`, each with its digest.
    pub fn models(&self) -> impl Iterator<Item = (ModelRef, Digest)> {
        std::iter::once((self.model_ref(), self.model_root)).chain(self.input_models())
    }

    /// Returns the spec for recreating a revision that has served before. It was already evaluated,
    /// so it skips the replay and the canary phase.
    pub fn for_restart(&self) -> Self {
        let mut spec =
            Self { canary_permille: 1000, canary_hold: DurationMs::ZERO, ..self.clone() };
        spec.options.steps.clear();
        spec.options.replay = None;
        spec.options.max_changed_permille = None;
        spec
    }
}

impl ResolvedInput {
    /// Returns the reference and the digest of a `model://` input.
    pub(crate) fn model(&self) -> Option<(ModelRef, Digest)> {
        let ResolvedSource::Tree(root) = self.source else { return None };
        Some((self.declared_source.strip_prefix("model://")?.parse().ok()?, root))
    }
}

/// An input as a worker gets it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerInput {
    pub resolved: ResolvedInput,
    /// Patterns for the files to take. Empty for all.
    pub include: Vec<String>,
    /// Set if the files also appear in the Hugging Face cache.
    pub hub: Option<HubSnapshot>,
    /// Patterns for the files that parameters choose, of which one must have data.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub chosen_patterns: Vec<String>,
    /// Whether the worker also starts without such a file.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_be_empty: bool,
}

/// A commit of a Hugging Face repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HubSnapshot {
    /// The repository's directory in the cache, such as `models--org--name`.
    pub folder: String,
    /// The branch, tag or commit that the pipeline file names.
    pub revision: String,
    pub commit: String,
}

/// What an agent needs to build a Python environment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PythonEnvironment {
    /// The text of the file at `requirements_path`.
    pub requirements: String,
    pub requirements_path: String,
    pub version: String,
    /// The package index, or empty for the default.
    pub index: String,
    /// The path of an existing virtual environment to use instead, or empty.
    pub venv: String,
    #[serde(default, skip_serializing_if = "is_default")]
    pub no_build_isolation: Vec<String>,
    /// The commit of each git requirement that follows a branch or tag, by `URL@REF`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub git_commits: BTreeMap<String, String>,
}

/// One version of a deployment.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Revision {
    pub number: u32,
    pub spec: RevisionSpec,
    pub state: RevisionState,
    /// When the revision entered its current state or rollout step, on the elapsed clock.
    #[serde(rename = "since")]
    pub state_since: DurationMs,
    pub created_at: TimestampMs,
    /// The deploy task that created the revision, if any.
    pub task: Option<TaskKey>,
    pub requests: u64,
    pub errors: u64,
    /// Why the revision entered its current state.
    pub reason: String,
    /// Archived replicas, as pairs of replica index and offset in the archive log.
    #[serde(rename = "archived", default, skip_serializing_if = "Vec::is_empty")]
    pub archived_replicas: Vec<(u32, u64)>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub progress: RevisionProgress,
    /// `None` before state version 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<RevisionRelease>,
}

impl Revision {
    /// Returns whether neither a deploy stage nor a move of the alias is known to have created it.
    pub fn may_be_restart(&self) -> bool {
        self.task.is_none() && !self.progress.follows_alias
    }

    /// Returns whether the revision's pipeline goes on to deploy the model elsewhere.
    pub fn is_staging(&self) -> bool {
        self.release.as_ref().is_some_and(|release| release.is_staging)
    }
}
