//! Stops the old revision for the new one, where not even one replica of each fits.

use runyard_pipeline::ServingOptions;
use runyard_scheduler::{Availability, ClusterSnapshot, Demand};
use runyard_state::entity::{Deployment, Eligibility, Liveness, Revision, RevisionState};
use runyard_state::{Command, RevisionOutcome, RevisionStep, RevisionUpdate, State};
use runyard_types::DurationMs;

use super::autoscale::{
    expected_concurrency, is_serving_unplaced, needs_predecessor, unplaced_replicas,
};
use super::commands::{advance_command, report_command, update_command};
use super::fit::{all_fit, is_replica_of, replica_demands, replicas_that_can_stay};
use super::rolling::{ReplicaCapacity, RollingReplacement};
use crate::scheduling::demands::demand;
use crate::scheduling::placement::{cluster_snapshot, without_allocations, without_attempts};
use crate::soft_state::LeaderSoftState;

/// How long unavailable nodes and devices still count as capacity that will return, so that a brief
/// outage does not stop the serving revision. Waiting any longer would make the new revision wait
/// in vain and fail.
pub(super) const OUTAGE_GRACE: DurationMs = DurationMs(5 * 60_000);

pub(super) const NEEDS_BOTH_REVISIONS: &str = "not enough capacity for two revisions, which a blue-green or shadow rollout, \
    a replay and an approval need; add capacity, or remove `rollout` to replace the old revision with downtime";

/// Returns whether `rolling` can get its place by the rule for turns, because the serving revision may
/// scale to zero.
pub(super) fn takes_turn_of_predecessor(deployment: &Deployment, rolling: &Revision) -> bool {
    let rule = deployment.serving_revision().and_then(Revision::autoscale);
    rolling.state == RevisionState::Starting
        && rolling.progress.paused_by.is_none()
        && rule.is_some_and(|rule| rule.min == 0)
        && !needs_predecessor(deployment, rolling)
}

/// Stops the serving revision for a new one that is waiting for capacity, if both would not fit
/// even on an otherwise empty fleet.
pub(super) fn recreate_command(
    soft_state: &LeaderSoftState,
    state: &State,
    now: DurationMs,
    fleet: &ClusterSnapshot,
    queue: &[Demand],
) -> Option<Command> {
    state.deployments.values().find_map(|deployment| {
        let rolling = deployment
            .rolling_revision()
            .filter(|revision| revision.state == RevisionState::Starting)?;
        let serving = deployment.revision(deployment.serving?)?;
        let needs_serving = needs_predecessor(deployment, rolling);
        if rolling.progress.paused_by.is_some()
            || rolling.spec.is_published()
            || takes_turn_of_predecessor(deployment, rolling)
            || !(queue.iter().any(|demand| is_replica_of(&demand.key, deployment, rolling.number))
                || needs_serving && is_serving_unplaced(state, deployment))
        {
            return None;
        }

        let replacement = RollingReplacement::of(soft_state, state, now, deployment, rolling);
        if replacement.is_some_and(|replacement| {
            !is_serving_unplaced(state, deployment)
                && (replacement.has_placed_replica()
                    || replacement.capacity() != ReplicaCapacity::None)
        }) {
            return None;
        }

        let demands_of = |revision: &Revision| replica_demands(deployment, revision);
        let is_within_grace = now.0.saturating_sub(rolling.state_since.0) < OUTAGE_GRACE.0;
        let empty_fleet = if is_within_grace {
            expected_empty_fleet(state, now)
        } else {
            without_allocations(cluster_snapshot(state))
        };
        let waiting: Vec<Demand> =
            unplaced_replicas(state, deployment, rolling).map(|task| demand(state, task)).collect();
        if all_fit(&empty_fleet, &[demands_of(serving), demands_of(rolling)].concat()) {
            return scale_down_serving(soft_state, state, fleet, deployment, serving, &waiting);
        }

        if needs_both_revisions(&rolling.spec.options) {
            let failed = RevisionOutcome::Failed { reason: NEEDS_BOTH_REVISIONS.to_owned() };
            let (requests, errors) = (0, 0);
            return Some(report_command(deployment, rolling.number, failed, requests, errors));
        }

        let fleet_after = without_attempts(state, fleet.clone(), |task, _| {
            is_replica_of(task, deployment, serving.number)
        });
        // Stopping the serving revision is useless if other work also holds the capacity.
        all_fit(&fleet_after, &waiting).then(|| {
            advance_command(deployment, rolling.number, RevisionStep::MakeRoom, String::new())
        })
    })
}

/// Scales the serving revision down just enough for the first replicas of its successor. Otherwise
/// a slow revision that has grown to fill the fleet could never be replaced or rolled back.
fn scale_down_serving(
    soft_state: &LeaderSoftState,
    state: &State,
    fleet: &ClusterSnapshot,
    deployment: &Deployment,
    serving: &Revision,
    waiting: &[Demand],
) -> Option<Command> {
    let replicas_min = serving.initial_replicas();
    let replicas =
        replicas_that_can_stay(state, fleet, (deployment, serving), replicas_min, waiting)?;

    let concurrency = expected_concurrency(soft_state, state, deployment, serving);
    (!all_fit(fleet, waiting)).then(|| {
        update_command(
            deployment,
            serving,
            RevisionUpdate::Scale { replicas, concurrency, yields_to: None },
        )
    })
}

/// Returns the empty fleet, including capacity that is likely to return soon. That excludes
/// draining nodes and nodes that have been away for `OUTAGE_GRACE`.
fn expected_empty_fleet(state: &State, now: DurationMs) -> ClusterSnapshot {
    let mut fleet = without_allocations(cluster_snapshot(state));
    for node in state.nodes.values() {
        let is_away = node.liveness != Liveness::Ready
            && now.0.saturating_sub(node.liveness_since.0) >= OUTAGE_GRACE.0;
        let Some(entry) = fleet.nodes.get_mut(&node.name) else { continue };
        if is_away || node.eligibility == Eligibility::Draining {
            continue;
        }

        entry.availability = Availability::Open;
        entry.devices.iter_mut().for_each(|device| device.withheld_reason = None);
    }
    fleet
}

/// Returns whether a rollout promises that the new revision gets no traffic, or not all of it,
/// before it has been tried or approved. Stopping the old revision first would break that promise.
pub(super) fn needs_both_revisions(options: &ServingOptions) -> bool {
    options.replay.is_some()
        || options.steps.iter().any(|step| step.weight_permille == 0 || step.approval.is_some())
}
