//! The Prometheus `/metrics` endpoint of a coordinator. It requires a user token.
//!
//! Every coordinator reports its own metrics, but only the leader reports cluster-wide ones. Those
//! are thus never counted twice, or reported by a coordinator that has long been partitioned from
//! the others.

mod captures;
mod deployments;

use std::collections::BTreeMap;

use axum::extract::{Query, State};
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse as _, Response};
use runyard_cluster::expiry;
use runyard_consensus::RaftRole;
use runyard_state::State as ClusterState;
use runyard_state::entity::{Liveness, Node, NodeDevice, RunState};
use runyard_support::wall_ms;
use runyard_telemetry::{GpuMetrics, PrometheusEncoder};
use runyard_types::{TimestampMs, WorkerKey};

use crate::context::ServerContext;

/// A node's device samples are stale once it has been silent for this many milliseconds.
const SAMPLE_AGE_MS_MAX: u64 = 30_000;

/// The `reason` label of queued tasks that are only waiting to be placed.
const REASON_AWAITS_PLACEMENT: &str = "place";

/// The query parameters that enable additional metrics.
#[derive(Debug, Default, serde::Deserialize)]
pub(super) struct MetricsQuery {
    /// `dcgm` also exports GPU metrics under the names that dcgm-exporter uses.
    #[serde(default)]
    names: String,
}

/// Serves all metric families.
pub(super) async fn metrics(
    State(ctx): State<ServerContext>,
    Query(query): Query<MetricsQuery>,
) -> Response {
    let text = text(&ctx, &query);
    ([(CONTENT_TYPE, runyard_telemetry::CONTENT_TYPE)], text).into_response()
}

pub(super) fn text(ctx: &ServerContext, query: &MetricsQuery) -> String {
    let view = ctx.replicated.local_view();
    let state = &view.state;

    let mut encoder = PrometheusEncoder::default();
    encoder
        .gauge("runyard_build_info", "The version of this coordinator.")
        .sample(&[("version", env!("CARGO_PKG_VERSION")), ("commit", ctx.commit)], 1.0);
    encode_raft(ctx, &mut encoder);
    encode_disks(ctx, &mut encoder);
    encode_read_model(ctx, &mut encoder);
    encode_clocks(ctx, &mut encoder);
    encode_certificates(ctx, &mut encoder);
    ctx.counters.write_families(&mut encoder);

    if ctx.replicated.raft_status().role == RaftRole::Leader {
        encode_cluster(ctx, state, query, &mut encoder);
    }
    encoder.into_text()
}

fn encode_cluster(
    ctx: &ServerContext,
    state: &ClusterState,
    query: &MetricsQuery,
    encoder: &mut PrometheusEncoder,
) {
    encode_halted_peers(state, encoder);
    encode_backups(state, encoder);
    encode_runs(state, encoder);
    encode_stages(state, encoder);
    encode_queue(ctx, state, encoder);
    encode_fleet(state, encoder);
    encode_connectivity(ctx, state, encoder);
    deployments::encode_traffic(ctx, encoder);
    deployments::encode_replicas(ctx, state, encoder);
    deployments::encode_models(state, encoder);
    deployments::encode_health(ctx, state, encoder);
    captures::encode(state, encoder);

    let gpu_metrics = gpus(ctx, state);
    runyard_telemetry::encode_gpu_metrics(&gpu_metrics, encoder);
    if query.names == "dcgm" {
        runyard_telemetry::encode_dcgm_metrics(&gpu_metrics, encoder);
    }
    encode_allocation_metrics(state, encoder);
}

fn encode_raft(ctx: &ServerContext, encoder: &mut PrometheusEncoder) {
    let status = ctx.replicated.raft_status();
    let is_leader = f64::from(u8::from(status.role == RaftRole::Leader));
    for (name, help, value) in [
        ("runyard_raft_term", "Raft's term.", status.term as f64),
        (
            "runyard_raft_commit_index",
            "The highest log index known to be committed.",
            status.commit as f64,
        ),
        (
            "runyard_raft_applied_index",
            "The highest log index applied on this peer.",
            status.applied as f64,
        ),
        ("runyard_raft_leader", "Whether this peer is the cluster's leader.", is_leader),
    ] {
        encoder.gauge(name, help).sample(&[], value);
    }

    let help = "Time to apply log entries on this peer.";
    encoder
        .histogram("runyard_raft_apply_seconds", help)
        .add_histogram_samples(&[], &ctx.replicated.apply_durations());
}

