//! Decides when a revision starts serving, takes its next step, raises an alarm or retires.
//!
//! A *warm* revision was replaced, but keeps its replicas for a quick rollback. A step's *hold* is
//! how long it lasts. A new *watch epoch* restarts the gateways' statistical tests of a revision.
//!
//! The *affected* requests are those that failed before a rollback or an alarm.

use runyard_proto::agent::RevisionReport;
use runyard_state::entity::{Deployment, Revision, RevisionState, TaskState};
use runyard_state::{Command, RevisionOutcome, RevisionStep, RevisionUpdate, State, StopAttempt};
use runyard_support::truncate_with_ellipsis;
use runyard_types::{Cause, DurationMs, Protocol};

use super::commands::{advance_command, report_command, update_command};
use super::{autoscale, readiness};
use crate::routes;
use crate::soft_state::LeaderSoftState;

/// Time allowed for a revision to be placed and prepared, in addition to `ready: within`.
const PREPARE_MS_MAX: u64 = 30 * 60_000;
const POLL_MS: u64 = 1_000;
const REASON_BYTES_MAX: usize = 1_000;

/// Returns the command that is due for a revision at `now` on the elapsed clock, and the delay in
/// milliseconds until the next check.
pub(super) fn next_command(
    soft_state: &LeaderSoftState,
    now: u64,
    state: &State,
    deployment: &Deployment,
    revision: &Revision,
) -> (Option<Command>, Option<u64>) {
    let reports = soft_state.revision_reports(&(
        deployment.project.clone(),
        deployment.name.clone(),
        revision.number,
    ));
    let elapsed_ms = now.saturating_sub(revision.state_since.0);
    let now = DurationMs(now);
    let observed =
        ObservedRevision { soft_state, state, deployment, revision, reports, now, elapsed_ms };

    let command = match revision.state {
        RevisionState::Starting => observed.advance_starting(),
        RevisionState::Canary => observed.gateway_rollback().or_else(|| observed.advance_canary()),
        RevisionState::Serving => observed
            .gateway_rollback()
            .or_else(|| observed.record_request_counts())
            .or_else(|| observed.update_alarm())
            .or_else(|| observed.restart_unready()),
        RevisionState::Warm => observed.retire_warm(),
        RevisionState::Retired | RevisionState::RolledBack | RevisionState::Failed => {
            return (None, None);
        }
    };

    let remaining_hold_ms = revision.step().map(|step| step.hold.0.saturating_sub(elapsed_ms));
    (command, Some(remaining_hold_ms.filter(|ms| *ms > 0).unwrap_or(POLL_MS)))
}

/// A revision with the gateways' reports on it.
struct ObservedRevision<'a> {
    soft_state: &'a LeaderSoftState,
    state: &'a State,
    deployment: &'a Deployment,
    revision: &'a Revision,
    reports: Vec<RevisionReport>,
    now: DurationMs,
    /// Milliseconds in the current state or step.
    elapsed_ms: u64,
}

