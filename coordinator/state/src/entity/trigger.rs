//! What started a run, and what follows from that: whether it may promote, and which runs it waits
//! for.
//!
//! A *firing* is one occurrence of a trigger: a schedule's due time, or a change of watched data.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use runyard_pipeline_model::{IfRunning, ModelRef, Pipeline, SecretName};
use runyard_types::{Digest, Name, StageName, TimestampMs, encode};
use serde::{Deserialize, Serialize};

use super::TriggerKind;
use super::{BasePosition, Rerun};
use super::{DataFiring, ManualStart, Reproduction, Resumption, ShellSetup, promoted_alias};
use crate::compact_types::is_default;

/// The rules for a run that do not come from its stages. The default is a run started by hand.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct RunPolicy {
    pub trigger: Option<Box<RunTrigger>>,
    /// Why the run may not promote or deploy. `None` if it may.
    pub no_promote: Option<String>,
    /// The run starts when it is the oldest unfinished run of each of these groups.
    pub groups: Vec<ConcurrencyGroup>,
    /// The new data that started the run. A repository's run also has a `trigger`.
    #[serde(rename = "firing", default, skip_serializing_if = "Option::is_none")]
    pub data_firing: Option<Box<DataFiring>>,
    /// Set for a run that `runyard reproduce` started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reproduces: Option<Box<Reproduction>>,
    /// The run's place in the order of submission, which `apply` assigns and a retry keeps. 0 before
    /// state version 5.
    #[serde(rename = "submission", default, skip_serializing_if = "is_default")]
    pub submission_number: u64,
    /// Whether the run has only some of its file's stages.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_partial: bool,
    /// The aliases to which the gates that a partial run leaves out promote.
    #[serde(default, skip_serializing_if = "is_default")]
    pub omitted_promotions: BTreeSet<ModelRef>,
    /// The stages between a model and its deploy stages that a partial run leaves out.
    #[serde(default, skip_serializing_if = "is_default")]
    pub omitted_tests: BTreeSet<runyard_types::StageName>,
    /// The deploy stages of a partial run that test a model for the whole file's production. Empty before
    /// state version 8.
    #[serde(default, skip_serializing_if = "is_default")]
    pub staging_stages: BTreeSet<runyard_types::StageName>,
    /// All stages of the file, if the run deploys a model without the gate that promotes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub full_pipeline: Option<Arc<Pipeline>>,
    /// Whether a newer release has cancelled the run while it waited for a person.
    #[serde(default, skip_serializing_if = "is_default")]
    pub was_superseded: bool,
    /// The checkpoints of an earlier run from which the tasks start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resumes: Option<Arc<Resumption>>,
    /// The results of an earlier run that replace some stages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reuses: Option<Arc<super::Reuse>>,
    /// Set for a run that `runyard shell` started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shell: Option<Arc<ShellSetup>>,
    /// Set for a run that a user started at a ref or as a repeat.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub manual: Option<Box<ManualStart>>,
    /// Set for an experiment, whether or not it may release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub experiment: Option<Box<super::Experiment>>,
    /// The submitted file, if its pipeline has a date parameter. Not recorded before state version 8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dated_file: Option<String>,
}

// A pipeline's numbers are finite.
impl Eq for RunPolicy {}

impl RunPolicy {
    /// Records what the release policy must know of the stages of `full` that `partial` leaves out.
    pub fn note_omitted_stages(&mut self, partial: &Pipeline, full: &Pipeline) {
        for stage in full.stages.iter().filter(|stage| partial.stage(stage.name.as_str()).is_none())
        {
            self.is_partial = true;
            self.omitted_promotions.extend(promoted_alias(stage));
        }
    }

    /// Describes the run's code if the run is an experiment.
    pub fn experiment_code(&self) -> Option<String> {
        self.experiment.as_ref().map(|experiment| experiment.code.clone())
    }

    /// Records the stages of `partial` that only the whole file `full` may show to be staging.
    pub fn note_staging_stages(&mut self, partial: &Pipeline, full: &Pipeline) {
        let stages = full.stages.iter().filter(|stage| {
            self.is_partial
                && partial.stage(stage.name.as_str()).is_some()
                && full.is_staging_for_production(stage)
        });
        let names = Vec::from_iter(stages.map(|stage| stage.name.clone()));
        self.staging_stages.extend(names);
    }

    /// Returns whether the run executes code from a fork.
    pub fn is_fork(&self) -> bool {
        self.pull_request().is_some_and(|pull| pull.fork)
            || self.shell.as_ref().is_some_and(|shell| shell.fork_cache_scope.is_some())
    }

    /// Returns the pull request that started the run, if one did.
    pub fn pull_request(&self) -> Option<&PullRequestOrigin> {
        match &self.trigger.as_ref()?.event {
            TriggerEvent::PullRequest(pull) => Some(pull),
            TriggerEvent::Push
            | TriggerEvent::Schedule { .. }
            | TriggerEvent::Data(_)
            | TriggerEvent::Manual => None,
        }
    }

    /// Returns the trigger if its event started the run, and no user. Only such a run acts for the
    /// repository, and has a commit status.
    pub fn automatic_trigger(&self) -> Option<&RunTrigger> {
        if self.manual.is_none() { self.trigger.as_deref() } else { None }
    }

