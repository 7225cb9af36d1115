//! Decides whether a deployment is healthy, asleep, waiting, degraded, failing or down. Everything that
//! shows or reports its health gets it from here.

use runyard_proto::agent::{RecentAnswers, RevisionReport};
use runyard_state::State;
use runyard_state::entity::{Deployment, Liveness, Node, Revision, RevisionState, Task, TaskState};
use runyard_support::truncate_with_ellipsis;
use runyard_types::states::DeploymentHealth;
use runyard_types::{Cause, DurationMs, FrozenText, Outcome, Protocol};

use super::publish;
use super::readiness::{replica_health, time_since};
use crate::soft_state::LeaderSoftState;

/// How long a new leader waits for the first report of a gateway.
const FIRST_REPORT_MS: u64 = 15_000;
/// How long a starting replica may wait for a node, unless it is above `min`.
const PLACEMENT_TIME: DurationMs = DurationMs(30_000);
/// The fewest failed requests that outweigh a ready replica.
const FAILURES_MIN: u64 = 3;
/// The share of failed requests from which a deployment is degraded.
const FAILED_PERCENT_MIN: u64 = 5;
const PUBLISHED: &str = "published; Runyard does not probe the system that serves it";
const NAMED_REPLICAS_MAX: usize = 3;
const DETAIL_BYTES_MAX: usize = 200;

/// A deployment's health, with what was observed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthVerdict {
    pub health: DeploymentHealth,
    pub reason: String,
}

/// What the leader sees of a deployment at one moment.
#[derive(Debug, Default)]
pub(super) struct HealthObservation {
    pub(super) serving_revision: Option<u32>,
    /// The ready replicas that requests can reach, also those of a canary or a warm revision.
    pub(super) usable: usize,
    /// The ready and the wanted replicas of the serving revision.
    ready: usize,
    wanted: usize,
    /// What is wrong with each missing replica, except those that autoscaling is just starting.
    pub(super) faults: Vec<String>,
    /// A rollout, restart or drain is stopping the replicas.
    pub(super) has_requested_stop: bool,
    /// Replicas are missing, but none has failed or is late.
    pub(super) is_starting: bool,
    scales_to_zero: bool,
    /// A new revision has yet to take requests.
    awaits_rollout: bool,
    /// A replica is placed, of any revision that is wanted now.
    has_placed_replica: bool,
    lacks_gateway: bool,
    /// Of all revisions that requests can reach.
    answers: Vec<RecentAnswers>,
    /// Some of the failed requests in `answers` went to the serving revision.
    pub(super) has_serving_revision_failed: bool,
    /// The serving revision's successes and server errors since the gateways started.
    successes: u64,
    server_errors: u64,
}

/// Returns the health that users see. It is `None` if the deployment has never served, or a new
/// leader has yet to hear of it.
pub fn current_health(
    soft_state: &LeaderSoftState,
    state: &State,
    now: DurationMs,
    deployment: &Deployment,
) -> Option<HealthVerdict> {
    if deployment.is_published() {
        let problem = publish::describe_problem(state, deployment, deployment.serving_revision()?);
        let health =
            if problem.is_some() { DeploymentHealth::Degraded } else { DeploymentHealth::Healthy };
        let reason = problem.unwrap_or_else(|| PUBLISHED.to_owned());
        return Some(HealthVerdict { health, reason });
    }

    let Some(observation) = observe(soft_state, state, now, deployment) else {
        return recorded_health(deployment);
    };

    let mut verdict = observation.verdict();
    if !verdict.health.is_problem() && deployment.open_outage().is_some() {
        verdict.health = DeploymentHealth::Degraded;
        let key = (deployment.project.clone(), deployment.name.clone());
        let failing_revision =
            soft_state.with_serving_memory(|memory| memory.downtimes.get(&key)?.failing_revision);
        verdict.reason.push_str(match failing_revision {
            Some(_) => "; it was down, and no request has succeeded since",
            None => "; it was down, and has yet to stay up",
        });
    }
    // Once its clients have given up, a broken server has no recent failures.
    let HealthObservation { successes, server_errors, .. } = observation;
    if !verdict.health.is_problem() && successes == 0 && server_errors >= FAILURES_MIN {
        verdict.health = DeploymentHealth::Failing;
        verdict.reason +=
            &format!("; no request has succeeded, and {server_errors} got a server error");
    }
    Some(verdict)
}

/// Returns what a coordinator without reports knows: only an outage that a leader has recorded.
pub fn recorded_health(deployment: &Deployment) -> Option<HealthVerdict> {
    let reason = format!("as last reported, {}", deployment.open_outage()?.reason);
    Some(HealthVerdict { health: DeploymentHealth::Down, reason })
}

impl HealthObservation {
    fn sum(&self, count: fn(&RecentAnswers) -> u32) -> u64 {
        self.answers.iter().map(|answers| u64::from(count(answers))).sum()
    }

    pub(super) fn has_served_request(&self) -> bool {
        self.sum(|it| it.served) > 0
    }

