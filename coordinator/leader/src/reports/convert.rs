//! Converts between wire messages and the state's types.

use std::collections::BTreeMap;
use std::net::IpAddr;

use runyard_proto::{agent as wire, v1};
use runyard_state::entity::{NodeReachability, OutputRoot, TaskResult};
use runyard_state::{NodeHello, State};
use runyard_types::{
    ByteSize, Cause, CpuMilli, Digest, DurationMs, ExitReport, GpuShare, NodeName, Outcome,
    ProjectName, Resources, TimestampMs, WorkerKey,
};
use tonic::Status;

use super::{devices, size_limits};

pub fn worker_key(project: &str, key: &str) -> Result<WorkerKey, Status> {
    let project =
        ProjectName::new(project).map_err(|error| Status::invalid_argument(error.to_string()))?;
    WorkerKey::parse(&project, key).map_err(|error| Status::invalid_argument(error.to_string()))
}

/// Converts a worker's resource request to its message.
pub fn resources_message(resources: &Resources) -> v1::Resources {
    v1::Resources {
        gpu_count: resources.gpu.count,
        gpu_models: resources.gpu.models.clone(),
        gpu_memory_bytes_min: resources.gpu.memory.min.map_or(0, ByteSize::get),
        gpu_memory_bytes_max: resources.gpu.memory.max.map_or(0, ByteSize::get),
        cpu_milli: resources.cpu.get(),
        memory_bytes: resources.memory.get(),
        gpu_share_thousandths: match resources.gpu.share {
            Some(GpuShare::Thousandths(thousandths)) => Some(thousandths.into()),
            Some(GpuShare::Memory(_)) | None => None,
        },
        gpu_share_bytes: match resources.gpu.share {
            Some(GpuShare::Memory(bytes)) => Some(bytes.get()),
            Some(GpuShare::Thousandths(_)) | None => None,
        },
        gpu_mig: resources.gpu.mig.clone(),
    }
}

/// Converts an agent's hello into a `NodeHello` command. `source_address` is the connection's source
/// address, if known.
///
/// # Errors
/// Fails if the hello contains invalid values.
pub fn node_hello(
    state: &State,
    node: NodeName,
    hello: &wire::Hello,
    source_address: Option<IpAddr>,
) -> Result<NodeHello, Status> {
    let inventory = hello.inventory.clone().unwrap_or_default();
    let reachability = reachability(state, &node, &inventory, source_address);
    let workers = hello
        .workers
        .iter()
        .filter_map(|report| worker_key(&report.project, &report.key).ok())
        .collect();

    Ok(NodeHello {
        name: node,
        boot_id: hello.boot_id.clone(),
        session_counter: hello.session_counter,
        version: hello.version.clone(),
        cpu: CpuMilli(inventory.cpu_milli),
        memory: ByteSize(inventory.memory_bytes),
        devices: devices::node_devices(&inventory.devices),
        labels: inventory.labels,
        networks: inventory.networks,
        isolation: inventory.isolation,
        address: inventory.address,
        gateway: inventory.gateway,
        gateway_url: if is_http_url(&inventory.gateway_url) {
            size_limits::truncate_reason(&inventory.gateway_url)
        } else {
            String::new()
        },
        reachability,
        platform: inventory.platform,
        mounts: inventory.mounts,
        container_runtime: size_limits::truncate_reason(&inventory.containers),
        // When the node will go away, as a rented host does; 0 if it has no end time.
        ends_at: (inventory.until_ms > 0).then_some(TimestampMs(inventory.until_ms)),
        // Drop malformed taints, which no toleration could match. The agent has already validated
        // them.
        taints: inventory.taints.iter().filter_map(|taint| taint.parse().ok()).collect(),
        // Whether the agent can queue a task behind a running one, to take over its resources.
        supports_prefetch: hello.chains,
        health_problem: hello.health.as_ref().and_then(unhealthy_reason),
        workers,
    })
}

