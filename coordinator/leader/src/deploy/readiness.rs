//! The readiness of a revision, from its gateways' probes and its agents' checks.

use runyard_proto::agent::{ReplicaHealth, RevisionReport, WorkerReport};
use runyard_state::entity::{
    Attempt, Deployment, Liveness, Revision, Task, TaskState, WorkerPhase,
};
use runyard_state::{Command, RevisionUpdate, State};
use runyard_support::truncate_with_ellipsis;
use runyard_types::{AttemptKey, DurationMs, Protocol, TimestampMs, WorkerKey};

use super::commands::update_command;
use crate::preparation_timeout::unwatched_reason;
use crate::routes;
use crate::soft_state::LeaderSoftState;

/// How long a worker without a readiness check must run, so that one that exits at its start does
/// not replace a working revision.
const UNCHECKED_UPTIME: DurationMs = DurationMs(5_000);
const DETAIL_BYTES_MAX: usize = 500;
/// The attempts of a replica that count as progress, so that a loop of failures ends its rollout.
const PROGRESSING_ATTEMPTS_MAX: u32 = 3;

/// Returns the commands that record newly passed checks.
pub(super) fn passed_check_commands(
    soft_state: &LeaderSoftState,
    state: &State,
    deployment: &Deployment,
    revision: &Revision,
) -> Vec<Command> {
    unchecked_replicas(state, deployment, revision)
        .filter(|(task, attempt)| {
            worker_report(soft_state, task, attempt).is_some_and(|report| report.ready)
        })
        .map(|(task, attempt)| {
            let replica = task.replica_index();
            update_command(
                deployment,
                revision,
                RevisionUpdate::ReplicaReady { replica, attempt: attempt.number },
            )
        })
        .collect()
}

/// Returns whether a replica runs and has yet to pass its check. Gateways do not know of it.
pub(super) fn awaits_replica_check(
    state: &State,
    deployment: &Deployment,
    revision: &Revision,
) -> bool {
    unchecked_replicas(state, deployment, revision).next().is_some()
}

/// Returns whether to wait for a gateway that would still answer from the old revision, or not at
/// all. The wait ends after half the readiness timeout, so that a gateway that cannot reach the
/// replicas does not fail the rollout.
pub(super) fn awaits_gateway(
    soft_state: &LeaderSoftState,
    now: DurationMs,
    state: &State,
    deployment: &Deployment,
    revision: &Revision,
) -> bool {
    let replicas = state.replicas(&deployment.project, &deployment.name, revision.number);
    let longest_uptime =
        replicas.filter_map(|task| Some(uptime(now, state, task.running_attempt()?))).max();
    longest_uptime.is_some_and(|uptime| uptime.0 < revision.spec.ready_within.0 / 2)
        && gateway_reports(soft_state, state, deployment, revision)
            .iter()
            .any(|report| !report.ready)
}

/// Returns the reports of the gateways that are connected.
pub(super) fn gateway_reports(
    soft_state: &LeaderSoftState,
    state: &State,
    deployment: &Deployment,
    revision: &Revision,
) -> Vec<RevisionReport> {
    let key = (deployment.project.clone(), deployment.name.clone(), revision.number);
    routes::project_gateways(state, &deployment.project)
        .filter_map(|node| soft_state.node_revision_report(&node.name, &key))
        .collect()
}

/// Returns an attempt that has not passed its check within the revision's timeout, and the reason.
pub(super) fn timed_out_attempt(
    soft_state: &LeaderSoftState,
    now: DurationMs,
    state: &State,
    deployment: &Deployment,
    revision: &Revision,
) -> Option<(AttemptKey, String)> {
    let timeout = revision.spec.ready_within;
    unchecked_replicas(state, deployment, revision).find_map(|(task, attempt)| {
        let report = worker_report(soft_state, task, attempt).filter(|report| !report.ready)?;
        let detail = match report.not_ready.as_str() {
            "" => "its check has not finished".to_owned(),
            detail => truncate_with_ellipsis(detail, DETAIL_BYTES_MAX),
        };
        let key = AttemptKey { task: task.key.clone(), number: attempt.number };
        (uptime(now, state, attempt) >= timeout)
            .then(|| (key, format!("not ready within {timeout}: {detail}")))
    })
}

/// Returns whether a replica takes requests, or work if it is a worker.
///
/// It must be in the rotation of every gateway. After half the readiness timeout one is enough, so
/// that a gateway that cannot reach it holds nothing up.
pub(super) fn is_replica_ready(
    soft_state: &LeaderSoftState,
    now: DurationMs,
    state: &State,
    (deployment, revision): (&Deployment, &Revision),
    replica: &Task,
) -> bool {
    let Some(attempt) = replica.running_attempt() else { return false };
    let uptime = uptime(now, state, attempt);
    if !revision.has_passed_ready_check(replica) {
        return false;
    }
    if revision.spec.protocol == Protocol::None {
        return revision.spec.options.ready_check.is_some() || uptime >= UNCHECKED_UPTIME;
    }

    let is_in_rotation = |report: &RevisionReport| {
        // A gateway of release 0.2.0 keeps its routes, and only counts the replicas that are ready.
        if report.replicas.is_empty() {
            let replicas = state.replicas(&deployment.project, &deployment.name, revision.number);
            let running = replicas.filter(|task| task.running_attempt().is_some()).count();
            return report.ready_replicas as usize >= running;
        }
        replica_health(report, replica).is_some_and(|health| health.ready)
    };
    let reports = gateway_reports(soft_state, state, deployment, revision);
    let ready_gateways = reports.iter().filter(|report| is_in_rotation(report)).count();
    ready_gateways > 0
        && (ready_gateways == reports.len() || uptime.0 >= revision.spec.ready_within.0 / 2)
}

