//! Chooses the number of replicas from the concurrency that gateways report.
//!
//! *Concurrency* counts unfinished requests. A *rolling* revision is being rolled out; each
//! step routes a share of the traffic to it (`weight_permille`) or copies one (`mirror_permille`).

use runyard_pipeline::Autoscale;
use runyard_state::entity::{Deployment, Revision, RevisionState, Task, TaskState};
use runyard_state::{Command, RevisionUpdate, State};
use runyard_types::DurationMs;

use super::commands::update_command;
use super::readiness::{gateway_reports, time_since};
use crate::routes;
use crate::soft_state::LeaderSoftState;

/// How long requests wait for a new revision, before they may also wake the one that it replaces.
const SUCCESSOR_HEAD_START_MS: u64 = 30_000;

/// Returns the command that scales a revision, if it needs another number of replicas.
pub(super) fn scale_command(
    soft_state: &LeaderSoftState,
    now: DurationMs,
    state: &State,
    deployment: &Deployment,
    revision: &Revision,
) -> Option<Command> {
    let rule = revision.autoscale()?;
    // A revision that has given replicas to its successor must not take them back.
    if revision.progress.yielded_replicas > 0 {
        return None;
    }

    let current = revision.wanted_replicas();
    let concurrency = expected_concurrency(soft_state, state, deployment, revision);

    let mut needed = replicas_for(rule, concurrency);
    // A gateway that is silent may have any load.
    let all_gateways_reported = gateway_reports(soft_state, state, deployment, revision).len()
        == routes::project_gateways(state, &deployment.project).count();
    if !all_gateways_reported || revision.state != RevisionState::Serving {
        needed = needed.max(current);
    }

    let key = (deployment.project.clone(), deployment.name.clone(), revision.number);
    let peak = soft_state.with_serving_memory(|memory| {
        memory.record_need_and_get_peak(key, current, needed, now, rule.scale_down_after)
    });
    let sleeps_on = || {
        rule.min == 0
            && placed_replicas(state, deployment, revision).next().is_none()
            && !is_compared(state, deployment)
    };
    let replicas = match (revision.state, deployment.rolling_revision()) {
        (RevisionState::Warm, _) => peak,
        // Gateways would fall back to a warm revision if the serving one had no replica.
        (RevisionState::Serving, None) => {
            peak.max(u32::from(deployment.live_revisions().count() > 1))
        }
        (RevisionState::Serving, Some(rolling)) if sleeps_on() => {
            let rolled_ms = now.0.saturating_sub(rolling.state_since.0);
            if rolled_ms < SUCCESSOR_HEAD_START_MS { 0 } else { needed }
        }
        // A rollout keeps what runs, for a quick rollback.
        _ => peak.max(1),
    };
    // Leave free capacity to a rollout that has yet to get its first replicas.
    let yields_to_rollout = deployment
        .rolling_revision()
        .is_some_and(|rolling| unplaced_replicas(state, deployment, rolling).next().is_some());
    let replicas = if yields_to_rollout { replicas.min(current.max(1)) } else { replicas };

    record_start(soft_state, state, now, deployment, revision);

    // A replica that was wanted again while it was stopping has ended, and must be started again.
    let must_restart =
        state.replicas(&deployment.project, &deployment.name, revision.number).any(|task| {
            revision.wants_replica(task)
                && matches!(task.state, TaskState::Cancelled | TaskState::Succeeded)
        });
    (replicas != current || must_restart).then(|| {
        update_command(
            deployment,
            revision,
            RevisionUpdate::Scale { replicas, concurrency, yields_to: None },
        )
    })
}

/// Records when the revision's newest replica became ready, which begins its turn.
fn record_start(
    soft_state: &LeaderSoftState,
    state: &State,
    now: DurationMs,
    deployment: &Deployment,
    revision: &Revision,
) {
    let reports = gateway_reports(soft_state, state, deployment, revision);
    let ready_replicas = reports.iter().map(|report| report.ready_replicas).max().unwrap_or(0);

    let key = (deployment.project.clone(), deployment.name.clone(), revision.number);
    soft_state.with_serving_memory(|memory| {
        let start = memory.last_starts.entry(key).or_default();
        if std::mem::replace(&mut start.ready_replicas, ready_replicas) < ready_replicas {
            let placed = placed_replicas(state, deployment, revision);
            let started_at = placed.filter_map(|task| task.attempts.last()?.started_at).max();
            start.ready_at = now;
            // A new leader or a restarted gateway finds a replica ready long after its start.
            let duration = started_at.map(|at| time_since(now, state, at));
            if let Some(duration) = duration.filter(|it| *it <= revision.spec.ready_within) {
                start.duration_ms = duration.0;
            }
        }
    });
}

/// Returns whether the rollout of `rolling` has steps or a replay, for which the serving revision must run.
pub(super) fn needs_predecessor(deployment: &Deployment, rolling: &Revision) -> bool {
    rolling.state == RevisionState::Canary
        || rolling.next_step().is_some()
        || deployment.awaits_replay(rolling)
}

/// Returns whether a rollout needs the serving revision now. Only then does it wake that.
pub(super) fn is_compared(state: &State, deployment: &Deployment) -> bool {
    deployment.rolling_revision().is_some_and(|rolling| {
        needs_predecessor(deployment, rolling)
            && (rolling.state == RevisionState::Canary
                || placed_replicas(state, deployment, rolling).next().is_some())
    })
}