fn encode_disks(ctx: &ServerContext, encoder: &mut PrometheusEncoder) {
    let mut family = encoder.gauge(
        "runyard_disk_free_bytes",
        "Free space on this coordinator's WAL disk and blob disk.",
    );
    for (disk, space) in [
        ("log", ctx.disks.wal_status(ctx.replicated.raft_status().disk)),
        ("blobs", ctx.disks.blob_status()),
    ] {
        // A bucket reports no free space.
        if let Some(space) = space.filter(|space| space.bucket.is_empty()) {
            family.sample(&[("disk", disk)], space.free_bytes as f64);
        }
    }

    let is_failing = ctx.disks.blob_status().is_some_and(|space| !space.trouble.is_empty());
    let help = "1 if the blobs are in a bucket that this coordinator finds full or cannot use.";
    encoder
        .gauge("runyard_object_store_failing", help)
        .sample(&[], f64::from(u8::from(is_failing)));
}

fn encode_read_model(ctx: &ServerContext, encoder: &mut PrometheusEncoder) {
    let mut family = encoder.gauge(
        "runyard_read_model_rebuilt_timestamp_seconds",
        "When this coordinator last rebuilt its read model (used for lists and searches) because it was \
         corrupt. If this recurs, check the disk.",
    );
    let rebuilt_ms = ctx.read_model.rebuilt_ms();
    if rebuilt_ms > 0 {
        family.sample(&[], rebuilt_ms as f64 / 1_000.0);
    }
}

fn encode_clocks(ctx: &ServerContext, encoder: &mut PrometheusEncoder) {
    let clocks = ctx.replicated.skew_detector();
    let mut family = encoder.gauge(
        "runyard_clock_offset_seconds",
        "How far a coordinator's clock is ahead of the others', as measured by this one. A coordinator that \
         is more than 5 s off does not lead; fix its clock.",
    );
    for (peer, offset_ms) in clocks.offsets(ctx.identity.peer_id, clocks.now()) {
        family.sample(&[("peer", &format!("{peer:016x}"))], offset_ms as f64 / 1_000.0);
    }
}

fn encode_halted_peers(state: &ClusterState, encoder: &mut PrometheusEncoder) {
    // `halted_at` is a log index, or 0 if the peer is not halted.
    let halted = state.peers.values().filter(|peer| peer.halted_at > 0).count();
    encoder
        .gauge(
            "runyard_peers_halted",
            "Coordinators halted because their state diverged from the others'. Replace them.",
        )
        .sample(&[], halted as f64);
}

fn encode_certificates(ctx: &ServerContext, encoder: &mut PrometheusEncoder) {
    let mut family = encoder.gauge(
        "runyard_certificate_expiry_timestamp_seconds",
        "Expiry time of the CA certificate, this coordinator's certificates and, on the leader, those \
         of nodes and gateways. Only the CA's and those of `--gateway-cert` need a person to renew them.",
    );
    for (kind, name, until_ms) in
        expiry::certificate_expiries(&ctx.replicated, &ctx.soft_state, &ctx.identity)
    {
        family.sample(&[("kind", kind), ("name", &name)], (until_ms / 1_000) as f64);
    }
}

fn encode_backups(state: &ClusterState, encoder: &mut PrometheusEncoder) {
    let mut family = encoder.gauge(
        "runyard_backup_age_seconds",
        "Age of the newest scheduled backup. More than twice the backup interval means that backups are \
         failing.",
    );
    if let Some(backup) = &state.backups.last_completed {
        let age_ms = wall_ms().saturating_sub(backup.saved.0);
        family.sample(&[], age_ms as f64 / 1_000.0);
    }

    encoder
        .gauge(
            "runyard_backup_failing",
            "1 while scheduled backups are failing; `runyard cluster status` shows why.",
        )
        .sample(&[], f64::from(u8::from(state.backups.failure.is_some())));
}

fn encode_runs(state: &ClusterState, encoder: &mut PrometheusEncoder) {
    let run_states = [
        RunState::Queued,
        RunState::Running,
        RunState::Succeeded,
        RunState::Failed,
        RunState::Error,
        RunState::Cancelled,
    ];

    let mut family = encoder.gauge("runyard_runs", "Runs in the live state, by state.");
    for run_state in run_states {
        let count = state.runs.values().filter(|run| run.state == run_state).count();
        family.sample(&[("state", run_state.as_str())], count as f64);
    }
}