/// Returns a gateway's view of the replica's newest attempt.
pub(super) fn replica_health<'a>(
    report: &'a RevisionReport,
    replica: &Task,
) -> Option<&'a ReplicaHealth> {
    let (task, attempt) = (replica.key.to_string(), replica.newest_attempt_number());
    report.replicas.iter().find(|health| health.attempt == attempt && health.task == task)
}

/// Returns whether every gateway whose node is in contact has reported on the revision. After a
/// failover, none has at first.
pub(super) fn have_gateways_reported(
    soft_state: &LeaderSoftState,
    state: &State,
    deployment: &Deployment,
    revision: &Revision,
) -> bool {
    let in_contact = routes::project_gateways(state, &deployment.project)
        .filter(|node| node.liveness == Liveness::Ready);
    gateway_reports(soft_state, state, deployment, revision).len() >= in_contact.count().max(1)
}

/// Returns whether a warm revision can be retired because every gateway reports its successor as
/// healthy. A gateway that has rolled back on its own, and not reported that yet, sends all its
/// traffic to the warm revision.
pub(super) fn can_retire_warm_revision(
    soft_state: &LeaderSoftState,
    state: &State,
    deployment: &Deployment,
    revision: &Revision,
) -> bool {
    let Some(serving) = deployment.serving else { return true };
    if deployment.fallback() != Some(revision.number) {
        return true;
    }

    let key = (deployment.project.clone(), deployment.name.clone(), serving);
    routes::project_gateways(state, &deployment.project).all(|node| {
        soft_state
            .node_revision_report(&node.name, &key)
            .is_some_and(|report| report.ready && !report.rolled_back)
    })
}

fn unchecked_replicas<'a>(
    state: &'a State,
    deployment: &'a Deployment,
    revision: &'a Revision,
) -> impl Iterator<Item = (&'a Task, &'a Attempt)> {
    state
        .replicas(&deployment.project, &deployment.name, revision.number)
        .filter(|task| !revision.has_passed_ready_check(task))
        .filter_map(|task| Some((&**task, task.running_attempt()?)))
}

pub(super) fn worker_report(
    soft_state: &LeaderSoftState,
    task: &Task,
    attempt: &Attempt,
) -> Option<WorkerReport> {
    let attempt = AttemptKey { task: task.key.clone(), number: attempt.number };
    soft_state.worker_report(&WorkerKey { attempt, rank: 0 })
}

/// Returns for how long none of a revision's replicas has been placed, if none is.
pub(super) fn unplaced_for(
    now: DurationMs,
    state: &State,
    deployment: &Deployment,
    revision: &Revision,
) -> Option<DurationMs> {
    let replicas = state.replicas(&deployment.project, &deployment.name, revision.number);
    let queued_since = |task: &Task| match task.state {
        TaskState::Queued => task.queued_at,
        _ => None,
    };
    let queued: Option<Vec<TimestampMs>> = replicas
        .filter(|task| revision.wants_replica(task))
        .map(|task| queued_since(task))
        .collect();
    Some(time_since(now, state, queued?.into_iter().max()?))
}

/// Returns the time since a replica of the revision was last placed, prepared, started or ended. It is
/// zero while an agent watches one's preparation.
pub(super) fn time_without_progress(
    soft_state: &LeaderSoftState,
    now: DurationMs,
    state: &State,
    deployment: &Deployment,
    revision: &Revision,
) -> Option<DurationMs> {
    state
        .replicas(&deployment.project, &deployment.name, revision.number)
        .filter(|task| revision.wants_replica(task))
        .flat_map(|task| task.attempts.iter().map(move |attempt| (task, attempt)))
        .filter(|(_, attempt)| attempt.number <= PROGRESSING_ATTEMPTS_MAX)
        .map(|(task, attempt)| {
            let key = AttemptKey { task: task.key.clone(), number: attempt.number };
            match attempt.started_at.or(attempt.ended_at) {
                Some(at) => time_since(now, state, at),
                None if attempt.workers.iter().all(|it| it.phase != WorkerPhase::Placed) => {
                    DurationMs(soft_state.prepared_for_ms(&WorkerKey { attempt: key, rank: 0 }))
                }
                None if unwatched_reason(soft_state, state, &key, attempt).is_none() => {
                    DurationMs::ZERO
                }
                None => attempt.allocation_time(state.clock, now),
            }
        })
        .min()
}

fn uptime(now: DurationMs, state: &State, attempt: &Attempt) -> DurationMs {
    time_since(now, state, attempt.started_at.unwrap_or(state.clock.wall))
}

pub(super) fn time_since(now: DurationMs, state: &State, start: TimestampMs) -> DurationMs {
    // `state.clock` is the time of the last log entry.
    let since_last_entry = now.0.saturating_sub(state.clock.elapsed.0);
    DurationMs(state.clock.wall.since(start).0.saturating_add(since_last_entry))
}