/// These methods only build commands; the caller proposes them.
impl ObservedRevision<'_> {
    fn advance_starting(&self) -> Option<Command> {
        let Self { soft_state, state, deployment, revision, now, elapsed_ms, .. } = *self;
        if let Some(reason) = self.failure_reason() {
            return Some(self.report(RevisionOutcome::Failed { reason }));
        }

        let is_ready = match revision.spec.protocol {
            Protocol::None => readiness::workers_are_ready(now, state, deployment, revision),
            Protocol::Http | Protocol::Grpc => self.reports.iter().any(|report| report.ready),
        };
        if !is_ready {
            let is_late = elapsed_ms > revision.spec.ready_within.0.saturating_add(PREPARE_MS_MAX);
            // A paused revision may have been ready long ago, and a new leader has no reports yet.
            let reason = (is_late && revision.progress.paused_by.is_none()).then(|| {
                let seconds = elapsed_ms / 1_000;
                format!(
                    "timed out after {seconds} s waiting for replicas to be placed and prepared"
                )
            });
            return reason.map(|reason| self.report(RevisionOutcome::Failed { reason }));
        }

        let has_steps = deployment.serving.is_some() && revision.next_step().is_some();
        if revision.progress.paused_by.is_some()
            || has_steps && autoscale::is_serving_unplaced(state, deployment)
            || readiness::awaits_gateway(soft_state, now, state, deployment, revision)
            || readiness::awaits_replica_check(state, deployment, revision)
            || autoscale::awaits_more_replicas(soft_state, state, deployment, revision, elapsed_ms)
        {
            return None;
        }

        Some(self.advance(if has_steps { RevisionStep::Canary } else { RevisionStep::Serving }))
    }

    fn advance_canary(&self) -> Option<Command> {
        let Self { soft_state, state, deployment, revision, .. } = *self;
        if let Some(reason) = self.failure_reason().or_else(|| self.reported_alarm()) {
            let affected = self.sum(|report| report.errors);
            return Some(self.report(RevisionOutcome::RolledBack { reason, affected }));
        }

        let step = revision.step()?;
        let progress = &revision.progress;
        let overdue_ms = self.elapsed_ms.checked_sub(step.hold.0)?;
        let is_down = !self.reports.is_empty() && self.reports.iter().all(|report| !report.ready);
        if is_down
            || progress.paused_by.is_some()
            || progress.awaits_approval
            || autoscale::awaits_more_replicas(soft_state, state, deployment, revision, overdue_ms)
        {
            return None;
        }

        // A single canary step must also work before state version 4.
        if revision.spec.options.steps.is_empty() {
            return Some(self.advance(RevisionStep::Serving));
        }
        Some(update_command(
            deployment,
            revision,
            RevisionUpdate::FinishStep { step: progress.step },
        ))
    }

    /// Returns why a revision that is rolling out cannot go on.
    fn failure_reason(&self) -> Option<String> {
        let Self { soft_state, state, deployment, revision, now, .. } = *self;
        let has_autoscale = revision.spec.options.autoscale.is_some();
        let ended_reason = state
            .replicas(&deployment.project, &deployment.name, revision.number)
            .filter(|task| {
                revision.wants_replica(task)
                    && !(has_autoscale && task.state == TaskState::Cancelled)
            })
            .find(|task| task.state.is_final())
            .map(|task| format!("replica {} ended: {}", task.key, task.reason));
        let unready_reason = self.reports.iter().find(|report| report.failed).map(|report| {
            if report.reason.is_empty() { report.detail.clone() } else { report.reason.clone() }
        });

        ended_reason.or(unready_reason).or_else(|| {
            let (_, reason) =
                readiness::timed_out_attempt(soft_state, now, state, deployment, revision)?;
            Some(reason)
        })
    }

    /// Restarts a replica of a serving revision that does not pass its agent's check.
    fn restart_unready(&self) -> Option<Command> {
        let Self { soft_state, state, deployment, revision, now, .. } = *self;
        let (attempt, reason) =
            readiness::timed_out_attempt(soft_state, now, state, deployment, revision)?;
        Some(Command::StopAttempt(StopAttempt {
            attempt,
            cause: Cause::Failure,
            reason,
            requeue: false,
        }))
    }

    /// Returns the command that records a rollback that a gateway has made on its own.
    fn gateway_rollback(&self) -> Option<Command> {
        let number = self.revision.number;
        // A bad revision with no warm replacement keeps serving until another one is ready. Its
        // rollback is already recorded, so ignore repeated reports.
        if number <= self.deployment.highest_rolled_back
            && self.deployment.rollback_successor(number).is_none()
        {
            return None;
        }

        let reason = self.reports.iter().find(|report| report.rolled_back)?.reason.clone();
        let affected = self.sum(|report| report.affected);
        Some(self.report(RevisionOutcome::RolledBack { reason, affected }))
    }

    /// Returns the command that stores the request counts once they have grown by a tenth plus 100.
    fn record_request_counts(&self) -> Option<Command> {
        let recorded_requests = self.revision.requests;
        let has_grown =
            self.sum(|report| report.requests) > recorded_requests + recorded_requests / 10 + 100;
        has_grown.then(|| self.report(RevisionOutcome::Counted))
    }

    fn update_alarm(&self) -> Option<Command> {
        let epoch = self.revision.progress.watch_epoch;
        let change = match &self.revision.progress.alarm {
            _ if !self.state.version_has_rollout_steps() => return None,
            Some(alarm) if self.now < alarm.until => return None,
            Some(_) => RevisionUpdate::ExpireAlarm { epoch },
            None => {
                let affected = self.sum(|report| report.errors);
                RevisionUpdate::RaiseAlarm { epoch, reason: self.reported_alarm()?, affected }
            }
        };
        Some(update_command(self.deployment, self.revision, change))
    }

    fn reported_alarm(&self) -> Option<String> {
        let epoch = self.revision.progress.watch_epoch;
        let report = self
            .reports
            .iter()
            .find(|report| !report.alarm.is_empty() && report.watch_epoch == epoch)?;
        Some(truncate_with_ellipsis(&report.alarm, REASON_BYTES_MAX))
    }

    fn retire_warm(&self) -> Option<Command> {
        let Self { soft_state, state, deployment, revision, elapsed_ms, .. } = *self;
        // Only the newest warm revision is kept for rollback. An older one would only tie up
        // capacity.
        let has_newer = (deployment.live_revisions())
            .any(|other| other.number > revision.number && other.state == RevisionState::Warm);
        // A replica with `protocol: none` fetches its own work, so it cannot stand by.
        let should_retire = has_newer
            || revision.spec.protocol == Protocol::None
            || elapsed_ms >= revision.spec.keep_warm.0
                && can_retire_warm_revision(soft_state, state, deployment, revision);
        should_retire.then(|| self.advance(RevisionStep::Retire))
    }

    fn sum(&self, count: fn(&RevisionReport) -> u64) -> u64 {
        self.reports.iter().map(count).fold(0, u64::saturating_add)
    }

    fn advance(&self, to: RevisionStep) -> Command {
        advance_command(self.deployment, self.revision.number, to, String::new())
    }

    fn report(&self, outcome: RevisionOutcome) -> Command {
        let requests = self.sum(|report| report.requests);
        let errors = self.sum(|report| report.errors);
        report_command(self.deployment, self.revision.number, outcome, requests, errors)
    }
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
    routes::gateways(state).all(|node| {
        soft_state
            .node_revision_report(&node.name, &key)
            .is_some_and(|report| report.ready && !report.rolled_back)
    })
}
