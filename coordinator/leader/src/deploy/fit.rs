//! Asks the scheduler whether replicas would fit, on the fleet as it is or without some attempts.

use runyard_scheduler::{ClusterSnapshot, Demand, PassOptions, schedule};
use runyard_state::State;
use runyard_state::entity::{Deployment, Revision, RevisionState};
use runyard_types::{DurationMs, Parent, Resources, TaskKey};

use super::readiness::can_retire_warm_revision;
use crate::scheduling::placement::{cluster_snapshot, without_attempts};
use crate::scheduling::sharing::add_sharing_snapshot;
use crate::soft_state::LeaderSoftState;

/// Returns the fleet on which stopping attempts count as freed, so that nothing else is stopped for
/// the same demand.
pub(super) fn settled_fleet(
    soft_state: &LeaderSoftState,
    state: &State,
    now: DurationMs,
) -> ClusterSnapshot {
    let mut fleet =
        without_attempts(state, cluster_snapshot(state), |_, attempt| attempt.stop.is_some());
    // Adds what the scheduler needs for fair share.
    add_sharing_snapshot(soft_state, state, now, &mut fleet);
    fleet
}

/// Returns the warm revisions that no gateway depends on.
fn evictable_warm_revisions<'a>(
    soft_state: &'a LeaderSoftState,
    state: &'a State,
) -> impl Iterator<Item = (&'a Deployment, &'a Revision)> {
    let revisions = state.deployments.values().flat_map(|deployment| {
        deployment.live_revisions().map(move |revision| (&**deployment, revision))
    });
    revisions.filter(|(deployment, revision)| {
        revision.state == RevisionState::Warm
            && can_retire_warm_revision(soft_state, state, deployment, revision)
    })
}

/// Returns whether the demands fit on `fleet`, if need be after a warm revision is evicted.
pub(super) fn has_capacity(
    soft_state: &LeaderSoftState,
    state: &State,
    fleet: &ClusterSnapshot,
    demands: &[Demand],
) -> bool {
    all_fit(fleet, demands)
        || evictable_warm_revisions(soft_state, state).any(|(deployment, warm)| {
            let is_warm = |task: &TaskKey| is_replica_of(task, deployment, warm.number);
            all_fit(&without_attempts(state, fleet.clone(), |task, _| is_warm(task)), demands)
        })
}

/// Returns the most replicas, at least `replicas_min`, that `serving` can keep if `demands` are to
/// fit on `fleet`. They do not fit beside all of its replicas.
pub(super) fn replicas_that_can_stay(
    state: &State,
    fleet: &ClusterSnapshot,
    (deployment, serving): (&Deployment, &Revision),
    replicas_min: u32,
    demands: &[Demand],
) -> Option<u32> {
    let fits_beside = |remaining: &u32| {
        let is_stopped = |task: &TaskKey| {
            is_replica_of(task, deployment, serving.number)
                && serving.position_of(task.index.unwrap_or(0)) >= *remaining
        };
        all_fit(&without_attempts(state, fleet.clone(), |task, _| is_stopped(task)), demands)
    };

    let counts: Vec<u32> = (replicas_min..serving.wanted_replicas()).collect();
    counts.get(counts.partition_point(fits_beside).checked_sub(1)?).copied()
}

/// Returns a scheduler demand for each of a revision's replicas, whether or not they exist.
pub(super) fn replica_demands(deployment: &Deployment, revision: &Revision) -> Vec<Demand> {
    let spec = &revision.spec;
    identical_demands(
        deployment,
        revision.number,
        &spec.resources,
        spec.image.is_some(),
        revision.initial_replicas(),
    )
}

pub(super) fn identical_demands(
    deployment: &Deployment,
    number: u32,
    resources: &Resources,
    container: bool,
    replicas: u32,
) -> Vec<Demand> {
    let parent = Parent::Revision { deployment: deployment.name.clone(), revision: number };
    let replica_demand = |index| {
        let key = TaskKey {
            project: deployment.project.clone(),
            parent: parent.clone(),
            index: Some(index),
        };
        Demand { needs_container: container, ..Demand::new(key, resources.clone()) }
    };
    (0..replicas).map(replica_demand).collect()
}

pub(super) fn all_fit(fleet: &ClusterSnapshot, demands: &[Demand]) -> bool {
    let options = PassOptions { computes_wait_reasons: false, ..PassOptions::default() };
    schedule(fleet, demands, &options).waiting.is_empty()
}

/// Returns whether `task` is a replica of revision `number` of `deployment`.
pub(super) fn is_replica_of(task: &TaskKey, deployment: &Deployment, number: u32) -> bool {
    task.project == deployment.project
        && matches!(&task.parent, Parent::Revision { deployment: name, revision }
            if *name == deployment.name && *revision == number)
}

/// Names a task for the users of `deployment`, who may not see other projects.
pub(super) fn name_for(deployment: &Deployment, task: &TaskKey) -> String {
    if task.project == deployment.project {
        task.to_string()
    } else {
        "a task in another project".to_owned()
    }
}
