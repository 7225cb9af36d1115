//! Converts nodes to response messages.

use runyard_leader::scheduling::drain::awaited;
use runyard_proto::v1;
use runyard_state::State;
use runyard_state::entity::{Eligibility, Node, NodeDevice};
use runyard_support::{minute, wall_ms};
use runyard_types::{DurationMs, ProjectName, TimestampMs, WorkerKey};

use crate::context::ServerContext;

/// Clock offset beyond which timestamps are misleading.
pub(crate) const CLOCK_MS_MAX: u64 = 2_000;

pub(crate) fn node(ctx: &ServerContext, state: &State, node: &Node) -> v1::Node {
    let live = &ctx.live;
    let samples = live.devices(&node.name);
    let devices = node
        .devices
        .iter()
        .map(|device| {
            let live = samples.iter().find(|sample| sample.uuid == device.uuid).cloned();
            (device, live.unwrap_or_default())
        })
        .map(|(device, live)| v1::Device {
            index: device.index,
            uuid: device.uuid.clone(),
            model: device.model.clone(),
            memory_bytes: device.memory.0,
            simulated: device.simulated,
            health: device.unhealthy.clone().unwrap_or_else(|| "ok".to_owned()),
            held_by: node
                .used
                .holders(&device.uuid)
                .next()
                .map(|(key, _)| worker_name(key))
                .unwrap_or_default(),
            shares: shares(state, node, device, &live.shares),
            busy: match (&device.busy, live.busy.as_str()) {
                (None, _) => String::new(),
                (Some(user), "") => user.clone(),
                (Some(_), now) => now.to_owned(),
            },
            sign: device.sign.clone().unwrap_or_default(),
            ..live
        })
        .collect();
    // If a maintenance window has closed the node, show when it ends.
    let maintained = state.maintained(node);
    let until =
        maintained.filter(|_| state.is_draining_for_maintenance(node)).map(|(_, until)| until);
    let reason = match until {
        Some(until) => format!("{}, until {}", node.reason, minute(until)),
        None => node.reason.clone(),
    };
    let silent = live.silence(&node.name).map_or(0, |heard| heard.silent_ms);
    let speed = ctx.connectivity.speed(&node.name);
    let wedged: Vec<_> = node.wedged.keys().filter_map(|key| wedged(state, key)).collect();
    v1::Node {
        name: node.name.to_string(),
        liveness: node.liveness.as_str().to_owned(),
        eligibility: eligibility(node).to_owned(),
        health: health(node, &live.disk_owners(&node.name), &wedged),
        warning: clock(live.clock_ahead_ms(&node.name)).unwrap_or_default(),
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
        orphans: node.orphans.keys().map(worker_name).collect(),
        last_seen_ms: if live.silence(&node.name).is_some() { wall_ms() - silent } else { 0 },
        boot_id: node.boot_id.clone(),
        reason,
        gateway: node.gateway.clone(),
        networks: node.networks.clone(),
        key_fingerprint: node.fingerprint.to_string(),
        certificate_until_ms: live.certificate_until_ms(&node.name),
        awaited: awaited(live, state, node)
            .map(|(key, why)| v1::AwaitedWorker { key: worker_name(key), why })
            .collect(),
        empty_in_ms: node.empty_by.map(|by| by.0.saturating_sub(ctx.replicated.elapsed(state).0)),
        until_ms: node.until.map_or(0, |until| until.0),
        taints: node.all_taints().into_iter().map(ToString::to_string).collect(),
        maintenance_ms: maintained.map_or(0, |(from, _)| from.0),
        wedged,
        behind_nat: node.reach.behind.is_some(),
        apart: node.apart.iter().map(apart).collect(),
        link_bytes_per_second: speed.last,
        link_slow: speed.complaint().unwrap_or_default(),
    }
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
        let live = reported.iter().find(|share| share.worker == name);
        v1::DeviceShare {
            worker: worker_name(key),
            thousandths,
            memory_bytes: request.map_or(0, |request| request.memory_of(device.memory).get()),
            memory_used_bytes: live.and_then(|share| share.memory_used_bytes),
        }
    };
    node.used.sharers(&device.uuid).map(share).collect()
}

/// Describes why no gang can include a node. Names the network if the node has a separate address
/// on it.
fn apart((network, why): (&String, &String)) -> String {
    if network.is_empty() { why.clone() } else { format!("on network {network}, {why}") }
}

/// Returns the node's eligibility for display. A draining node is shown as `drained` once it is
/// empty.
fn eligibility(node: &Node) -> &'static str {
    let is_empty = node.workers.is_empty() && node.orphans.is_empty();
    match node.eligibility {
        Eligibility::Draining if is_empty => "drained",
        eligibility => eligibility.as_str(),
    }
}

/// Describes a wedged worker, which cannot be killed. Returns `None` for any other worker.
pub(crate) fn wedged(state: &State, key: &WorkerKey) -> Option<v1::WedgedWorker> {
    let (_, worker) = state.worker(key)?;
    let since = state.nodes.get(&worker.node).and_then(|node| node.wedged.get(key));
    Some(v1::WedgedWorker {
        key: worker_name(key),
        why: worker.wedged.clone()?,
        since_ms: since.map_or(0, |at| at.0),
    })
}

/// Formats the text that follows a wedged worker's name.
pub(crate) fn in_words(wedged: &v1::WedgedWorker) -> String {
    let since = match wedged.since_ms {
        0 => String::new(),
        at => format!(" (since {})", minute(TimestampMs(at))),
    };
    format!("cannot be killed{since}: {}", wedged.why)
}

/// Describes a node's health. Pass `disk_owners` only for callers that may read all projects, and
/// in `wedged` only the workers that the caller may see.
pub(crate) fn health(node: &Node, disk_owners: &str, wedged: &[v1::WedgedWorker]) -> String {
    let sick = node.devices.iter().filter(|device| device.unhealthy.is_some()).count();
    let devices = (sick > 0).then(|| format!("{sick} of {} devices unhealthy", node.devices.len()));
    let owners = (!disk_owners.is_empty()).then(|| format!("largest disk usage: {disk_owners}"));
    let stuck = wedged.first().map(|first| {
        let others = match wedged.len() - 1 {
            0 => String::new(),
            others => format!(" and {others} more"),
        };
        format!("{}{others} {}", first.key, in_words(first))
    });
    let all = node.unwell().into_iter().chain(owners).chain(devices).chain(stuck);
    let all: Vec<String> = all.collect();
    if all.is_empty() { "ok".to_owned() } else { all.join("; ") }
}

/// Returns a warning if a node's clock is skewed.
fn clock(ahead_ms: i64) -> Option<String> {
    let off_ms = ahead_ms.unsigned_abs();
    (off_ms > CLOCK_MS_MAX).then(|| {
        let way = if ahead_ms > 0 { "ahead of" } else { "behind" };
        let off = DurationMs(off_ms);
        format!("its clock is {off} {way} the coordinator's; synchronize both with NTP or chrony")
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
