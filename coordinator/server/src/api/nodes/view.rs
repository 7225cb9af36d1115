//! Converts nodes to response messages.

use runyard_leader::drain::awaited_workers;
use runyard_leader::scheduling::placement::engine_fault;
use runyard_proto::v1;
use runyard_state::State;
use runyard_state::entity::{Eligibility, Node, NodeDevice};
use runyard_support::wall_ms;
use runyard_types::states::{EligibilityStatus, HEALTHY};
use runyard_types::{DurationMs, ProjectName, TimestampMs, WorkerKey, format_utc_minute};

use crate::context::ServerContext;

/// Clock offset beyond which timestamps are misleading.
pub(crate) const CLOCK_OFFSET_MS_MAX: u64 = 2_000;

pub(crate) fn node(ctx: &ServerContext, state: &State, node: &Node) -> v1::Node {
    let soft_state = &ctx.soft_state;
    let samples = soft_state.devices(&node.name);
    let devices = node
        .devices
        .iter()
        .map(|device| {
            let reported = samples.iter().find(|sample| sample.uuid == device.uuid).cloned();
            (device, reported.unwrap_or_default())
        })
        .map(|(device, reported)| v1::Device {
            index: device.index,
            uuid: device.uuid.clone(),
            model: device.model.clone(),
            memory_bytes: device.memory.0,
            simulated: device.simulated,
            health: device.unhealthy.clone().unwrap_or_else(|| HEALTHY.to_owned()),
            held_by: node
                .used
                .holders(&device.uuid)
                .next()
                .map(|(key, _)| worker_name(key))
                .unwrap_or_default(),
            shares: shares(state, node, device, &reported.shares),
            // Describes a use of the device outside Runyard's workers; empty if there is none.
            busy: match (&device.occupied_by, reported.busy.as_str()) {
                (None, _) => String::new(),
                (Some(recorded_use), "") => recorded_use.clone(),
                (Some(_), current_use) => current_use.to_owned(),
            },
            // A hardware symptom that does not keep the device from being scheduled.
            sign: device.warning.clone().unwrap_or_default(),
            ..reported
        })
        .collect();

    // If a maintenance window has closed the node, show when it ends.
    let maintenance_window = state.next_maintenance_window(node);
    let reason = match maintenance_window {
        Some((_, until)) if state.is_draining_for_maintenance(node) => {
            format!("{}, until {}", node.eligibility_reason, format_utc_minute(until))
        }
        _ => node.eligibility_reason.clone(),
    };

    let silent_ms = soft_state.silence(&node.name).map_or(0, |silence| silence.silent_ms);
    let speed = ctx.connectivity.bandwidth(&node.name);
    let wedged: Vec<_> = node.wedged.keys().filter_map(|key| wedged_worker(state, key)).collect();
    v1::Node {
        name: node.name.to_string(),
        liveness: node.liveness.as_str().to_owned(),
        gone: node.is_gone(TimestampMs(wall_ms())),
        eligibility: eligibility(node).to_owned(),
        health: health(node, &soft_state.largest_disk_users(&node.name), &wedged),
        warning: clock_warning(soft_state.clock_ahead_ms(&node.name)).unwrap_or_default(),
        cpu_milli: node.cpu.0,
        cpu_milli_used: node.used.cpu.0,
        memory_bytes: node.memory.0,
        memory_bytes_used: node.used.memory.0,
        devices,
        version: node.version.clone(),
        address: node.address.clone(),
        labels: node.all_labels(),
        isolation: node.isolation.clone(),
        workers: node.workers.iter().map(worker_name).collect(),
        holders: node.workers.iter().filter_map(|key| holder(state, key)).collect(),
        orphans: node.orphans.keys().map(worker_name).collect(),
        last_seen_ms: if soft_state.silence(&node.name).is_some() {
            wall_ms() - silent_ms
        } else {
            0
        },
        boot_id: node.boot_id.clone(),
        reason,
        gateway: node.gateway.clone(),
        networks: node.networks.clone(),
        key_fingerprint: node.fingerprint.to_string(),
        certificate_until_ms: soft_state.certificate_until_ms(&node.name),
        // The workers for which a drain still waits.
        awaited: awaited_workers(soft_state, state, node)
            .map(|(key, reason)| v1::AwaitedWorker { key: worker_name(key), why: reason })
            .collect(),
        empty_in_ms: node
            .drain_deadline
            .map(|deadline| deadline.0.saturating_sub(ctx.replicated.elapsed(state).0)),
        // When the node itself is due to go away; 0 if it has no such limit.
        until_ms: node.ends_at.map_or(0, |ends_at| ends_at.0),
        taints: node.all_taints().into_iter().map(ToString::to_string).collect(),
        maintenance_ms: maintenance_window.map_or(0, |(starts_at, _)| starts_at.0),
        wedged,
        behind_nat: node.reachability.nat_address.is_some(),
        // Why the node is kept out of gangs.
        apart: node
            .gang_exclusions
            .iter()
            .map(|(network, reason)| describe_unreachable(network, reason))
            .collect(),
        link_bytes_per_second: speed.latest,
        link_slow: speed.warning().unwrap_or_default(),
    }
}

