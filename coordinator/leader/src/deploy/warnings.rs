//! Tells users in advance when a deployment will lack capacity, skip steps or get another URL.

use runyard_pipeline::{Deploy, Stage};
use runyard_state::entity::{Deployment, Revision, RevisionState, TaskState};
use runyard_state::{EventKind, State};
use runyard_types::{DeploymentName, DurationMs, ProjectName, Protocol};

use super::fit::{all_fit, has_capacity, identical_demands, replica_demands, settled_fleet};
use super::recreate::{NEEDS_BOTH_REVISIONS, needs_both_revisions};
use super::restart::has_capacity_for_replacement;
use super::rolling::can_replace_gradually;
use crate::scheduling::demands::demand;
use crate::scheduling::placement::{cluster_snapshot, without_allocations};
use crate::soft_state::LeaderSoftState;

/// Returns the warnings for the submitter of a deploy stage.
pub fn deploy_stage_warnings(
    state: &State,
    project: &ProjectName,
    stage: &Stage,
    deploy: &Deploy,
) -> Vec<String> {
    let capacity = rollout_capacity_warning(state, project, stage, deploy);
    let url = url_warning(state, project, stage, deploy);
    [capacity, url, host_warning(state, project, stage, deploy)].into_iter().flatten().collect()
}

/// Returns a warning if the serving revision's replicas do not all fit on the fleet.
pub fn scale_warning(
    soft_state: &LeaderSoftState,
    state: &State,
    project: &ProjectName,
    name: &DeploymentName,
) -> Option<String> {
    let deployment = state.deployment(project, name)?;
    let serving = deployment.serving_revision()?;
    let replicas = state.replicas(project, name, serving.number);
    let waiting: Vec<_> = replicas
        .filter(|task| task.state == TaskState::Queued)
        .map(|task| demand(state, task))
        .collect();

    let fleet = settled_fleet(soft_state, state, state.clock.elapsed);
    let last = &waiting.last()?.key;
    (!has_capacity(soft_state, state, &fleet, &waiting)).then(|| {
        format!(
            "there is no capacity for all {} replicas now; the others start when resources are free. \
             See `runyard why {last}`",
            serving.wanted_replicas()
        )
    })
}

/// Returns a warning if no replica of a starting revision can be placed until other work ends or a
/// node joins.
pub fn rollout_wait_warning(
    soft_state: &LeaderSoftState,
    state: &State,
    deployment: &Deployment,
    revision: &Revision,
) -> Option<String> {
    let Deployment { project, name, .. } = deployment;
    let replicas = || state.replicas(project, name, revision.number);
    let is_unplaced = replicas().all(|task| task.state == TaskState::Queued);
    if revision.state != RevisionState::Starting || !is_unplaced {
        return None;
    }

    let first_replica = replicas().next()?;
    let new_demands = [demand(state, first_replica)];
    let fleet = settled_fleet(soft_state, state, state.clock.elapsed);
    if has_capacity(soft_state, state, &fleet, &new_demands) {
        return None;
    }

    // If only the serving revision is in the way, the leader is about to stop its replicas.
    let empty_fleet = without_allocations(fleet);
    let replaces_serving = deployment.serving_revision().is_some_and(|serving| {
        let both = [&replica_demands(deployment, serving)[..], &new_demands].concat();
        all_fit(&empty_fleet, &new_demands) && !all_fit(&empty_fleet, &both)
    });
    (!replaces_serving).then(|| {
        format!(
            "{name} revision {} is waiting for capacity; see `runyard why {name}`",
            revision.number
        )
    })
}

/// Returns a warning if a restart has to stop replicas before their replacements are ready.
pub fn restart_warning(
    soft_state: &LeaderSoftState,
    state: &State,
    project: &ProjectName,
    name: &DeploymentName,
) -> Option<String> {
    let deployment = state.deployment(project, name)?;
    let serving = deployment.serving_revision()?;
    if serving.progress.replacing.is_some()
        || serving.spec.is_published()
        || has_capacity_for_replacement(soft_state, state, state.clock.elapsed, deployment, serving)
    {
        return None;
    }

    let cause = match serving.spec.protocol {
        Protocol::None => "a worker keeps its index",
        Protocol::Http | Protocol::Grpc => "there is no capacity for an additional replica",
    };
    match serving.wanted_replicas() {
        0 => None,
        1 => Some(format!("{cause}, so {name} is down until its only replica is ready again")),
        _ => Some(format!("{cause}, so each replica stops before it starts again")),
    }
}

/// Returns a warning if another deployment already has the plain URL or the unnamed gRPC calls.
fn url_warning(
    state: &State,
    project: &ProjectName,
    stage: &Stage,
    deploy: &Deploy,
) -> Option<String> {
    let (stage, name) = (&stage.name, &deploy.name);
    let path = state.deployment_path(project, name);
    let is_other = |other: &Deployment| (&other.project, &other.name) != (project, name);

    match deploy.protocol {
        Protocol::Http if state.needs_project_in_url(project, name) => Some(format!(
            "stage {stage}: another project had the name {name} first, so this deployment's URL \
             ends in /{path}/"
        )),
        Protocol::Grpc if state.default_grpc_deployment().is_some_and(is_other) => Some(format!(
            "stage {stage}: an older deployment gets the gRPC calls that name none, so clients \
             must send `x-runyard-deployment: {path}`, or call a name in `gateway.hosts`"
        )),
        Protocol::Http | Protocol::Grpc | Protocol::None => None,
    }
}

