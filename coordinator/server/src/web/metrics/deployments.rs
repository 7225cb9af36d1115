//! The metrics of deployments, by project, deployment and revision.

use runyard_leader::deploy::health;
use runyard_leader::soft_state::RevisionKey;
use runyard_requests::metrics::traffic::counts::{TokenTotals, TrafficCounts};
use runyard_state::State;
use runyard_state::entity::{Deployment, Revision};
use runyard_telemetry::PrometheusEncoder;
use runyard_types::states::DeploymentHealth;

use crate::context::ServerContext;

/// The values of the labels that name a revision.
struct RevisionLabels([String; 3]);

impl RevisionLabels {
    fn new((project, deployment, number): &RevisionKey) -> Self {
        Self([project.to_string(), deployment.to_string(), number.to_string()])
    }

    fn pairs(&self) -> [(&str, &str); 3] {
        let [project, deployment, revision] = &self.0;
        [("project", project), ("deployment", deployment), ("revision", revision)]
    }
}

pub(super) fn encode_traffic(ctx: &ServerContext, encoder: &mut PrometheusEncoder) {
    let totals = ctx.counters.traffic.totals();
    let totals: Vec<_> =
        totals.iter().map(|(key, counts)| (RevisionLabels::new(key), counts)).collect();

    let help = "Requests that gateways sent to a revision's replicas while this coordinator led.";
    let mut family = encoder.counter("runyard_deployment_requests_total", help);
    for (labels, counts) in &totals {
        family.sample(&labels.pairs(), counts.requests as f64);
    }

    let help = "Requests that gateways refused because a revision was overloaded.";
    let mut family = encoder.counter("runyard_deployment_rejected_requests_total", help);
    for (labels, counts) in &totals {
        family.sample(&labels.pairs(), counts.rejected as f64);
    }

    let help = "Ended requests, by outcome: success, client_error, server_error, abandoned or unavailable.";
    let mut family = encoder.counter("runyard_deployment_outcomes_total", help);
    for (labels, counts) in &totals {
        let [project, deployment, revision] = labels.pairs();
        for (outcome, count) in counts.outcomes() {
            family.sample(&[project, deployment, revision, ("outcome", outcome)], count as f64);
        }
    }

    let help =
        "Time to the first byte of a revision's responses, including the wait for a replica.";
    let mut family = encoder.histogram("runyard_deployment_first_byte_seconds", help);
    for (labels, counts) in &totals {
        family.add_histogram_without_sum(&labels.pairs(), &cumulative(counts.latency_ms()));
    }

    encode_tokens(totals, encoder);
}

/// Encodes the tokens of the revisions that have answered OpenAI completions.
fn encode_tokens(
    mut totals: Vec<(RevisionLabels, &TrafficCounts)>,
    encoder: &mut PrometheusEncoder,
) {
    totals.retain(|(_, counts)| counts.tokens != TokenTotals::default());

    let help = "Tokens that a revision's completions reported, by kind: prompt or completion.";
    let mut family = encoder.counter("runyard_deployment_tokens_total", help);
    for (labels, counts) in &totals {
        let [project, deployment, revision] = labels.pairs();
        let TokenTotals { prompt, completion, .. } = counts.tokens;
        for (kind, count) in [("prompt", prompt), ("completion", completion)] {
            family.sample(&[project, deployment, revision, ("kind", kind)], count as f64);
        }
    }

    let help = "Completions whose tokens are unknown, such as streams without include_usage.";
    let mut family = encoder.counter("runyard_deployment_uncounted_answers_total", help);
    for (labels, counts) in &totals {
        family.sample(&labels.pairs(), counts.tokens.uncounted as f64);
    }

    let help = "Time to the first token of a revision's streamed completions.";
    let mut family = encoder.histogram("runyard_deployment_first_token_seconds", help);
    for (labels, counts) in &totals {
        family.add_histogram_without_sum(&labels.pairs(), &cumulative(counts.first_token_ms()));
    }
}

pub(super) fn encode_models(state: &State, encoder: &mut PrometheusEncoder) {
    let help = "1 for a running revision's model, and for each model among its inputs, such as an adapter.";
    let mut family = encoder.gauge("runyard_deployment_model_info", help);
    for deployment in state.deployments.values() {
        for revision in deployment.live_revisions() {
            let mut models = state.served_inputs(&deployment.project, revision);
            let spec = &revision.spec;
            models.push((String::new(), format!("{}@{}", spec.model, spec.model_version)));

            let key = (deployment.project.clone(), deployment.name.clone(), revision.number);
            let labels = RevisionLabels::new(&key);
            let [project, name, number] = labels.pairs();
            for (input, model) in &models {
                let (input, model) = (("input", input.as_str()), ("model", model.as_str()));
                family.sample(&[project, name, number, input, model], 1.0);
            }
        }
    }
}

fn cumulative(buckets: impl Iterator<Item = (u32, u64)>) -> Vec<(f64, u64)> {
    let mut total = 0_u64;
    let buckets = buckets.map(|(bound_ms, count)| {
        total = total.saturating_add(count);
        let is_unbounded = bound_ms == u32::MAX;
        (if is_unbounded { f64::INFINITY } else { f64::from(bound_ms) / 1_000.0 }, total)
    });
    buckets.collect()
}

pub(super) fn encode_replicas(ctx: &ServerContext, state: &State, encoder: &mut PrometheusEncoder) {
    let mut rows = Vec::new();
    for deployment in state.deployments.values().filter(|it| !it.is_published()) {
        let (project, name) = (&deployment.project, &deployment.name);
        for revision in expected_revisions(deployment) {
            let key = (project.clone(), name.clone(), revision.number);
            let reports = ctx.soft_state.current_reports(state, &key);
            let ready = state
                .replicas(project, name, revision.number)
                .filter(|task| health::is_ready(revision, task, &reports));
            rows.push((RevisionLabels::new(&key), ready.count(), revision.wanted_replicas()));
        }
    }

    let help = "Replicas that a connected gateway has in its rotation, or workers that are ready.";
    let mut family = encoder.gauge("runyard_deployment_ready_replicas", help);
    for (labels, ready, _) in &rows {
        family.sample(&labels.pairs(), *ready as f64);
    }

    let help = "Replicas that a revision should have.";
    let mut family = encoder.gauge("runyard_deployment_wanted_replicas", help);
    for (labels, _, wanted) in &rows {
        family.sample(&labels.pairs(), f64::from(*wanted));
    }
}

pub(super) fn encode_health(ctx: &ServerContext, state: &State, encoder: &mut PrometheusEncoder) {
    let help = "1 for a deployment's health, and 0 for the others: healthy, asleep, waiting, degraded, failing or down.";
    let mut family = encoder.gauge("runyard_deployment_health", help);
    let now = ctx.replicated.elapsed(state);
    for deployment in state.deployments.values() {
        let Some(verdict) = health::current_health(&ctx.soft_state, state, now, deployment) else {
            continue;
        };

        let (project, name) = (deployment.project.as_str(), deployment.name.as_str());
        for &health in DeploymentHealth::NAMES {
            let labels = [("project", project), ("deployment", name), ("health", health)];
            family.sample(&labels, f64::from(health == verdict.health.as_str()));
        }
    }
}

/// Returns the revisions that should run. If all have ended, it returns the newest, so that an alert
/// still sees a deployment that serves nothing.
fn expected_revisions(deployment: &Deployment) -> Vec<&Revision> {
    let live: Vec<&Revision> = deployment.live_revisions().collect();
    if live.is_empty() { deployment.current_revisions().last().into_iter().collect() } else { live }
}