    /// Overload alone does not count: the replicas may be busy with long responses.
    pub(super) fn fails_every_request(&self) -> bool {
        let failed = self.sum(|it| it.unanswered) + self.sum(|it| it.server_errors);
        !self.has_served_request() && failed >= FAILURES_MIN
    }

    /// Returns whether the deployment has no ready replica only because it scales to zero.
    pub(super) fn is_cold(&self) -> bool {
        self.scales_to_zero && self.ready == 0 && self.faults.is_empty() && !self.lacks_gateway
    }

    pub(super) fn waits_for_turn(&self) -> bool {
        self.is_cold() && (self.wanted > 0 || self.awaits_rollout) && !self.has_placed_replica
    }

    pub(super) fn verdict(&self) -> HealthVerdict {
        let Self { usable, ready, wanted, .. } = *self;
        let from_gateway = self.sum(|it| it.unanswered) + self.sum(|it| it.unavailable);
        let failed = from_gateway + self.sum(|it| it.server_errors);
        let total = failed + self.sum(|it| it.served);

        let fails_requests = failed > 0 && failed * 100 >= total * FAILED_PERCENT_MIN;
        let is_cold = self.is_cold();
        let is_asleep = is_cold && wanted == 0 && !self.awaits_rollout;
        let answers_nothing = if is_cold {
            // Refusals beside served requests were for overload, before the replicas stopped.
            self.sum(|it| it.unavailable) > 0 && !self.has_served_request()
        } else {
            usable == 0 || self.fails_every_request()
        };
        let health = if self.lacks_gateway || answers_nothing {
            DeploymentHealth::Down
        } else if fails_requests || !self.faults.is_empty() {
            DeploymentHealth::Degraded
        } else if is_asleep {
            DeploymentHealth::Asleep
        } else if is_cold {
            DeploymentHealth::Waiting
        } else {
            DeploymentHealth::Healthy
        };

        let mut parts = vec![match (is_cold, wanted) {
            _ if self.lacks_gateway => FrozenText::NoGateway.to_string(),
            _ if is_asleep => "scaled to zero".to_owned(),
            (true, _) if self.has_placed_replica => "starting from zero".to_owned(),
            (true, _) => "a replica waits for its turn".to_owned(),
            (false, 0) => "no revision is serving".to_owned(),
            (false, _) => format!("{}/{wanted} replicas ready", ready.min(wanted)),
        }];
        parts.extend(self.faults.iter().take(NAMED_REPLICAS_MAX).cloned());
        if fails_requests {
            parts.push(format!(
                "{failed}/{total} recent requests failed, {from_gateway} at the gateway"
            ));
        }
        HealthVerdict { health, reason: parts.join("; ") }
    }
}

pub(super) fn observe(
    soft_state: &LeaderSoftState,
    state: &State,
    now: DurationMs,
    deployment: &Deployment,
) -> Option<HealthObservation> {
    if deployment.is_published() {
        return None;
    }

    let Deployment { project, name, .. } = deployment;
    let reports_of = |revision: &Revision| {
        soft_state.current_reports(state, &(project.clone(), name.clone(), revision.number))
    };
    let scales_to_zero = |it: &Revision| it.autoscale().is_some_and(|rule| rule.min == 0);
    let starting = deployment.rolling_revision().filter(|it| it.state == RevisionState::Starting);
    let mut seen = HealthObservation {
        awaits_rollout: starting.is_some(),
        has_placed_replica: deployment.serving_revision().into_iter().chain(starting).any(|it| {
            state.replicas(project, name, it.number).any(|task| task.state == TaskState::Active)
        }),
        ..HealthObservation::default()
    };
    // Requests may have waited for the new revision in vain.
    seen.answers.extend(starting.into_iter().flat_map(reports_of).filter_map(|it| it.recent));

    let Some(serving) = deployment.serving_revision() else {
        let successor = starting_successor(state, now, deployment);
        seen.scales_to_zero = successor.is_some_and(scales_to_zero);
        seen.is_starting = successor.is_some_and(|it| !deployment.is_restart(it));
        seen.has_requested_stop = seen.is_starting;
        let has_served = deployment.current_revisions().iter().any(|it| it.state.has_served());
        return has_served.then_some(seen);
    };

    seen.serving_revision = Some(serving.number);
    seen.wanted = serving.wanted_replicas() as usize;
    seen.scales_to_zero = scales_to_zero(serving);
    let takes_requests = serving.spec.protocol != Protocol::None;
    let is_usable = |revision: &&Revision| {
        revision.number == serving.number
            || deployment.weight_of(revision) > 0
            || deployment.fallback() == Some(revision.number)
    };

    for revision in deployment.live_revisions().filter(is_usable) {
        let reports = reports_of(revision);
        let replicas = state.replicas(project, name, revision.number).map(|task| &**task);
        let (ready, missing): (Vec<&Task>, Vec<&Task>) =
            replicas.filter(|task| revision.wants_replica(task)).partition(|task| {
                is_ready(revision, task, &reports)
                    && (takes_requests || unreachable_node(state, task).is_none())
            });

        seen.usable += ready.len();
        seen.answers.extend(reports.iter().filter_map(|report| report.recent));
        if revision.number != serving.number {
            continue;
        }

        seen.ready = ready.len();
        let total = |outcome| reports.iter().filter_map(|it| it.outcomes.get(outcome)).sum();
        (seen.successes, seen.server_errors) = (total("success"), total("server_error"));
        let mut answers = reports.iter().filter_map(|report| report.recent);
        seen.has_serving_revision_failed =
            answers.any(|it| it.unanswered > 0 || it.server_errors > 0);
        seen.lacks_gateway = takes_requests && reports.is_empty();
        if seen.ready < seen.wanted {
            let is_on_time = |task: &Task| is_starting(state, now, revision, task);
            seen.is_starting = !seen.lacks_gateway && missing.iter().all(|task| is_on_time(task));
            seen.has_requested_stop = missing
                .iter()
                .any(|task| task.attempts.last().is_some_and(|last| last.stop.is_some()));

            let faulty = missing
                .into_iter()
                .filter(|task| revision.autoscale().is_none() || !is_on_time(task));
            seen.faults = faulty.map(|task| describe_fault(state, task, &reports)).collect();
        }
    }
    (!seen.lacks_gateway || soft_state.leadership_age_ms() >= FIRST_REPORT_MS).then_some(seen)
}

