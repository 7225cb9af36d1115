//! Converts the gateway's routes and reports between the wire types and its own.
//!
//! The *watch* is the statistical comparison of a revision with its baseline, and starts again when
//! `watch_epoch` changes. An *e-value* is a test's evidence against the revision.

use runyard_evaluation::watch::ScoreSums;
use runyard_gateway::{
    Outcomes, RateLimit, ReadinessProbe, Replica, ReplicaPath, ReplicaReport, Route, RouteKey,
    RouteRevision, TokenCounts, WatchSignal,
};
use runyard_proto::{agent as wire, v1};
use runyard_types::{DeploymentName, Digest, DurationMs, ProjectName, TaskKey};
use serde::de::DeserializeOwned;

/// Converts the routes of a desired set. A malformed route is logged and skipped so that it does
/// not break the others.
pub(crate) fn parse_routes(routes: &[wire::Route], generation: u64) -> Vec<Route> {
    let converted = routes.iter().filter_map(|message| match parse_route(message, generation) {
        Ok(route) => Some(route),
        Err(error) => {
            tracing::warn!(deployment = message.deployment, error, "skipping malformed route");
            None
        }
    });
    converted.collect()
}

fn parse_route(route: &wire::Route, generation: u64) -> Result<Route, String> {
    let project = ProjectName::new(&route.project).map_err(|error| error.to_string())?;
    let deployment = DeploymentName::new(&route.deployment).map_err(|error| error.to_string())?;
    let revisions = route.revisions.iter().map(|message| parse_revision(&project, message));

    Ok(Route {
        revisions: revisions.collect::<Result<_, _>>()?,
        project: project.clone(),
        deployment,
        // Revisions up to `latch` were rolled back; `serving` is the one to roll back to.
        rolled_back_through: route.latch,
        fallback_revision: route.serving,
        drain_timeout_ms: route.drain_ms,
        requires_key: route.requires_key,
        is_open_on_loopback: route.open_on_loopback,
        labels_require_key: route.labels_require_key,
        keys: route.keys.iter().filter_map(parse_key).collect(),
        keys_disabled_index: route.keys_disabled_index,
        generation,
        hosts: route.hosts.clone(),
        adapters: route.adapters.clone(),
        gateway_count: route.gateways,
        needs_project: route.needs_project,
        is_grpc_default: route.grpc_default,
        reserved_names: route.reserved_names.clone(),
        // Unreadable settings must not stop the deployment's traffic.
        capture: parse_settings(&route.capture_json).unwrap_or_else(|error| {
            tracing::warn!(deployment = route.deployment, error, "ignoring malformed `capture`");
            None
        }),
    })
}

/// Converts a key. A malformed one is skipped so that the others keep working.
fn parse_key(key: &wire::RouteKey) -> Option<RouteKey> {
    let digest = Digest::parse(&key.digest)
        .inspect_err(|error| tracing::warn!(key = key.name, %error, "skipping malformed API key"))
        .ok()?;
    let rate = RateLimit { requests: key.rate_requests, period: DurationMs(key.rate_period_ms) };
    Some(RouteKey {
        name: key.name.clone(),
        digest,
        rate: (rate.requests > 0).then_some(rate),
        covers_project: key.covers_project,
    })
}

fn parse_settings<T: DeserializeOwned + Default>(json: &str) -> Result<T, String> {
    if json.is_empty() {
        return Ok(T::default());
    }
    serde_json::from_str(json).map_err(|error| format!("invalid settings: {error}"))
}

fn parse_revision(
    project: &ProjectName,
    message: &wire::RouteRevision,
) -> Result<RouteRevision, String> {
    let replicas = message.replicas.iter().map(|replica| {
        let task = TaskKey::parse(project, &replica.task).map_err(|error| error.to_string())?;
        let path = parse_path(replica)?;
        Ok(Replica { task, address: replica.address.clone(), path, attempt: replica.attempt })
    });

    Ok(RouteRevision {
        number: message.number,
        model: message.model.clone(),
        weight_permille: message.weight_permille,
        replicas: replicas.collect::<Result<_, String>>()?,
        readiness_probe: ReadinessProbe {
            path: message.ready_path.clone(),
            timeout_ms: message.ready_within_ms,
            warm_up: message.warm_up.to_vec(),
            health_service: message.health_service.clone(),
            checked_by_agent: message.checked_by_agent,
        },
        baseline_requests: message.baseline_requests,
        baseline_errors: message.baseline_errors,
        baseline_revision: message.baseline_revision,
        mirror_permille: message.mirror_permille,
        grpc: message.grpc,
        requires_loopback: message.requires_loopback,
        autoscaled: message.autoscaled,
        is_awaited: message.awaited,
        target_concurrency: message.target_concurrency,
        replicas_max: message.replicas_max,
        lacks_capacity: message.lacks_capacity,
        // Whether the revision is past its start, and whether its rollout is still in progress.
        is_past_startup: message.started,
        is_rolling_out: message.on_trial,
        is_proven: message.proven,
        watch_epoch: message.watch_epoch,
        watch_warm_up_ms: message.watch_warm_up_ms,
        step: message.step,
        traffic: parse_settings(&message.traffic_json)?,
        watch: parse_settings(&message.watch_json)?,
    })
}

