//! The progress of a revision: its rollout step, its share of the traffic and its alarm.
//!
//! The *rolling* revision is the one being rolled out. A step's *hold* is how long it lasts.

use std::collections::{BTreeMap, BTreeSet};

use runyard_pipeline_model::{ApproverRole, RolloutStep};
use runyard_types::{Digest, DurationMs, TimestampMs};
use serde::{Deserialize, Serialize};

use super::{
    AlarmCause, Deployment, PastLiveAlarms, Replay, Revision, RevisionSize, RevisionSpec,
    RevisionState, Role,
};
use crate::compact_types::is_default;
use crate::wording::Wording;

/// The weight of a revision that gets every request.
pub const FULL_WEIGHT: u16 = 1_000;

/// What changes about a revision within one [`RevisionState`]. Empty before state version 4.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RevisionProgress {
    /// The index of the current rollout step.
    pub step: u32,
    /// The user who paused the rollout.
    pub paused_by: Option<String>,
    /// The step has lasted for its hold time, and its approvers have been notified.
    pub awaits_approval: bool,
    /// The number of replicas that the autoscaler, or a user with `deploy scale`, has chosen.
    pub replicas: Option<u32>,
    /// The attempt that passed its agent's readiness check, by replica index.
    pub ready_attempts: BTreeMap<u32, u32>,
    pub alarm: Option<Alarm>,
    /// Increases when a gateway's alarm expires, which makes gateways start their tests again.
    pub watch_epoch: u32,
    /// Replaces the spec's size after a pipeline has changed only `replicas`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size: Option<RevisionSize>,
    /// A permutation of the first replica indexes. The wanted replicas are the first in this order.
    #[serde(skip_serializing_if = "is_default")]
    pub replica_order: Vec<u32>,
    /// The index of the replica for which one additional replica starts as a replacement.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replacing: Option<u32>,
    /// The attempt that a user has asked to restart, by replica index.
    #[serde(skip_serializing_if = "is_default")]
    pub attempts_to_restart: BTreeMap<u32, u32>,
    /// How many replicas were stopped to make room for the next revision. A rollback restarts them.
    #[serde(skip_serializing_if = "is_default")]
    pub yielded_replicas: u32,
    /// The most traffic, in thousandths, that a rolling revision gets while it lacks replicas.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub weight_limit: Option<u16>,
    /// What keeps the current step from ending, or a serving revision from being proven.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missing_evidence: Option<MissingEvidence>,
    /// The revision has yet to answer enough requests, so any alarm rolls it back.
    #[serde(skip_serializing_if = "is_default")]
    pub is_unproven: bool,
    /// The blob that summarizes the model's training data, for the drift of requests.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub training_summary: Option<Digest>,
    #[serde(skip_serializing_if = "is_default")]
    pub past_live_alarms: PastLiveAlarms,
    /// The replay of captured requests, once it has started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replay: Option<Box<Replay>>,
    /// A person's move of the alias created the revision. False before state version 7.
    #[serde(skip_serializing_if = "is_default")]
    pub follows_alias: bool,
}

/// What the gateways have yet to see of a revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissingEvidence {
    pub reason: String,
    /// A watched signal gets no samples from the traffic, so more requests would not help.
    pub is_blind: bool,
}

/// A threshold that was crossed when gateways had no earlier revision still running to roll back
/// to, or on captured traffic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alarm {
    pub reason: String,
    /// What was done about it.
    pub action: String,
    pub at: TimestampMs,
    /// When the cool-down ends, on the elapsed clock.
    pub until: DurationMs,
    #[serde(default, skip_serializing_if = "is_default")]
    pub fails_nearly_all: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub cause: AlarmCause,
    /// The [metric](super::LiveFinding::metric) of the finding that raised it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metric: Option<String>,
}

impl From<ApproverRole> for Role {
    fn from(role: ApproverRole) -> Self {
        match role {
            ApproverRole::Submitter => Self::Submitter,
            ApproverRole::Operator => Self::Operator,
            ApproverRole::Admin => Self::Admin,
        }
    }
}

impl RevisionSpec {
    /// Returns the steps before the revision gets all traffic.
    pub fn steps(&self) -> Vec<RolloutStep> {
        // A canary share of 1000 means that there is no single canary step.
        match u16::try_from(self.canary_permille) {
            Ok(weight_permille @ ..1000) => {
                let hold = self.canary_hold;
                vec![RolloutStep { weight_permille, mirror_permille: 0, hold, approval: None }]
            }
            _ => self.options.steps.clone(),
        }
    }
}

impl Revision {
    /// Returns the current rollout step, if the revision is in one.
    pub fn step(&self) -> Option<RolloutStep> {
        if self.state != RevisionState::Canary {
            return None;
        }
        self.spec.steps().get(self.progress.step as usize).copied()
    }

    /// Returns the step that a rolling revision takes next, or `None` if full traffic follows.
    pub fn next_step(&self) -> Option<RolloutStep> {
        let next = self.progress.step as usize + usize::from(self.state == RevisionState::Canary);
        self.spec.steps().get(next).copied()
    }