/// Returns whether a replica takes work, or is in the rotation of one of the reporting gateways.
pub fn is_ready(revision: &Revision, replica: &Task, reports: &[RevisionReport]) -> bool {
    let is_in_rotation = |report: &RevisionReport| match report.replicas.as_slice() {
        // A gateway of release 0.2.0 reports only on the whole revision.
        [] => report.ready,
        _ => replica_health(report, replica).is_some_and(|health| health.ready),
    };

    replica.running_attempt().is_some()
        && revision.has_passed_ready_check(replica)
        && (revision.spec.protocol == Protocol::None || reports.iter().any(is_in_rotation))
}

/// Returns whether a replica that is not ready has not failed, and still has time to start.
fn is_starting(state: &State, now: DurationMs, revision: &Revision, replica: &Task) -> bool {
    let live = replica.attempts.last().filter(|last| last.outcome.is_none());
    let position = revision.position_of(replica.replica_index());
    let takes_turns = revision.autoscale().is_some_and(|rule| position >= rule.min);
    let has_time = if takes_turns {
        // The wait for a turn does not count.
        live.is_none_or(|live| live.allocation_time(state.clock, now) < revision.spec.ready_within)
    } else {
        let limit = if live.is_some() { revision.spec.ready_within } else { PLACEMENT_TIME };
        replica.queued_at.is_some_and(|at| time_since(now, state, at) < limit)
    };

    (replica.failures, replica.errors) == (0, 0)
        && live
            .and_then(|live| live.stop.as_ref())
            .map_or(has_time, |stop| stop.cause != Cause::Failure)
        && unreachable_node(state, replica).is_none()
}

/// Returns the revision for which the serving one was stopped, if its start is going well so far.
fn starting_successor<'a>(
    state: &State,
    now: DurationMs,
    deployment: &'a Deployment,
) -> Option<&'a Revision> {
    deployment.stopped_for_capacity.and(deployment.rolling_revision()).filter(|rolling| {
        let mut replicas = state.replicas(&deployment.project, &deployment.name, rolling.number);
        replicas.any(|replica| is_starting(state, now, rolling, replica))
    })
}

fn unreachable_node<'a>(state: &'a State, replica: &Task) -> Option<&'a Node> {
    let attempt = replica.attempts.last().filter(|attempt| attempt.outcome.is_none())?;
    let node: &Node = state.nodes.get(&attempt.workers.first()?.node)?;
    (node.liveness != Liveness::Ready).then_some(node)
}

fn describe_fault(state: &State, replica: &Task, reports: &[RevisionReport]) -> String {
    let index = replica.replica_index();
    if let Some(node) = unreachable_node(state, replica) {
        return format!("replica {index} is on node {}, which is unreachable", node.name);
    }

    let newest = replica
        .attempts
        .last()
        .and_then(|attempt| Some((&attempt.outcome, &attempt.workers.first()?.node)));
    let fault = match newest {
        None | Some((Some(Outcome::Ended { cause: Cause::Cancelled, .. }), _)) => {
            "waits for a node".to_owned()
        }
        Some((Some(Outcome::Ended { reason, .. }), node)) => {
            format!("ended on node {node}: {reason}")
        }
        Some((Some(Outcome::Succeeded), node)) => format!("exited on node {node}"),
        Some((None, node)) => {
            let mut checks = reports.iter().filter_map(|report| replica_health(report, replica));
            match checks.find(|check| !check.unhealthy.is_empty()) {
                Some(check) => format!("on node {node} fails its checks: {}", check.unhealthy),
                None => format!("on node {node} is not ready"),
            }
        }
    };
    format!("replica {index} {}", truncate_with_ellipsis(&fault, DETAIL_BYTES_MAX))
}