fn encode_stages(state: &ClusterState, encoder: &mut PrometheusEncoder) {
    let mut stages: BTreeMap<_, u64> = BTreeMap::new();
    for run in state.runs.values() {
        for (name, progress) in &run.stages {
            let kind = run.pipeline.stage(name.as_str()).map(|stage| stage.kind.noun());
            // A stage that a gate added is not in the pipeline file.
            let labels = (progress.state().as_str(), kind.unwrap_or("evaluation"));
            *stages.entry(labels).or_default() += 1;
        }
    }

    let help = "Stages of the runs in the live state, by state and kind.";
    let mut family = encoder.gauge("runyard_stages", help);
    for ((state, kind), count) in stages {
        family.sample(&[("state", state), ("kind", kind)], count as f64);
    }
}

fn encode_queue(ctx: &ServerContext, state: &ClusterState, encoder: &mut PrometheusEncoder) {
    let now = ctx.replicated.elapsed(state);
    // Always report the default project, even with an empty queue, so that an alert can distinguish
    // 0 from absent.
    let default_project = runyard_types::ProjectName::default_project();
    let mut waiting = BTreeMap::from([((default_project, REASON_AWAITS_PLACEMENT), 0_u64)]);
    let mut oldest: BTreeMap<_, TimestampMs> = BTreeMap::new();
    for task in state.queued_tasks.iter().filter_map(|key| state.tasks.get(key)) {
        let project = &task.key.project;
        let reason = if task.not_before > now { "pause" } else { REASON_AWAITS_PLACEMENT };
        *waiting.entry((project.clone(), reason)).or_default() += 1;
        if let Some(since) = task.queued_at {
            let earliest = oldest.entry(project).or_insert(since);
            *earliest = since.min(*earliest);
        }
    }

    let mut family = encoder.gauge(
        "runyard_queue_depth",
        "Waiting tasks, by project and reason: `place` is waiting for placement, `pause` for a retry backoff.",
    );
    for ((project, reason), count) in waiting {
        family.sample(&[("queue", project.as_str()), ("reason", reason)], count as f64);
    }

    let help = "When the longest-waiting task started waiting, by project.";
    let mut family = encoder.gauge("runyard_queue_oldest_timestamp_seconds", help);
    for (project, since) in oldest {
        family.sample(&[("queue", project.as_str())], since.0 as f64 / 1_000.0);
    }
}

fn encode_fleet(state: &ClusterState, encoder: &mut PrometheusEncoder) {
    let now = TimestampMs(wall_ms());
    let mut nodes: BTreeMap<_, u64> = BTreeMap::new();
    let mut devices: BTreeMap<_, u64> = BTreeMap::new();
    for node in state.nodes.values() {
        let health = if node.unavailable_reason().is_none() { "ok" } else { "ill" };
        let labels = (node.shown_liveness(now), node.eligibility.as_str(), health);
        *nodes.entry(labels).or_default() += 1;
        if node.is_gone(now) {
            continue;
        }
        for device in &node.devices {
            *devices.entry((device_state(node, device), device.model.as_str())).or_default() += 1;
        }
    }

    let help = "Nodes, by liveness, eligibility and health.";
    let mut family = encoder.gauge("runyard_nodes", help);
    for ((liveness, eligibility, health), count) in nodes {
        let labels = [("liveness", liveness), ("eligibility", eligibility), ("health", health)];
        family.sample(&labels, count as f64);
    }

    let is_idle =
        |key: &&WorkerKey| state.worker(key).is_some_and(|(_, worker)| worker.idle.is_some());
    let idle = state.nodes.values().flat_map(|node| node.workers.iter()).filter(is_idle).count();
    encoder
        .gauge(
            "runyard_workers_idle",
            "Workers whose devices have been idle for longer than their stage allows.",
        )
        .sample(&[], idle as f64);

    let mut family = encoder.gauge("runyard_gpus", "Devices, by state and model.");
    for ((state, model), count) in devices {
        family.sample(&[("state", state), ("model", model)], count as f64);
    }
}