    /// Returns whether the rollout is past its steps, and only waits for the rest of its replicas.
    pub fn is_past_last_step(&self) -> bool {
        self.state == RevisionState::Canary && self.step().is_none()
    }

    /// Returns the share of the traffic, in thousandths, that the rollout asks for now.
    pub fn target_weight(&self) -> u16 {
        match self.state {
            RevisionState::Canary => self.step().map_or(FULL_WEIGHT, |step| step.weight_permille),
            _ => 0,
        }
    }

    /// Returns whether the revision has too few replicas for its target weight. A step's hold starts
    /// only afterwards.
    pub fn is_below_target_weight(&self) -> bool {
        self.rollout_weight() < self.target_weight()
    }

    fn rollout_weight(&self) -> u16 {
        self.target_weight().min(self.progress.weight_limit.unwrap_or(FULL_WEIGHT))
    }

    /// Describes the current step, such as `step 1 of 2, 5% of the traffic`.
    pub fn describe_step(&self) -> Option<String> {
        let percent = |permille: u16| f64::from(permille) / 10.0;
        if self.is_past_last_step() {
            return Some("the replacement of the remaining replicas".to_owned());
        }

        let step = self.step()?;
        let traffic = match (step.weight_permille, step.mirror_permille) {
            (0, 0) => "no traffic yet".to_owned(),
            (0, mirror) => format!("a copy of {}% of the traffic", percent(mirror)),
            (weight, _) => format!("{}% of the traffic", percent(weight)),
        };
        Some(format!("step {} of {}, {traffic}", self.progress.step + 1, self.spec.steps().len()))
    }
}

impl Deployment {
    /// Returns a revision's share of the traffic, in thousandths.
    pub fn weight_of(&self, revision: &Revision) -> u32 {
        let weight = |rolling: &Revision| u32::from(rolling.rollout_weight());
        if revision.state == RevisionState::Serving {
            1000_u32.saturating_sub(self.rolling_revision().map_or(0, weight))
        } else {
            weight(revision)
        }
    }

    /// Describes the rollout in progress, with the command that it waits for, if any.
    pub fn describe_rollout(&self, wording: Wording) -> Option<String> {
        let revision = self.rolling_revision()?;
        let name = &self.name;

        let position =
            revision.describe_step().map_or("starting".to_owned(), |step| format!("at {step}"));
        let wait = match (&revision.progress.paused_by, self.approval_request(revision, wording)) {
            (Some(user), _) => format!("; paused by {user} until `runyard deploy resume {name}`"),
            (None, Some(request)) if revision.progress.awaits_approval => format!("; {request}"),
            (None, _) => match &revision.progress.missing_evidence {
                Some(missing) => format!("; {}", self.describe_hold(missing)),
                None if self.running_replay().is_some() => {
                    "; replaying captured requests".to_owned()
                }
                None if revision.is_below_target_weight() => format!(
                    "; it gets {}% of the traffic until more replicas are ready",
                    f64::from(revision.rollout_weight()) / 10.0
                ),
                None => String::new(),
            },
        };

        Some(format!("revision {} is {position}{wait}", revision.number))
    }

    /// Says why a step is held, and how to go on regardless.
    pub(crate) fn describe_hold(&self, missing: &MissingEvidence) -> String {
        format!(
            "held because {}; `runyard deploy promote {}` goes on without that evidence",
            missing.reason, self.name
        )
    }

    /// Says who must approve the revision's current step, and how.
    pub(crate) fn approval_request(&self, revision: &Revision, wording: Wording) -> Option<String> {
        let role = revision.step()?.approval?.as_str();
        Some(format!(
            "waiting for approval by the {role} role: `{}`",
            self.step_approval_command(revision, wording)
        ))
    }

    /// Returns the command that approves the revision's current step. It names the step, so that a second
    /// approver does not pass the next one.
    pub fn step_approval_command(&self, revision: &Revision, wording: Wording) -> String {
        let (number, step) = (revision.number, revision.progress.step + 1);
        let of_run = revision.task.as_ref().and_then(|task| wording.approve_step(task, step));
        let command = of_run.unwrap_or_else(|| {
            format!("runyard deploy promote {} --revision {number} --step {step}", self.name)
        });
        format!("{command} --reason TEXT")
    }

    /// Returns the command that lets the deployment follow its alias to `version`.
    pub fn release_approval_command(&self, version: u64) -> String {
        format!("runyard deploy promote {} --model-version {version} --reason TEXT", self.name)
    }

    /// Returns whether the revision is an earlier one that was started again.
    pub fn is_restart(&self, revision: &Revision) -> bool {
        let mut earlier =
            self.current_revisions().iter().filter(|candidate| candidate.number < revision.number);
        revision.may_be_restart()
            && earlier.any(|candidate| candidate.spec.for_restart() == revision.spec)
    }

    /// Returns the revisions whose replicas should be running.
    pub fn live_revisions(&self) -> impl Iterator<Item = &Revision> {
        self.current_revisions().iter().filter(|revision| revision.state.wants_replicas())
    }

    /// Returns the host names that select the deployment.
    pub fn hosts(&self) -> BTreeSet<&String> {
        self.live_revisions().flat_map(|revision| &revision.spec.options.traffic.hosts).collect()
    }
}
