//! Decides when to report that a deployment is down, and that it has recovered.

use runyard_state::entity::{Deployment, Outage};
use runyard_state::{Command, ReportOutage, State};
use runyard_types::DurationMs;
use runyard_types::states::DeploymentHealth;

use super::health::{HealthObservation, HealthVerdict, observe};
use crate::serving_memory::DowntimeMeter;
use crate::soft_state::LeaderSoftState;

/// How often the health is observed while nothing else wakes the leader.
pub(super) const CHECK_INTERVAL_MS: u64 = 1_000;
/// The downtime that makes an outage. It exceeds the 20 seconds over which gateways count answers.
const DOWN_MS: u64 = 25_000;
/// The uninterrupted uptime that ends an outage, or forgives a shorter downtime.
const UP_MS: u64 = 30_000;
/// An outage that follows a recovery within this time is a relapse.
const RELAPSE_MS: u64 = 10 * 60_000;
/// The longest uptime that the end of a relapse needs.
const RELAPSE_UP_MS_MAX: u64 = 5 * 60_000;
/// The most time that one observation stands for. A leader that was stalled has seen nothing.
const STEP_MS_MAX: u64 = 5_000;

impl DowntimeMeter {
    fn record(
        &mut self,
        seen: &HealthObservation,
        health: DeploymentHealth,
        now: DurationMs,
    ) -> Self {
        let is_down = health == DeploymentHealth::Down;
        let previous = self.observed_at.replace(now).unwrap_or(now);
        let step_ms = now.0.saturating_sub(previous.0).min(STEP_MS_MAX);
        self.is_planned =
            seen.usable == 0 && seen.is_starting && (self.is_planned || seen.has_requested_stop);
        self.has_been_usable = !is_down && (self.has_been_usable || seen.usable > 0);
        if seen.usable > 0 && seen.fails_every_request() && seen.has_serving_revision_failed {
            self.failing_revision = seen.serving_revision;
        } else if seen.has_served_request() || self.failing_revision != seen.serving_revision {
            self.failing_revision = None;
        }

        let is_waiting = seen.is_cold() && (is_down || health == DeploymentHealth::Waiting);
        if seen.usable > 0 {
            self.has_only_waited = None;
        } else if !seen.faults.is_empty() {
            self.has_only_waited = Some(false);
        } else if is_down && seen.waits_for_turn() {
            self.has_only_waited.get_or_insert(true);
        }
        self.waited_ms = if is_waiting { self.waited_ms + step_ms } else { 0 };
        if is_down {
            self.down_ms += if self.is_planned { 0 } else { step_ms };
            self.up_ms = 0;
        } else {
            self.up_ms += step_ms;
        }
        if self.up_ms >= UP_MS {
            self.down_ms = 0;
        }
        *self
    }
}

/// Observes the deployment's health, and returns the report that is due.
pub(super) fn report_command(
    soft_state: &LeaderSoftState,
    state: &State,
    now: DurationMs,
    deployment: &Deployment,
) -> Option<Command> {
    let key = (deployment.project.clone(), deployment.name.clone());
    let Some(observation) = observe(soft_state, state, now, deployment) else {
        soft_state.with_serving_memory(|memory| memory.downtimes.remove(&key));
        return None;
    };

    let HealthVerdict { health, reason } = observation.verdict();
    let is_down = health == DeploymentHealth::Down;
    let meter = soft_state.with_serving_memory(|memory| {
        let meter = memory.downtimes.entry(key.clone()).or_default();
        // Failures that were too brief for an outage must not prolong a later one.
        if deployment.open_outage().is_none() && meter.up_ms >= UP_MS {
            meter.failing_revision = None;
        }
        meter.record(&observation, health, now)
    });
    let is_due = match deployment.open_outage() {
        // Once a request has failed for a wait, the whole wait counts as downtime.
        None => is_down && meter.down_ms.max(meter.waited_ms) >= DOWN_MS,
        // A broken deployment that scales to zero has not recovered. One that only waited has.
        Some(outage) => {
            (meter.has_been_usable
                || meter.has_only_waited.unwrap_or(outage.has_only_waited)
                || outage.reason == runyard_types::FrozenText::NoGateway.as_str())
                && meter.failing_revision.is_none()
                && meter.up_ms >= required_uptime_ms(outage)
        }
    };

    let (project, deployment) = key;
    let has_only_waited =
        meter.has_only_waited == Some(true) && state.version_records_waits_in_outages();
    let report = ReportOutage { project, deployment, is_down, reason, has_only_waited };
    is_due.then(|| Command::ReportOutage(Box::new(report)))
}

/// After a relapse, the deployment must stay up clearly longer than it did last time. A slow crash
/// loop would otherwise notify twice per crash.
fn required_uptime_ms(outage: &Outage) -> u64 {
    let relapse = outage.since_previous.filter(|gap| gap.0 < RELAPSE_MS);
    (UP_MS + relapse.map_or(0, |gap| 2 * gap.0)).min(RELAPSE_UP_MS_MAX)
}