/// Returns whether the deployment has more requests than its placed replicas should take, and more
/// replicas of `revision` would help.
pub(super) fn has_waiting_requests(
    soft_state: &LeaderSoftState,
    state: &State,
    deployment: &Deployment,
    revision: &Revision,
) -> bool {
    let (mut requests, mut placed) = (0_u64, 0_u64);
    for live in deployment.live_revisions().filter(|it| it.state != RevisionState::Warm) {
        requests += reported_concurrency(soft_state, state, deployment, live);
        placed += placed_replicas(state, deployment, live).count() as u64;
    }
    let target = revision.autoscale().map_or(u32::MAX, |rule| rule.target_concurrency);
    revision.state != RevisionState::Warm && requests > placed * u64::from(target)
}

/// Returns the replicas that have resources, and have not been asked to stop.
pub(super) fn placed_replicas<'a>(
    state: &'a State,
    deployment: &Deployment,
    revision: &'a Revision,
) -> impl Iterator<Item = &'a Task> + use<'a> {
    replicas_in(TaskState::Active, state, deployment, revision).filter(move |task| {
        revision.wants_replica(task)
            && task.attempts.last().is_some_and(|attempt| attempt.stop.is_none())
    })
}

/// Returns whether a rollout should wait for the replicas that its next step needs. It has waited
/// for `waited_ms` so far, and goes on with those that it has after the readiness timeout.
pub(super) fn awaits_more_replicas(
    soft_state: &LeaderSoftState,
    state: &State,
    deployment: &Deployment,
    revision: &Revision,
    waited_ms: u64,
) -> bool {
    let Some(rule) = revision.autoscale() else { return false };
    let needed = replicas_for(rule, expected_concurrency(soft_state, state, deployment, revision));
    let ready_replicas = gateway_reports(soft_state, state, deployment, revision)
        .iter()
        .map(|report| report.ready_replicas)
        .max();
    // With a limited weight, the revision gets no more traffic than its replicas can take.
    deployment.serving.is_some()
        && revision.progress.weight_limit.is_none()
        && ready_replicas.unwrap_or(0) < needed
        && waited_ms < revision.spec.ready_within.0
}

/// Returns whether the serving revision was scaled to zero and has no replica placed again yet. It
/// could not take its share of a rollout step.
pub(super) fn is_serving_unplaced(state: &State, deployment: &Deployment) -> bool {
    let serving = deployment.serving.and_then(|number| deployment.revision(number));
    serving.filter(|serving| serving.autoscale().is_some()).is_some_and(|serving| {
        !replicas_in(TaskState::Active, state, deployment, serving)
            .any(|it| serving.wants_replica(it))
    })
}

/// Returns those of a revision's initial replicas that wait for capacity.
pub(super) fn unplaced_replicas<'a>(
    state: &'a State,
    deployment: &Deployment,
    revision: &'a Revision,
) -> impl Iterator<Item = &'a Task> + use<'a> {
    replicas_in(TaskState::Queued, state, deployment, revision).filter(move |task| {
        revision.position_of(task.replica_index()) < revision.initial_replicas()
    })
}

fn replicas_in<'a>(
    task_state: TaskState,
    state: &'a State,
    deployment: &Deployment,
    revision: &Revision,
) -> impl Iterator<Item = &'a Task> + use<'a> {
    let replicas = state.replicas(&deployment.project, &deployment.name, revision.number);
    replicas.map(|task| &**task).filter(move |task| task.state == task_state)
}

fn replicas_for(rule: Autoscale, concurrency: u32) -> u32 {
    concurrency.div_ceil(rule.target_concurrency.max(1)).min(rule.max).max(rule.min)
}

/// Returns the concurrency to size a revision for. During a rollout, the new revision is sized for
/// its next step, and the serving one for all traffic, which a rollback would give it.
pub(super) fn expected_concurrency(
    soft_state: &LeaderSoftState,
    state: &State,
    deployment: &Deployment,
    revision: &Revision,
) -> u32 {
    let reported = |it: &Revision| reported_concurrency(soft_state, state, deployment, it);
    let total: u64 = deployment
        .live_revisions()
        .filter(|revision| deployment.weight_of(revision) > 0)
        .map(reported)
        .sum();

    let share_permille = match revision.state {
        RevisionState::Serving => 1000,
        state if state.is_rolling() => {
            revision.next_step().map_or(1000, |step| step.weight_permille.max(step.mirror_permille))
        }
        _ => 0,
    };
    let expected = (total * u64::from(share_permille)).div_ceil(1000).max(reported(revision));
    u32::try_from(expected).unwrap_or(u32::MAX)
}

fn reported_concurrency(
    soft_state: &LeaderSoftState,
    state: &State,
    deployment: &Deployment,
    revision: &Revision,
) -> u64 {
    let reports = gateway_reports(soft_state, state, deployment, revision);
    // A report from before the last replica left counts requests that this replica answers.
    let current =
        reports.iter().filter(|it| revision.wanted_replicas() > 0 || it.ready_replicas == 0);
    current.map(|report| u64::from(report.concurrency)).sum()
}