/// Returns whether `text` is safe to show as a link and to put into a stage's environment.
fn is_http_url(text: &str) -> bool {
    (text.starts_with("https://") || text.starts_with("http://"))
        && text.bytes().all(|byte| byte.is_ascii_graphic())
}

/// Determines how other nodes can reach this node, in addition to its advertised address.
fn reachability(
    state: &State,
    node: &NodeName,
    inventory: &wire::Inventory,
    source_address: Option<IpAddr>,
) -> NodeReachability {
    let interfaces: Vec<(&str, IpAddr)> = inventory
        .interfaces
        .iter()
        .filter_map(|interface| Some((interface.name.as_str(), interface.address.parse().ok()?)))
        .collect();
    let is_local = |address: IpAddr| interfaces.iter().any(|(_, local)| *local == address);

    let join_token_networks =
        state.nodes.get(node).map_or(&[][..], |node| node.join_binding.networks.as_slice());
    let mut networks = BTreeMap::new();
    for (name, address) in &interfaces {
        if inventory.networks.iter().chain(join_token_networks).any(|network| network == name) {
            networks.entry((*name).to_owned()).or_insert_with(|| address.to_string());
        }
    }

    // If the user configured an address that is not one of the node's own, the node is reached
    // there.
    let advertises_local_address = inventory.address.parse().is_ok_and(is_local);
    let nat_address =
        source_address.filter(|address| advertises_local_address && !is_local(*address));
    NodeReachability { networks, nat_address: nat_address.map(|address| address.to_string()) }
}

/// Returns the reason why no new work should run on the node, or `None` if it is healthy.
pub fn unhealthy_reason(health: &wire::NodeHealth) -> Option<String> {
    (!health.trouble.is_empty()).then(|| size_limits::truncate_reason(&health.trouble))
}

pub(crate) fn exit_report(exit: &wire::Exit, log_end: u64) -> ExitReport {
    ExitReport {
        code: exit.code,
        signal: exit.signal,
        oom: exit.oom,
        memory_peak: ByteSize(exit.memory_peak_bytes),
        cpu: DurationMs(exit.cpu_ms),
        started_at: TimestampMs(exit.started_ms),
        ended_at: TimestampMs(exit.ended_ms),
        log_end,
    }
}

pub(crate) fn outcome(result: &wire::Result) -> Outcome {
    if result.succeeded {
        return Outcome::Succeeded;
    }
    let cause = Cause::parse(&result.cause).unwrap_or(Cause::Error);
    Outcome::Ended { cause, reason: result.reason.clone() }
}

pub(crate) fn task_result(report: &wire::WorkerReport) -> Result<TaskResult, Status> {
    let outputs = report
        .outputs
        .iter()
        .map(|output| {
            let root = Digest::parse(&output.root)
                .map_err(|error| Status::invalid_argument(error.to_string()))?;
            let root = OutputRoot {
                root,
                kind: output.kind.clone(),
                bytes: output.bytes,
                files: output.files,
            };
            Ok((output.name.clone(), root))
        })
        .collect::<Result<_, Status>>()?;

    // Rungs are the steps at which a sweep compares its trials. Each is at least twice the one
    // before, so no stopping rule has more.
    const RUNGS_MAX: usize = 64;
    Ok(TaskResult {
        outputs,
        metrics: report.metrics.clone(),
        values: report.values.clone(),
        summary: report.summary.clone(),
        warning: size_limits::truncate_reason(&report.warning),
        rank_error: None,
        logged_params: Default::default(),
        device_kinds: Default::default(),
        has_misread_inputs: false,
        has_unopened_model: false,
        reads: None,
        objective: None,
        mlflow: None,
        unverified_mounts: report.mounts_unsure.iter().cloned().collect(),
        rungs: report.rungs.as_ref().map(|rungs| {
            let values = rungs.values.iter().take(RUNGS_MAX).map(|(step, value)| (*step, *value));
            let metric = size_limits::truncate_reason(&rungs.metric);
            Box::new(runyard_state::entity::MetricRungs { metric, values: values.collect() })
        }),
    })
}
