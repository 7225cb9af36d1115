//! Rolls a revision out when not all of its replicas fit beside the old revision's.
//!
//! The new revision starts with the replicas that fit, and its weight is limited to what they can
//! carry. Whenever the rollout asks for more, an old replica is stopped and a new one takes its
//! place. One old replica always stays until the new revision serves.

use runyard_pipeline::RolloutStep;
use runyard_state::entity::{Deployment, FULL_WEIGHT, Revision, Task, TaskState};
use runyard_state::{Command, RevisionUpdate, State};
use runyard_types::{DurationMs, Protocol};

use super::commands::update_command;
use super::fit::{has_capacity, replicas_that_can_stay, settled_fleet};
use super::readiness::is_replica_ready;
use crate::scheduling::demands::demand;
use crate::soft_state::LeaderSoftState;

/// How long the scheduler gets to preempt other work before a serving replica is stopped instead.
const PREEMPTION_GRACE: DurationMs = DurationMs(3_000);

/// Where the next replica of a rolling revision can go.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReplicaCapacity {
    /// No replica waits for capacity.
    NotNeeded,
    /// The scheduler is about to place it.
    Free,
    /// It fits once the serving revision has yielded this many replicas in all.
    AfterYielding(u32),
    None,
}

/// A rolling revision, and the serving revision whose replicas it can replace.
pub(super) struct RollingReplacement<'a> {
    soft_state: &'a LeaderSoftState,
    state: &'a State,
    now: DurationMs,
    deployment: &'a Deployment,
    rolling: &'a Revision,
    serving: &'a Revision,
    /// The replicas that the rolling revision wants, apart from a replacement.
    replicas: Vec<&'a Task>,
}

/// Returns whether a rollout with these steps may replace replicas one at a time. Blue-green
/// promises to move all traffic at once.
pub(super) fn can_replace_gradually(steps: &[RolloutStep]) -> bool {
    steps.iter().all(|step| step.has_traffic())
}

impl<'a> RollingReplacement<'a> {
    /// Returns `None` if the rollout cannot replace replicas one at a time.
    pub(super) fn of(
        soft_state: &'a LeaderSoftState,
        state: &'a State,
        now: DurationMs,
        deployment: &'a Deployment,
        rolling: &'a Revision,
    ) -> Option<Self> {
        let serving = deployment.serving_revision()?;
        if !can_replace_gradually(&rolling.spec.options.steps) {
            return None;
        }

        let replicas = state
            .replicas(&deployment.project, &deployment.name, rolling.number)
            .map(|task| &**task)
            .filter(|task| rolling.position_of(task.replica_index()) < rolling.wanted_replicas())
            .collect();
        Some(Self { soft_state, state, now, deployment, rolling, serving, replicas })
    }

    pub(super) fn has_placed_replica(&self) -> bool {
        self.placed().next().is_some()
    }

    pub(super) fn capacity(&self) -> ReplicaCapacity {
        let Self { soft_state, state, now, deployment, serving, .. } = *self;
        let Some(next) = self.first_waiting() else { return ReplicaCapacity::NotNeeded };

        let demands = [demand(state, next)];
        let fleet = settled_fleet(soft_state, state, now);
        if has_capacity(soft_state, state, &fleet, &demands) {
            return ReplicaCapacity::Free;
        }

        let replicas_min = 1;
        replicas_that_can_stay(state, &fleet, (deployment, serving), replicas_min, &demands).map_or(
            ReplicaCapacity::None,
            |remaining| {
                let additional = serving.wanted_replicas() - remaining;
                ReplicaCapacity::AfterYielding(serving.progress.yielded_replicas + additional)
            },
        )
    }

    /// Returns the command that frees capacity for a revision without a replica, or for each of its
    /// replicas if they are workers, which have no traffic to shift.
    pub(super) fn room_for_start(&self) -> Option<Command> {
        let is_worker = self.rolling.spec.protocol == Protocol::None;
        let needs_room = !self.has_placed_replica() || is_worker && self.are_placed_ready();
        let waited_ms = self.now.0.saturating_sub(self.rolling.state_since.0);
        if !needs_room
            || waited_ms < PREEMPTION_GRACE.0
            || self.rolling.progress.paused_by.is_some()
        {
            return None;
        }

        let ReplicaCapacity::AfterYielding(yielded) = self.capacity() else { return None };
        Some(self.update(RevisionUpdate::TakeCapacity { yielded }))
    }