/// Returns a warning if a new host name will not take all its requests.
fn host_warning(
    state: &State,
    project: &ProjectName,
    stage: &Stage,
    deploy: &Deploy,
) -> Option<String> {
    let claimed = state.deployment(project, &deploy.name).map(|existing| existing.hosts());
    let mut hosts = deploy.options.traffic.hosts.iter();
    let host = hosts.find(|host| claimed.as_ref().is_none_or(|claimed| !claimed.contains(host)))?;

    state.routed_deployments().any(|other| other.project != *project).then(|| {
        format!(
            "stage {}: at {host}, a path that starts with the name of another project's older \
             deployment goes to that deployment; check that the server's paths reach it",
            stage.name
        )
    })
}

/// How a rollout goes if the fleet has no capacity for an additional replica.
pub(super) enum Shortage {
    /// Each new replica takes the place of an old one.
    OneAtATime,
    /// This revision must stop before the new one starts.
    StopsFirst(u32),
}

/// Forecasts the shortage that a new revision of the stage would meet, if any.
pub(super) fn rollout_shortage(
    state: &State,
    project: &ProjectName,
    stage: &Stage,
    deploy: &Deploy,
) -> Option<Shortage> {
    let deployment = state.deployment(project, &deploy.name)?;
    let serving = deployment.serving_revision().filter(|it| !it.spec.is_published())?;
    let next_revision = deployment.newest_revision_number() + 1;
    let in_container = stage.image.is_some();
    let new_demands = identical_demands(
        deployment,
        next_revision,
        &stage.resources,
        in_container,
        deploy.replicas,
    );
    let old_demands = replica_demands(deployment, serving);

    // Use only the current capacity, because unavailable nodes may never return.
    let fleet = without_allocations(cluster_snapshot(state));
    // A revision that does not fit even alone is reported like any other stage that does not fit.
    if !all_fit(&fleet, &new_demands) || all_fit(&fleet, &[&old_demands[..], &new_demands].concat())
    {
        return None;
    }

    let (first_old, first_new) = (old_demands.get(..1)?, new_demands.get(..1)?);
    let one_of_each = [first_old, first_new].concat();
    if can_replace_gradually(&deploy.options.steps) && all_fit(&fleet, &one_of_each) {
        let has_spare = all_fit(&fleet, &[&old_demands, first_new].concat());
        return (!has_spare).then_some(Shortage::OneAtATime);
    }
    Some(Shortage::StopsFirst(serving.number))
}

/// Returns a warning if the fleet cannot fit the new revision beside the old one.
pub(super) fn rollout_capacity_warning(
    state: &State,
    project: &ProjectName,
    stage: &Stage,
    deploy: &Deploy,
) -> Option<String> {
    let Shortage::StopsFirst(serving) = rollout_shortage(state, project, stage, deploy)? else {
        return Some(format!(
            "stage {}: there is no capacity for an additional replica of {}, so a new revision \
             replaces the replicas one at a time, and fewer of them serve in the meantime",
            stage.name, deploy.name
        ));
    };
    if needs_both_revisions(&deploy.options) {
        return Some(format!("stage {} will fail: {NEEDS_BOTH_REVISIONS}", stage.name));
    }

    let downtime_note = match last_startup_duration(state, project, &deploy.name) {
        Some(duration) => {
            format!(
                ": the last start took {duration}, and a rollback is a cold start that would take as long"
            )
        }
        None => ", or during a rollback, which is a cold start".to_owned(),
    };
    let has_steps = deploy.canary.is_some() || !deploy.options.steps.is_empty();
    // Its clients already wait for a start whenever it has been idle.
    if !has_steps && deploy.options.autoscale.is_some_and(|rule| rule.min == 0) {
        return None;
    }
    let is_unasked = has_steps && !state.version_has_deploy_questions();
    let steps_note = if is_unasked { " The rollout's steps are skipped." } else { "" };
    Some(format!(
        "stage {}: not enough capacity for two revisions of {}: revision {} will be stopped before the new \
         one starts (recreate), and restarted if the new one fails. No requests are served in the \
         meantime{downtime_note}.{steps_note} Until the new revision is proven, an alarm restarts \
         the old one",
        stage.name, deploy.name, serving
    ))
}

/// Returns how long the most recent revision to become ready took to start, without its wait in
/// the queue, if the state still has its events.
pub(super) fn last_startup_duration(
    state: &State,
    project: &ProjectName,
    name: &DeploymentName,
) -> Option<DurationMs> {
    let mut ready = None;
    for event in state.events.values().rev().filter(|event| event.project.as_ref() == Some(project))
    {
        match &event.kind {
            EventKind::RevisionMoved { deployment, revision, state, .. }
                if deployment == name
                    && RevisionState::parse(state).is_some_and(RevisionState::takes_requests)
                    // Use the revision's earliest such event: a serving revision may have been a
                    // canary first.
                    && ready.is_none_or(|(ready_revision, _)| ready_revision == *revision) =>
            {
                ready = Some((*revision, event));
            }
            EventKind::RevisionCreated { deployment, revision, .. } if deployment == name => {
                // Skip a rollback that started serving in the same log entry that created it, which
                // says nothing about startup time.
                if let Some((ready_revision, ready_event)) = ready.take()
                    && ready_revision == *revision
                    && ready_event.number.0 > event.number.0
                {
                    let placed_at = (state.replicas(project, name, *revision))
                        .filter_map(|replica| Some(replica.attempts.first()?.placed_at))
                        .filter(|placed_at| *placed_at <= ready_event.at)
                        .max();
                    return Some(ready_event.at.since(placed_at.unwrap_or(event.at)));
                }
            }
            _ => {}
        }
    }
    None
}
