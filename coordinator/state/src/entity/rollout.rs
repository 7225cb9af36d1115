//! The progress of a revision: its rollout step, its number of replicas and its alarm.
//!
//! The *rolling* revision is the one being rolled out. A step's *hold* is how long it lasts.

use std::collections::{BTreeMap, BTreeSet};

use runyard_pipeline::{ApproverRole, RolloutStep};
use runyard_types::{DurationMs, TimestampMs};
use serde::{Deserialize, Serialize};

use super::{Deployment, Revision, RevisionSpec, RevisionState, Role, Task};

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
    /// The number of replicas that the autoscaler has chosen.
    pub replicas: Option<u32>,
    /// The attempt that passed its agent's readiness check, by replica index.
    pub ready_attempts: BTreeMap<u32, u32>,
    pub alarm: Option<Alarm>,
    /// Increases when an alarm expires, which makes gateways start their tests again.
    pub watch_epoch: u32,
}

/// A threshold that was crossed when gateways had no earlier revision still running to roll back
/// to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alarm {
    pub reason: String,
    /// What was done about it.
    pub action: String,
    pub at: TimestampMs,
    /// When the cool-down ends, on the elapsed clock.
    pub until: DurationMs,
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

    /// Returns the most replicas that the revision can have.
    pub fn replicas_max(&self) -> u32 {
        self.options.autoscale.map_or(self.replicas, |rule| rule.max)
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

    /// Describes the current step, such as `step 1 of 2, 5% of the traffic`.
    pub fn describe_step(&self) -> Option<String> {
        let step = self.step()?;
        let percent = |permille: u16| f64::from(permille) / 10.0;
        let traffic = match (step.weight_permille, step.mirror_permille) {
            (0, 0) => "no traffic yet".to_owned(),
            (0, mirror) => format!("a copy of {}% of the traffic", percent(mirror)),
            (weight, _) => format!("{}% of the traffic", percent(weight)),
        };
        Some(format!("step {} of {}, {traffic}", self.progress.step + 1, self.spec.steps().len()))
    }

    /// Returns how many replicas should run while the revision has any.
    pub fn wanted_replicas(&self) -> u32 {
        self.progress.replicas.unwrap_or(self.spec.replicas)
    }

    /// Returns `false` for a replica that the autoscaler has removed.
    pub fn wants_replica(&self, replica: &Task) -> bool {
        replica.key.index.unwrap_or(0) < self.wanted_replicas()
    }

    /// Returns whether the replica's newest attempt has passed its agent's readiness check, or
    /// needs none.
    pub fn has_passed_ready_check(&self, replica: &Task) -> bool {
        let ready_attempt = self.progress.ready_attempts.get(&replica.key.index.unwrap_or(0));
        self.spec.options.ready_check.is_none()
            || ready_attempt == Some(&replica.newest_attempt_number())
    }
}

impl Deployment {
    /// Returns a revision's share of the traffic, in thousandths.
    pub fn weight_of(&self, revision: &Revision) -> u32 {
        let weight =
            |canary: &Revision| canary.step().map_or(0, |step| u32::from(step.weight_permille));
        if revision.state == RevisionState::Serving {
            1000_u32.saturating_sub(self.rolling_revision().map_or(0, weight))
        } else {
            weight(revision)
        }
    }

    /// Describes the rollout in progress, with the command that it waits for, if any.
    pub fn describe_rollout(&self) -> Option<String> {
        let revision = self.rolling_revision()?;
        let name = &self.name;

        let position =
            revision.describe_step().map_or("starting".to_owned(), |step| format!("at {step}"));
        let wait = match (&revision.progress.paused_by, self.approval_request(revision)) {
            (Some(user), _) => format!("; paused by {user} until `runyard deploy resume {name}`"),
            (None, Some(request)) if revision.progress.awaits_approval => format!("; {request}"),
            (None, _) => String::new(),
        };

        Some(format!("revision {} is {position}{wait}", revision.number))
    }

    /// Says who must approve the revision's current step, and how. The command names the step, so
    /// that a second approver does not pass the next one.
    pub(crate) fn approval_request(&self, revision: &Revision) -> Option<String> {
        Some(format!(
            "waiting for approval by the {} role: `runyard deploy promote {} --revision {} --step {} --reason TEXT`",
            revision.step()?.approval?.as_str(),
            self.name,
            revision.number,
            revision.progress.step + 1
        ))
    }

    /// Returns whether the revision is an earlier one that was started again.
    pub fn is_restart(&self, revision: &Revision) -> bool {
        let mut earlier =
            self.current_revisions().iter().filter(|candidate| candidate.number < revision.number);
        // `task` is the deploy task that created the revision. A restart has none.
        revision.task.is_none()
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