fn parse_path(replica: &wire::RouteReplica) -> Result<ReplicaPath, String> {
    Ok(match u16::try_from(replica.loopback_port) {
        Ok(port @ 1..) => ReplicaPath::Loopback(port),
        _ if replica.relay_address.is_empty() => ReplicaPath::Direct,
        _ => ReplicaPath::Relay {
            address: replica.relay_address.clone(),
            key: Digest::parse(&replica.relay_key).map_err(|error| error.to_string())?,
        },
    })
}

/// Returns the gateway's report on each revision.
pub(crate) fn reports(gateway: &runyard_gateway::Gateway) -> Vec<wire::RevisionReport> {
    let reports = gateway.reports().into_iter().map(|report| wire::RevisionReport {
        project: report.project.to_string(),
        deployment: report.deployment.to_string(),
        keeps_keys: gateway.keeps_keys(&report.project, &report.deployment),
        revision: report.revision,
        ready: report.ready,
        ready_replicas: report.ready_replicas,
        detail: report.detail,
        requests: report.requests,
        outcomes: outcomes_by_name(report.outcomes).collect(),
        recent: Some(wire::RecentAnswers {
            served: report.recent.served,
            server_errors: report.recent.server_errors,
            unanswered: report.recent.unanswered,
            unavailable: report.recent.unavailable,
        }),
        watched_successes: report.watched_successes,
        step_successes: report.step_successes,
        errors: report.errors,
        e_value: report.e_value,
        rolled_back: report.rolled_back,
        reason: report.rollback_reason,
        failed: report.failed,
        // The requests that failed before the rollback.
        affected: report.affected_requests,
        concurrency: report.concurrency,
        // The requests for which the revision had no capacity.
        rejected: report.rejected,
        alarm: report.alarm,
        fails_nearly_all: report.fails_nearly_all,
        watch_epoch: report.watch_epoch,
        signals: report.signals.into_iter().map(signal).collect(),
        feedback: report.feedback.map(|sums| wire::FeedbackSums {
            old_revision: sums.old_revision,
            own: Some(score_sums(sums.new)),
            old: Some(score_sums(sums.old)),
        }),
        latency_ms: bucket_bounds().zip(report.latency).collect(),
        tokens: token_stats(&report.tokens),
        replicas: report.replicas.into_iter().map(replica_health).collect(),
    });
    reports.collect()
}

fn bucket_bounds() -> impl Iterator<Item = u32> {
    let bounds = runyard_gateway::LATENCY_BUCKETS_MS.map(|ms| ms.try_into().unwrap_or(u32::MAX));
    bounds.into_iter().chain([u32::MAX])
}

fn token_stats(counts: &TokenCounts) -> Option<v1::TokenStats> {
    (counts.answers > 0).then(|| v1::TokenStats {
        answers: counts.answers,
        uncounted_answers: counts.uncounted_answers,
        prompt_tokens: counts.prompt_tokens,
        completion_tokens: counts.completion_tokens,
        first_token_ms: bucket_bounds().zip(counts.first_token).collect(),
        first_token_sum_ms: counts.first_token_sum_ms,
    })
}

fn outcomes_by_name(outcomes: Outcomes) -> impl Iterator<Item = (String, u64)> {
    let Outcomes { success, client_error, server_error, abandoned, unavailable } = outcomes;
    let counts = [
        ("success", success),
        ("client_error", client_error),
        ("server_error", server_error),
        ("abandoned", abandoned),
        ("unavailable", unavailable),
    ];
    counts.into_iter().map(|(name, count)| (name.to_owned(), count))
}

fn replica_health(report: ReplicaReport) -> wire::ReplicaHealth {
    let ReplicaReport { task, attempt, ready, not_ready, unhealthy, busy, unreachable } = report;
    let task = task.to_string();
    wire::ReplicaHealth { task, attempt, ready, not_ready, unhealthy, busy, unreachable }
}

fn score_sums(sums: ScoreSums) -> wire::ScoreSums {
    let ScoreSums { count, weights, squared_weights, scores, squared_scores } = sums;
    wire::ScoreSums { count, weights, squared_weights, scores, squared_scores }
}

fn signal(signal: WatchSignal) -> v1::WatchSignal {
    let WatchSignal { name, samples, evidence, detail, blind_reason } = signal;
    v1::WatchSignal { name, samples, evidence, detail, blind_reason }
}