/// Returns whose work a worker is, and since when it holds its resources.
fn holder(state: &State, key: &WorkerKey) -> Option<v1::NodeHolder> {
    let (task, attempt) = state.attempt(&key.attempt)?;
    let run = task.key.run().and_then(|run| state.run(&task.key.project, run));
    Some(v1::NodeHolder {
        worker: worker_name(key),
        user: run.map(|run| run.principal.clone()).unwrap_or_default(),
        since_ms: attempt.placed_at.0,
    })
}

/// Returns the shares of a device, each with the memory use in the agent's latest `reported` shares.
fn shares(
    state: &State,
    node: &Node,
    device: &NodeDevice,
    reported: &[v1::DeviceShare],
) -> Vec<v1::DeviceShare> {
    let share = |(key, thousandths): (&WorkerKey, u32)| {
        let request = state.attempt(&key.attempt).and_then(|(task, _)| task.resources.gpu.share);
        let name = format!("{}/{key}", key.attempt.task.project);
        let reported_share = reported.iter().find(|share| share.worker == name);
        v1::DeviceShare {
            worker: worker_name(key),
            thousandths,
            memory_bytes: request.map_or(0, |request| request.memory_of(device.memory).get()),
            memory_used_bytes: reported_share.and_then(|share| share.memory_used_bytes),
        }
    };
    node.used.sharers(&device.uuid).map(share).collect()
}

/// Describes why no gang can include a node. Names the network if the node has a separate address
/// on it.
fn describe_unreachable(network: &str, reason: &str) -> String {
    if network.is_empty() { reason.to_owned() } else { format!("on network {network}, {reason}") }
}

/// Returns the node's eligibility for display. A draining node is shown as `drained` once it is
/// empty.
fn eligibility(node: &Node) -> &'static str {
    let is_empty = node.workers.is_empty() && node.orphans.is_empty();
    match node.eligibility {
        Eligibility::Draining if is_empty => EligibilityStatus::Drained.as_str(),
        eligibility => eligibility.as_str(),
    }
}

/// Describes a wedged worker, which cannot be killed. Returns `None` for any other worker.
pub(crate) fn wedged_worker(state: &State, key: &WorkerKey) -> Option<v1::WedgedWorker> {
    let (_, worker) = state.worker(key)?;
    let since = state.nodes.get(&worker.node).and_then(|node| node.wedged.get(key));
    Some(v1::WedgedWorker {
        key: worker_name(key),
        why: worker.wedged.clone()?,
        since_ms: since.map_or(0, |at| at.0),
    })
}

/// Formats the text that follows a wedged worker's name.
pub(crate) fn describe_wedged(wedged: &v1::WedgedWorker) -> String {
    let since = match wedged.since_ms {
        0 => String::new(),
        at => format!(" (since {})", format_utc_minute(TimestampMs(at))),
    };
    format!("cannot be killed{since}: {}", wedged.why)
}

/// Describes a node's health. Pass `disk_owners` only for callers that may read all projects, and
/// in `wedged` only the workers that the caller may see.
pub(crate) fn health(node: &Node, disk_owners: &str, wedged: &[v1::WedgedWorker]) -> String {
    let unhealthy_count = node.devices.iter().filter(|device| device.unhealthy.is_some()).count();
    let device_problem = (unhealthy_count > 0)
        .then(|| format!("{unhealthy_count} of {} devices unhealthy", node.devices.len()));
    let disk_problem =
        (!disk_owners.is_empty()).then(|| format!("largest disk usage: {disk_owners}"));
    let wedged_problem = wedged.first().map(|first| {
        let others = match wedged.len() - 1 {
            0 => String::new(),
            others => format!(" and {others} more"),
        };
        format!("{}{others} {}", first.key, describe_wedged(first))
    });

    let problems = node
        .unavailable_reason()
        .into_iter()
        .chain(disk_problem)
        .chain(engine_fault(node).map(str::to_owned))
        .chain(device_problem)
        .chain(wedged_problem);
    let problems: Vec<String> = problems.collect();
    if problems.is_empty() { HEALTHY.to_owned() } else { problems.join("; ") }
}

/// Returns a warning if a node's clock is skewed.
fn clock_warning(ahead_ms: i64) -> Option<String> {
    let offset_ms = ahead_ms.unsigned_abs();
    (offset_ms > CLOCK_OFFSET_MS_MAX).then(|| {
        let direction = if ahead_ms > 0 { "ahead of" } else { "behind" };
        let offset = DurationMs(offset_ms);
        format!("its clock is {offset} {direction} the coordinator's; synchronize both with NTP or chrony")
    })
}

/// Formats a worker's name as node listings show it and `nodes stop-orphan` accepts it: prefixed
/// with its project, unless that is the default one.
pub(crate) fn worker_name(key: &WorkerKey) -> String {
    let project = &key.attempt.task.project;
    if *project == ProjectName::default_project() {
        key.to_string()
    } else {
        format!("{project}/{key}")
    }
}
