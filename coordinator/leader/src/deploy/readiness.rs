//! The readiness of a revision, from its gateways' probes and its agents' checks.

use runyard_proto::agent::{RevisionReport, WorkerReport};
use runyard_state::entity::{Attempt, Deployment, Revision, Task};
use runyard_state::{Command, RevisionUpdate, State};
use runyard_support::truncate_with_ellipsis;
use runyard_types::{AttemptKey, DurationMs, WorkerKey};

use super::commands::update_command;
use crate::routes::{self, running_attempt};
use crate::soft_state::LeaderSoftState;

/// How long a worker without a readiness check must run, so that one that exits at its start does
/// not replace a working revision.
const UNCHECKED_UPTIME: DurationMs = DurationMs(5_000);
const DETAIL_BYTES_MAX: usize = 500;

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
            let replica = task.key.index.unwrap_or(0);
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
        replicas.filter_map(|task| Some(uptime(now, state, running_attempt(task)?))).max();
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
    routes::gateways(state)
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

/// Returns whether all replicas of a revision with `protocol: none` are ready.
pub(super) fn workers_are_ready(
    now: DurationMs,
    state: &State,
    deployment: &Deployment,
    revision: &Revision,
) -> bool {
    state.replicas(&deployment.project, &deployment.name, revision.number).all(|task| {
        running_attempt(task).is_some_and(|attempt| match revision.spec.options.ready_check {
            Some(_) => revision.has_passed_ready_check(task),
            None => uptime(now, state, attempt) >= UNCHECKED_UPTIME,
        })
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
        .filter_map(|task| Some((&**task, running_attempt(task)?)))
}

fn worker_report(
    soft_state: &LeaderSoftState,
    task: &Task,
    attempt: &Attempt,
) -> Option<WorkerReport> {
    let attempt = AttemptKey { task: task.key.clone(), number: attempt.number };
    soft_state.worker_report(&WorkerKey { attempt, rank: 0 })
}

fn uptime(now: DurationMs, state: &State, attempt: &Attempt) -> DurationMs {
    // `state.clock` is the time of the last log entry.
    let until_last_entry =
        attempt.started_at.map_or(0, |started_at| state.clock.wall.since(started_at).0);
    DurationMs(until_last_entry.saturating_add(now.0.saturating_sub(state.clock.elapsed.0)))
}