    /// Returns whether a starting revision runs all the replicas that it can get for now.
    pub(super) fn runs_all_that_fit(&self) -> bool {
        self.has_placed_replica()
            && self.placed().all(|task| task.running_attempt().is_some())
            && match self.capacity() {
                ReplicaCapacity::Free => false,
                ReplicaCapacity::AfterYielding(_) => self.rolling.spec.protocol != Protocol::None,
                ReplicaCapacity::NotNeeded | ReplicaCapacity::None => true,
            }
    }

    /// Returns the command that limits the weight of a revision that lacks capacity for all its replicas,
    /// before it takes its next step.
    ///
    /// A revision that replaces a rolled-back revision gets all traffic at once, which stops the old
    /// revision and frees its capacity.
    pub(super) fn first_limit(&self) -> Option<Command> {
        let Self { deployment, rolling, .. } = *self;
        let needs_limit = rolling.progress.weight_limit.is_none()
            && rolling.spec.protocol != Protocol::None
            && (deployment.rolling_back_from.is_none() || !rolling.spec.steps().is_empty())
            && matches!(self.capacity(), ReplicaCapacity::AfterYielding(_) | ReplicaCapacity::None);

        let weight = self.bearable_weight(self.placed().count())?.max(rolling.target_weight());
        needs_limit.then(|| self.limit(Some(weight)))
    }

    /// Returns the command that brings a revision with a limited weight closer to its target.
    /// `is_overdue` says that it has waited too long for its next replica.
    pub(super) fn grow(&self, is_overdue: bool) -> Option<Command> {
        let limit = self.rolling.progress.weight_limit?;
        let ready = self.placed().filter(|task| self.is_ready(task)).count();
        // The limit only rises, so that a crash or a new leader's missing reports shift no traffic.
        match self.bearable_weight(ready) {
            Some(weight) if weight <= limit => {}
            weight => return Some(self.limit(weight)),
        }
        if !self.rolling.is_below_target_weight() {
            return None;
        }

        // Without capacity for more replicas, the existing replicas take the whole share.
        let accept_shortage = || {
            let permille = Some(self.rolling.target_weight());
            self.update(RevisionUpdate::LimitWeight { permille, lacks_replicas: true })
        };
        if is_overdue {
            return Some(accept_shortage());
        }
        if !self.are_placed_ready() {
            return None;
        }
        match self.capacity() {
            ReplicaCapacity::AfterYielding(yielded) => {
                Some(self.update(RevisionUpdate::TakeCapacity { yielded }))
            }
            ReplicaCapacity::None => Some(accept_shortage()),
            ReplicaCapacity::Free | ReplicaCapacity::NotNeeded => None,
        }
    }

    /// Returns the share of the traffic for this many new replicas, or `None` if they are all.
    fn bearable_weight(&self, ready: usize) -> Option<u16> {
        let beside_old = ready + self.serving.wanted_replicas() as usize;
        // An autoscaled revision wants only the replicas for its next step, not for all traffic.
        let total = match self.rolling.autoscale() {
            Some(_) => beside_old,
            None => beside_old.min(self.replicas.len()),
        };

        let weight = usize::from(FULL_WEIGHT) * ready / total.max(1);
        (ready < self.replicas.len()).then(|| u16::try_from(weight).unwrap_or(FULL_WEIGHT))
    }

    fn placed(&self) -> impl Iterator<Item = &'a Task> {
        self.replicas.iter().copied().filter(|task| task.state == TaskState::Active)
    }

    fn first_waiting(&self) -> Option<&'a Task> {
        self.replicas.iter().copied().find(|task| task.state == TaskState::Queued)
    }

    fn are_placed_ready(&self) -> bool {
        self.has_placed_replica() && self.placed().all(|task| self.is_ready(task))
    }

    fn is_ready(&self, replica: &Task) -> bool {
        let Self { soft_state, state, now, deployment, rolling, .. } = *self;
        is_replica_ready(soft_state, now, state, (deployment, rolling), replica)
    }

    fn limit(&self, permille: Option<u16>) -> Command {
        self.update(RevisionUpdate::LimitWeight { permille, lacks_replicas: false })
    }

    fn update(&self, update: RevisionUpdate) -> Command {
        update_command(self.deployment, self.rolling, update)
    }
}