    /// Returns whether the run has the code of a repository's release ref.
    pub fn has_release_code(&self) -> bool {
        self.release_trigger().is_some()
            || self.manual.as_ref().is_some_and(|manual| manual.has_release_code)
    }

    /// Returns the trigger if the run is for a release ref.
    pub fn release_trigger(&self) -> Option<&RunTrigger> {
        if self.no_promote.is_none() { self.trigger.as_deref() } else { None }
    }
}

/// A run's membership of a concurrency group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConcurrencyGroup {
    pub name: GroupName,
    pub if_running: IfRunning,
}

/// Identifies a concurrency group within a project. A file cannot name a built-in group.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum GroupName {
    /// The group that `concurrency:` names.
    Custom(String),
    /// The runs of one file for one release branch, or for all release tags.
    Release(ReleaseLine),
    /// The runs of one file for one pull request.
    PullRequest { repository: Name, file: String, number: u64 },
}

/// A sequence of release runs, which promote and deploy in commit order.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ReleaseLine {
    pub repository: Name,
    pub file: String,
    /// The full name of the branch. `None` for tags, which form one line.
    pub branch: Option<String>,
}

/// The event in a connected repository that started a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunTrigger {
    pub repository: Name,
    /// The pipeline file, relative to the repository's root.
    pub file: String,
    /// The full name of the ref, such as `refs/heads/main`.
    pub git_ref: String,
    pub commit: String,
    pub event: TriggerEvent,
    /// The name under which the forge shows the run's commit status.
    #[serde(rename = "context")]
    pub status_name: String,
    /// Secrets that the file's stages name but that this run does not get.
    pub withheld_secrets: BTreeSet<SecretName>,
    /// Warnings about the commit's files, such as LFS pointers without content.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

impl RunTrigger {
    /// Returns the key under which at most one run starts.
    pub fn dedup_key(&self) -> Digest {
        self.event.dedup_key(&self.file, &self.git_ref, &self.commit)
    }

    /// Returns the release line that the run would belong to.
    pub fn release_line(&self) -> ReleaseLine {
        let is_branch = self.git_ref.starts_with("refs/heads/");
        ReleaseLine {
            repository: self.repository.clone(),
            file: self.file.clone(),
            branch: is_branch.then(|| self.git_ref.clone()),
        }
    }
}

/// The kind of event that started a run, with its details.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TriggerEvent {
    Push,
    PullRequest(PullRequestOrigin),
    Schedule {
        /// Identifies the schedule within its file.
        schedule: String,
        firing: TimestampMs,
    },
    Data(DataFiring),
    /// A user started the run at a ref.
    Manual,
}

impl TriggerEvent {
    /// Returns the value of `trigger.kind`.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Push => TriggerKind::Push.name(),
            Self::PullRequest(_) => TriggerKind::PullRequest.name(),
            Self::Schedule { .. } => TriggerKind::Schedule.name(),
            Self::Data(firing) => firing.data.kind(),
            Self::Manual => TriggerKind::Manual.name(),
        }
    }

    /// Returns the new data, if that is the event.
    pub fn firing(&self) -> Option<&DataFiring> {
        match self {
            Self::Data(firing) => Some(firing),
            Self::Push | Self::PullRequest(_) | Self::Schedule { .. } | Self::Manual => None,
        }
    }

    /// Returns the key under which at most one run starts. A pull request that is moved to another
    /// base branch gets a new key, because its triggers and gates are compared with that branch.
    pub fn dedup_key(&self, file: &str, git_ref: &str, commit: &str) -> Digest {
        Digest::of(&match self {
            Self::Push => encode(&("push", file, git_ref, commit)),
            Self::PullRequest(PullRequestOrigin { base, rerun: Some(rerun), .. }) => {
                encode(&("rerun", file, git_ref, commit, base, rerun))
            }
            Self::PullRequest(pull) => encode(&("pull", file, git_ref, commit, &pull.base)),
            Self::Schedule { schedule, firing } => encode(&("schedule", file, schedule, firing)),
            Self::Data(firing) => encode(&("data", firing.number)),
            Self::Manual => encode(&("manual", file, git_ref, commit)),
        })
    }
}

/// The pull request that started a run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PullRequestOrigin {
    pub number: u64,
    /// The branch that it would be merged into.
    pub base: String,
    pub fork: bool,
    pub approval: Approval,
    /// The gate stages that differ from the base branch.
    pub changed_gates: Vec<StageName>,
    /// Not recorded before state version 5, or for a merge queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub base_position: Option<BasePosition>,
    /// Set if the head has run before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rerun: Option<Rerun>,
    /// Whether the run is for the commit of a merge queue, and not for the pull request's head.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_merge_queue: bool,
    /// How the pull request changes the test of each gate that has found such a change. Empty before
    /// state version 5.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub changed_tests: BTreeMap<StageName, String>,
}

/// Whether a run may start.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Approval {
    #[default]
    NotNeeded,
    Pending,
    /// Approved by this user of Runyard or of the forge.
    Given(String),
}