/// Adds the metrics on connectivity between nodes, which gangs depend on.
fn encode_connectivity(ctx: &ServerContext, state: &ClusterState, encoder: &mut PrometheusEncoder) {
    let isolated = state.nodes.values().filter(|node| !node.gang_exclusions.is_empty()).count();
    encoder.gauge(
        "runyard_nodes_apart",
        "Nodes excluded from gangs because of failed connectivity to or from their neighbours; `runyard \
         nodes get` shows why.",
    )
    .sample(&[], isolated as f64);

    let mut family = encoder.gauge(
        "runyard_node_link_bytes_per_second",
        "Highest bandwidth between a node and any of its neighbours in the latest probes.",
    );
    for node in state.nodes.values() {
        let speed = ctx.connectivity.bandwidth(&node.name).latest;
        if speed > 0 {
            family.sample(&[("node", node.name.as_str())], speed as f64);
        }
    }
}

/// Returns the GPU metrics of recently seen nodes.
fn gpus(ctx: &ServerContext, state: &ClusterState) -> Vec<GpuMetrics> {
    let is_recently_seen = |node: &&std::sync::Arc<Node>| {
        let silence = ctx.soft_state.silence(&node.name);
        silence.is_some_and(|silence| silence.silent_ms <= SAMPLE_AGE_MS_MAX)
    };
    let node_gpus = |node: &std::sync::Arc<Node>| {
        let devices = ctx.soft_state.devices(&node.name);
        devices
            .into_iter()
            .filter_map(|device| GpuMetrics::new(node.name.as_str(), device))
            .collect::<Vec<_>>()
    };
    state.nodes.values().filter(is_recently_seen).flat_map(node_gpus).collect()
}

fn device_state(node: &Node, device: &NodeDevice) -> &'static str {
    if device.unhealthy.is_some() {
        "unhealthy"
    } else if node.liveness != Liveness::Ready {
        "unreachable"
    } else if node.used.holders(&device.uuid).next().is_some() {
        "allocated"
    } else if device.occupied_by.is_some() {
        // A process or user outside Runyard occupies the device.
        "busy"
    } else if !node.accepts_new_work() {
        "withheld"
    } else {
        "free"
    }
}

/// Adds metrics for joining devices to runs, instead of putting run labels on every series. Shares
/// have a family of their own, because a join on the info metric needs one series per device.
fn encode_allocation_metrics(state: &ClusterState, encoder: &mut PrometheusEncoder) {
    let mut family = encoder.gauge("runyard_gpu_allocation_info", "Which run holds a device.");
    for node in state.nodes.values() {
        for device in &node.devices {
            let Some(holder) = node.used.devices.get(&device.uuid) else { continue };
            let labels = allocation_labels(state, node, device, holder);
            family.sample(&labels.each_ref().map(|(name, value)| (*name, value.as_str())), 1.0);
        }
    }

    // Tasks of one stage have the same labels, so their shares of a device are summed.
    let mut shares: BTreeMap<_, u32> = BTreeMap::new();
    for node in state.nodes.values() {
        for device in &node.devices {
            for (worker, thousandths) in node.used.sharers(&device.uuid) {
                *shares.entry(allocation_labels(state, node, device, worker)).or_default() +=
                    thousandths;
            }
        }
    }

    let help = "The part of a shared device that a stage holds, from 0 to 1.";
    let mut family = encoder.gauge("runyard_gpu_share_ratio", help);
    for (labels, thousandths) in shares {
        let labels = labels.each_ref().map(|(name, value)| (*name, value.as_str()));
        family.sample(&labels, f64::from(thousandths) / 1_000.0);
    }
}

fn allocation_labels(
    state: &ClusterState,
    node: &Node,
    device: &NodeDevice,
    holder: &WorkerKey,
) -> [(&'static str, String); 8] {
    let task = &holder.attempt.task;
    let run = task.run().and_then(|run| state.run(&task.project, run));
    let stage = match &task.parent {
        runyard_types::Parent::Stage { stage, .. } => stage.to_string(),
        runyard_types::Parent::Revision { .. } => String::new(),
    };

    [
        ("node", node.name.to_string()),
        ("gpu", device.index.to_string()),
        ("uuid", device.uuid.clone()),
        ("project", task.project.to_string()),
        ("pipeline", run.map(|run| run.name.pipeline.to_string()).unwrap_or_default()),
        ("run", run.map_or_else(|| task.parent.to_string(), |run| run.name.to_string())),
        ("stage", stage),
        ("user", run.map(|run| run.principal.clone()).unwrap_or_default()),
    ]
}
