//! Decides when a revision starts serving, takes its next step, raises an alarm or retires.
//!
//! A *warm* revision was replaced, but keeps its replicas for a quick rollback. A step's *hold* is
//! how long it lasts. A new *watch epoch* restarts the gateways' statistical tests of a revision.
//!
//! The *affected* requests are those that failed before a rollback or an alarm.

use runyard_planted::{Bug, planted};
use runyard_proto::agent::RevisionReport;
use runyard_state::entity::{
    Deployment, Liveness, MissingEvidence, Revision, RevisionState, TaskState,
};
use runyard_state::{Command, RevisionOutcome, RevisionStep, RevisionUpdate, State, StopAttempt};
use runyard_support::truncate_with_ellipsis;
use runyard_types::{Cause, DurationMs, NodeName, Protocol};

use super::commands::{advance_command, report_command, update_command};
use super::held_gpus::gets_turn;
use super::readiness::can_retire_warm_revision;
use super::rolling::RollingReplacement;
use super::{autoscale, evidence, publish, readiness};
use crate::preparation_timeout::PREPARE_MS_MAX;
use crate::soft_state::LeaderSoftState;

const POLL_MS: u64 = 1_000;
/// Time for a route to reach the gateways, and for their next report to return.
const REPORT_DELAY_MS: u64 = 3_000;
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
        RevisionState::Starting if revision.spec.is_published() => {
            publish::finish_command(state, deployment, revision)
        }
        RevisionState::Starting => observed.advance_starting(),
        RevisionState::Canary => observed.gateway_rollback().or_else(|| observed.advance_canary()),
        RevisionState::Serving => observed
            .gateway_rollback()
            .or_else(|| observed.update_alarm())
            .or_else(|| observed.record_request_counts())
            .or_else(|| observed.update_proof())
            .or_else(|| observed.restart_unready()),
        RevisionState::Warm => observed.retire_warm(),
        RevisionState::Retired | RevisionState::RolledBack | RevisionState::Failed => {
            return (None, None);
        }
    };

    let remaining_hold_ms = revision.step().map(|step| step.hold.0.saturating_sub(elapsed_ms));
    // A revision that still gains replicas has more to do before its hold is over.
    let is_holding = |ms: &u64| *ms > 0 && revision.progress.weight_limit.is_none();
    (command, Some(remaining_hold_ms.filter(is_holding).unwrap_or(POLL_MS)))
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

        let replacement = self.replacement();
        if let Some(command) = replacement.as_ref().and_then(RollingReplacement::room_for_start) {
            return Some(command);
        }

        let is_ready = match revision.spec.protocol {
            Protocol::None => state
                .replicas(&deployment.project, &deployment.name, revision.number)
                .filter(|task| revision.wants_replica(task))
                .filter(|task| replacement.is_none() || task.state != TaskState::Queued)
                .all(|task| {
                    readiness::is_replica_ready(
                        soft_state,
                        now,
                        state,
                        (deployment, revision),
                        task,
                    )
                }),
            Protocol::Http | Protocol::Grpc => self.reports.iter().any(|report| report.ready),
        };
        if !is_ready || replacement.as_ref().is_some_and(|started| !started.runs_all_that_fit()) {
            let is_late = self.is_late();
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
        let awaits_replay = deployment.awaits_replay(revision);
        if revision.progress.paused_by.is_some()
            || (has_steps || awaits_replay) && autoscale::is_serving_unplaced(state, deployment)
            || readiness::awaits_gateway(soft_state, now, state, deployment, revision)
            || readiness::awaits_replica_check(state, deployment, revision)
        {
            return None;
        }
        if let Some(command) = replacement.and_then(|replacement| replacement.first_limit()) {
            return Some(command);
        }
        if autoscale::awaits_more_replicas(soft_state, state, deployment, revision, elapsed_ms) {
            return None;
        }

        if awaits_replay {
            let start = || update_command(deployment, revision, RevisionUpdate::StartReplay);
            return revision.progress.replay.is_none().then(start);
        }

        let is_gradual = has_steps || revision.progress.weight_limit.is_some();
        Some(self.advance(if is_gradual { RevisionStep::Canary } else { RevisionStep::Serving }))
    }

    fn advance_canary(&self) -> Option<Command> {
        let Self { soft_state, state, deployment, revision, .. } = *self;
        if let Some(command) = self.end_failed_canary() {
            return Some(command);
        }

        let progress = &revision.progress;
        if progress.paused_by.is_some() {
            return None;
        }
        let replacement = self.replacement();
        let grow = |rest: &RollingReplacement<'_>| {
            rest.room_for_start().or_else(|| rest.grow(self.is_late()))
        };
        if let Some(command) = replacement.as_ref().and_then(grow) {
            return Some(command);
        }

        let is_down = !self.reports.is_empty() && self.reports.iter().all(|report| !report.ready);
        if is_down || revision.is_below_target_weight() {
            return None;
        }
        if revision.is_past_last_step() {
            return Some(self.advance(RevisionStep::Serving));
        }

        let overdue_ms = self.elapsed_ms.checked_sub(revision.step()?.hold.0)?;
        if let Some(command) = replacement.as_ref().and_then(RollingReplacement::first_limit) {
            return Some(command);
        }
        if progress.awaits_approval
            || autoscale::awaits_more_replicas(soft_state, state, deployment, revision, overdue_ms)
        {
            return None;
        }
        if !readiness::have_gateways_reported(soft_state, state, deployment, revision) {
            return None;
        }

        // A gateway that is out of contact, or has yet to see this step, counts an earlier one.
        let reports = readiness::gateway_reports(soft_state, state, deployment, revision);
        if revision.spec.options.min_requests.is_some() && self.elapsed_ms < REPORT_DELAY_MS {
            return None;
        }
        if let Some(missing) = evidence::missing_for_step(revision, &reports) {
            return self.await_evidence(missing);
        }

        // A plain `canary:` has no list of steps to finish.
        if revision.spec.options.steps.is_empty() && progress.weight_limit.is_none() {
            return Some(self.advance(RevisionStep::Serving));
        }
        Some(update_command(
            deployment,
            revision,
            RevisionUpdate::FinishStep { step: progress.step },
        ))
    }

    /// Returns the command that ends a canary that cannot go on. Only a fault of its own counts as a
    /// rollback, which keeps its release out.
    fn end_failed_canary(&self) -> Option<Command> {
        let alarm = self.reported_alarm().map(alarm_reason);
        let failure = self.failure_reason();
        if let (None, Some(reason), Some(node)) = (&alarm, &failure, self.lost_node()) {
            let reason = format!("its node {node} is out of contact: {reason}");
            return Some(self.report(RevisionOutcome::Failed { reason }));
        }

        let Some(reason) = failure.or(alarm) else { return self.fail_if_unplaced() };
        let affected = self.sum(failed_requests);
        Some(self.report(RevisionOutcome::RolledBack { reason, affected }))
    }

    /// Ends a canary that has lost its last replica's place, such as to a drain, and finds no other.
    fn fail_if_unplaced(&self) -> Option<Command> {
        let Self { state, deployment, revision, now, .. } = *self;
        let timeout = revision.spec.ready_within;
        let is_overdue = readiness::unplaced_for(now, state, deployment, revision)? > timeout;

        is_overdue.then(|| {
            let reason =
                format!("there has been no capacity for any of its replicas for {timeout}");
            self.report(RevisionOutcome::Failed { reason })
        })
    }

    /// Returns a node of the revision if all nodes on which it has a replica are out of contact.
    fn lost_node(&self) -> Option<&NodeName> {
        let Self { state, deployment, revision, .. } = *self;
        let replicas = state.replicas(&deployment.project, &deployment.name, revision.number);
        let nodes: Vec<&NodeName> = replicas
            .filter(|task| revision.wants_replica(task))
            .filter_map(|task| Some(&task.attempts.last()?.workers.first()?.node))
            .collect();

        let is_in_contact =
            |name| state.nodes.get(name).is_some_and(|node| node.liveness == Liveness::Ready);
        if nodes.iter().copied().any(is_in_contact) {
            return None;
        }
        nodes.first().copied()
    }

    /// Returns the command that proves a serving revision, or says why it cannot be proven.
    fn update_proof(&self) -> Option<Command> {
        let Self { deployment, revision, .. } = *self;
        if !revision.progress.is_unproven || self.reported_alarm().is_some() {
            return None;
        }

        if let Some(missing) = evidence::blind_signal(revision, &self.reports) {
            return self.await_evidence(missing);
        }
        evidence::has_enough_successes(revision, &self.reports)
            .then(|| update_command(deployment, revision, RevisionUpdate::Prove))
    }

    fn await_evidence(&self, missing: MissingEvidence) -> Option<Command> {
        let Self { deployment, revision, .. } = *self;
        revision.should_record(&missing).then(|| {
            let step = revision.progress.step;
            update_command(deployment, revision, RevisionUpdate::AwaitEvidence { step, missing })
        })
    }

    fn replacement(&self) -> Option<RollingReplacement<'_>> {
        let Self { soft_state, state, deployment, revision, now, .. } = *self;
        RollingReplacement::of(soft_state, state, now, deployment, revision)
    }

    /// Returns whether the revision has waited too long for a replica to become ready.
    fn is_late(&self) -> bool {
        let Self { soft_state, state, deployment, revision, now, elapsed_ms, .. } = *self;
        let limit_ms = revision.spec.ready_within.0.saturating_add(PREPARE_MS_MAX);
        elapsed_ms > limit_ms
            && readiness::time_without_progress(soft_state, now, state, deployment, revision)
                .is_none_or(|idle| idle.0 > limit_ms)
            && !self.waits_for_turn()
    }

    /// Returns whether the revision scales to zero, and only waits for other work to end.
    fn waits_for_turn(&self) -> bool {
        let Self { state, deployment, revision, .. } = *self;
        revision.autoscale().is_some_and(|rule| rule.min == 0)
            && autoscale::unplaced_replicas(state, deployment, revision)
                .any(|replica| gets_turn(state, replica))
    }

    /// Returns why a revision that is rolling out cannot go on.
    fn failure_reason(&self) -> Option<String> {
        let Self { soft_state, state, deployment, revision, now, .. } = *self;
        let has_autoscale = revision.autoscale().is_some();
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
        let Self { deployment, revision, now, .. } = *self;
        let epoch = revision.progress.watch_epoch;
        if revision.progress.alarm.as_ref().is_some_and(|alarm| now >= alarm.until) {
            return Some(update_command(
                deployment,
                revision,
                RevisionUpdate::ExpireAlarm { epoch },
            ));
        }

        let Some(report) = self.reported_alarm() else {
            deployment.finding_to_raise(revision)?;
            let alarm = RevisionUpdate::RaiseLiveAlarm { epoch };
            return Some(update_command(deployment, revision, alarm));
        };
        let fails_nearly_all = report.fails_nearly_all;
        revision.takes_alarm(fails_nearly_all).then(|| {
            let (reason, affected) = (alarm_reason(report), self.sum(failed_requests));
            let alarm = RevisionUpdate::RaiseAlarm { epoch, reason, affected, fails_nearly_all };
            update_command(deployment, revision, alarm)
        })
    }

    /// Returns the report with the gravest current alarm.
    fn reported_alarm(&self) -> Option<&RevisionReport> {
        let epoch = self.revision.progress.watch_epoch;
        self.reports
            .iter()
            .filter(|report| !report.alarm.is_empty() && report.watch_epoch == epoch)
            .min_by_key(|report| !report.fails_nearly_all)
    }

    fn retire_warm(&self) -> Option<Command> {
        let Self { soft_state, state, deployment, revision, elapsed_ms, .. } = *self;
        // Only the newest warm revision is kept for rollback. An older one would only tie up
        // capacity.
        let has_newer = (deployment.live_revisions())
            .any(|other| other.number > revision.number && other.state == RevisionState::Warm);
        // A rollback to it would be a cold start anyway.
        let is_asleep = revision.autoscale().is_some()
            && autoscale::placed_replicas(state, deployment, revision).next().is_none()
            && !planted(Bug::EmptyRevisionStaysWarm);
        // A replica with `protocol: none` fetches its own work, so it cannot stand by.
        let should_retire = has_newer
            || is_asleep
            || revision.spec.protocol == Protocol::None
            || elapsed_ms >= revision.spec.keep_warm.0
                && can_retire_warm_revision(soft_state, state, deployment, revision);
        should_retire.then(|| self.advance(RevisionStep::Retire))
    }

    fn sum(&self, count: fn(&RevisionReport) -> u64) -> u64 {
        evidence::sum(&self.reports, count)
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

/// Returns the requests that did not end well. `errors` has only the server's own faults.
fn failed_requests(report: &RevisionReport) -> u64 {
    let others = ["client_error", "abandoned"].iter().filter_map(|name| report.outcomes.get(*name));
    others.fold(report.errors, |sum, count| sum.saturating_add(*count))
}

fn alarm_reason(report: &RevisionReport) -> String {
    truncate_with_ellipsis(&report.alarm, REASON_BYTES_MAX)
}
