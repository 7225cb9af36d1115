//! Detail view of a node, for `describe` and `nodes get`.

use runyard_errors::Result;
use runyard_output::{
    Cell, Column, Printable, RenderOptions, Table, Tone, age, bytes, cpus, escape_controls, glyph,
    gpu_amount, json_of, percent, time_to_minute, wrap_text,
};
use runyard_proto::v1;
use runyard_types::DurationMs;
use runyard_types::states::{EligibilityStatus, HEALTHY, is_healthy};
use serde_json::Value;

use super::format_fields;
use crate::commands::admin::nodes::{allocated_thousandths, node_label_strings};

/// Printable details of one node.
#[derive(Debug)]
pub(crate) struct NodeView(pub(crate) v1::Node);

/// Formats the age and result of a device's last self-test.
fn describe_self_test(check: &v1::DeviceCheck, options: &RenderOptions) -> String {
    let ago = age(options.now_ms, check.at_ms);
    match (check.passed, check.copied_bytes_per_second) {
        // Any result but a measured pass is shown by its description, `found`.
        (Some(true), Some(copy_rate)) => format!("{ago} ago, copy {}/s", bytes(copy_rate)),
        _ => format!("{ago} ago: {}", check.found),
    }
}

/// Returns a device's model name, marked if the device is simulated.
fn model_label(device: &v1::Device) -> String {
    let needs_label = device.simulated && !device.model.contains("simulated");
    format!("{}{}", device.model, if needs_label { " (simulated)" } else { "" })
}

/// Summarizes the devices as count, model and memory if they are all identical.
fn summarize_identical(devices: &[v1::Device]) -> Option<String> {
    let first = devices.first()?;
    let is_same = |other: &v1::Device| {
        (&other.model, other.memory_bytes) == (&first.model, first.memory_bytes)
    };
    let memory = total_memory(first).map(|memory| format!(", {memory}")).unwrap_or_default();
    let all_identical = devices.iter().all(is_same);
    all_identical.then(|| format!("{} × {}{memory}", devices.len(), model_label(first)))
}

/// Formats the link from a device to each other device, as `nvidia-smi topo` does. `NV` means
/// NVLink, directly or through a switch.
fn describe_links(device: &v1::Device, devices: &[v1::Device]) -> String {
    let is_switch = |peer: &String| devices.iter().all(|other| other.pci != *peer);
    let has_nvlink_to = |other: &v1::Device| {
        device.nvlink_peers.iter().any(|peer| {
            *peer == other.pci || (is_switch(peer) && other.nvlink_peers.contains(peer))
        })
    };
    let describe_link = |(index, link): (&u32, &String)| {
        let is_linked =
            devices.iter().find(|other| other.index == *index).is_some_and(has_nvlink_to);
        format!("{index}:{}", if is_linked { "NV" } else { link.as_str() })
    };
    device.topology.iter().map(describe_link).collect::<Vec<_>>().join(" ")
}

/// Summarizes how much of a shared device is allocated. The shares are listed below the table.
fn summarize_shares(device: &v1::Device, outside_use: &str) -> String {
    let shares = runyard_output::count(device.shares.len() as u64, "share");
    let outside_use =
        if outside_use.is_empty() { String::new() } else { format!(", busy ({outside_use})") };
    format!("{} in {shares}{outside_use}", gpu_amount(allocated_thousandths(device)))
}

/// Describes each share of a device: its worker, its size and its memory use.
fn describe_shares(device: &v1::Device) -> impl Iterator<Item = String> {
    device.shares.iter().map(|share| {
        let used = share.memory_used_bytes.map(|used| format!(", uses {}", bytes(used)));
        format!(
            "GPU {}: {} holds {} ({}){}",
            device.index,
            share.worker,
            gpu_amount(share.thousandths.into()),
            bytes(share.memory_bytes),
            used.unwrap_or_default()
        )
    })
}

/// Formats a device's total memory, if its driver reports it.
fn total_memory(device: &v1::Device) -> Option<String> {
    (device.memory_bytes > 0).then(|| bytes(device.memory_bytes))
}

impl Printable for NodeView {
    fn json(&self) -> Result<Value> {
        json_of("Node", &self.0)
    }

    fn names(&self) -> Vec<String> {
        vec![self.0.name.clone()]
    }

    fn table(&self, options: &RenderOptions) -> Table {
        let columns = [
            Column::new("GPU"),
            // If all devices are identical, the header shows the model once.
            Column::wide_only_if("MODEL", summarize_identical(&self.0.devices).is_some()),
            Column::new("MEMORY"),
            Column::new("BUSY"),
            Column::new("TEMP"),
            Column::new("POWER"),
            Column::new("HEALTH"),
            Column::new("HELD BY"),
            Column::wide_only("CHECKED"),
            Column::wide_only("TO OTHERS"),
            Column::wide_only("UUID"),
        ];

        let mut table = Table::new(columns, "");
        for device in &self.0.devices {
            let sample = device.last.clone().unwrap_or_default();
            let memory: Vec<String> = sample
                .memory_used_bytes
                .map(bytes)
                .into_iter()
                .chain(total_memory(device))
                .collect();
            table.row([
                Cell::new(device.index),
                Cell::new(model_label(device)),
                Cell::new(memory.join(" / ")),
                Cell::new(sample.utilization_ratio.map(percent).unwrap_or_default()),
                Cell::new(
                    sample
                        .temperature_celsius
                        .map(|celsius| format!("{celsius:.0} °C"))
                        .unwrap_or_default(),
                ),
                Cell::new(
                    sample.power_watts.map(|watts| format!("{watts:.0} W")).unwrap_or_default(),
                ),
                // The cause and the remedy are listed below the table.
                match (device.health.as_str(), device.warning.as_str()) {
                    (health, "") if is_healthy(health) => Cell::state(HEALTHY),
                    (health, warning) if is_healthy(health) => {
                        Cell::with_csv("! warn", warning).with_tone(Tone::Waiting)
                    }
                    (problem, _) => Cell::with_csv("✗ bad", problem).with_tone(Tone::Bad),
                },
                // `held_by` names a worker; `busy` describes use from outside Runyard.
                match (device.held_by.as_str(), device.busy.as_str()) {
                    ("", "") => Cell::new(""),
                    ("", busy) => Cell::new(format!("busy ({busy})")),
                    (worker, _) if device.shares.is_empty() => Cell::new(worker),
                    (_, busy) => Cell::new(summarize_shares(device, busy)),
                },
                Cell::new(
                    device
                        .check
                        .as_ref()
                        .map(|check| describe_self_test(check, options))
                        .unwrap_or_default(),
                ),
                Cell::new(describe_links(device, &self.0.devices)),
                Cell::new(&device.uuid),
            ]);
        }
        table
    }

    fn text(&self, options: &RenderOptions) -> Option<String> {
        let node = &self.0;
        let header = header(node, options);
        let devices = self.table(options).render(options);
        let gap = if devices.is_empty() { "" } else { "\n" };

        let shares: Vec<String> = node.devices.iter().flat_map(describe_shares).collect();
        let workers: Vec<String> =
            node.workers.iter().map(|key| describe_worker(node, key)).collect();
        Some(format!(
            "{header}{gap}{devices}{}{}{}{}",
            section("shares", &shares, options),
            section("problems", &problems(node), options),
            section("workers", &workers, options),
            section("orphans (kept until you stop them)", &node.orphans, options)
        ))
    }
}

/// Formats the `key: value` lines above the table of devices.
fn header(node: &v1::Node, options: &RenderOptions) -> String {
    let eligibility = if node.reason.is_empty() {
        node.eligibility.clone()
    } else {
        format!("{} ({})", node.eligibility, node.reason)
    };

    let networks = if !node.networks.is_empty() {
        node.networks.join(", ")
    } else if node.behind_nat {
        "only the one behind its NAT (declare a shared one with `runyard agent --network NAME`)"
            .to_owned()
    } else {
        "default (shared by nodes that declare no network)".to_owned()
    };

    let liveness = crate::commands::admin::nodes::shown_liveness(node);
    format_fields(&[
        ("node", node.name.clone()),
        ("liveness", format!("{} {liveness}", glyph(liveness))),
        ("eligibility", eligibility),
        (
            "evicts in",
            match node.empty_in_ms {
                None => String::new(),
                Some(_) if node.eligibility == EligibilityStatus::Drained => String::new(),
                Some(0) => "now: the remaining workers are being evicted".to_owned(),
                Some(ms) => DurationMs(ms).to_string(),
            },
        ),
        ("health", if node.gone { String::new() } else { node.health.clone() }),
        ("seen", format!("{} ago", age(options.now_ms, node.last_seen_ms))),
        ("CPUs", format!("{} of {} in use", cpus(node.cpu_milli_used), cpus(node.cpu_milli))),
        (
            "memory",
            format!("{} of {} in use", bytes(node.memory_bytes_used), bytes(node.memory_bytes)),
        ),
        (
            "shutdown",
            match node.until_ms.saturating_sub(options.now_ms) {
                _ if node.gone => "its job has ended".to_owned(),
                _ if node.until_ms == 0 => String::new(),
                remaining_ms => format!("in {} min", remaining_ms / 60_000),
            },
        ),
        (
            "maintenance",
            // For a window in progress, the node's eligibility shows the end time.
            match node.maintenance_ms {
                start_ms if start_ms > options.now_ms => {
                    format!(
                        "in {}, {}",
                        DurationMs(start_ms - options.now_ms),
                        time_to_minute(start_ms)
                    )
                }
                _ => String::new(),
            },
        ),
        ("taints", node.taints.join(" ")),
        ("GPUs", summarize_identical(&node.devices).unwrap_or_default()),
        ("isolation", node.isolation.clone()),
        ("networks", networks),
        (
            "bandwidth",
            match node.link_bytes_per_second {
                0 => String::new(),
                speed => format!("{}/s to other nodes, at the last probe", bytes(speed)),
            },
        ),
        ("labels", node_label_strings(node).join(" ")),
        ("address", node.address.clone()),
        ("gateway", node.gateway.clone()),
        ("version", node.version.clone()),
        ("boot", node.boot_id.clone()),
    ])
}

/// Formats a titled list. Empty if there are no items.
fn section(title: &str, items: &[String], options: &RenderOptions) -> String {
    if items.is_empty() {
        return String::new();
    }

    let text_width = options.width.map_or(usize::MAX, |width| usize::from(width).max(40) - 4);
    let wrap = |item: &String| wrap_text(&escape_controls(item), text_width).join("\n    ");
    let lines: String = items.iter().map(|item| format!("  {}\n", wrap(item))).collect();
    format!("\n{title}\n{lines}")
}

/// Names a worker, and says why it is still present if it cannot be killed or a drain waits for it.
fn describe_worker(node: &v1::Node, key: &str) -> String {
    if let Some(unkillable) = node.wedged.iter().find(|worker| worker.key == key) {
        format!(
            "{key}: unkillable since {}: {}",
            time_to_minute(unkillable.since_ms),
            unkillable.why
        )
    } else if let Some(awaited) = node.awaited.iter().find(|worker| worker.key == key) {
        format!("{key}: {}", awaited.why)
    } else {
        key.to_owned()
    }
}

fn problems(node: &v1::Node) -> Vec<String> {
    let device_problems = node.devices.iter().filter_map(|device| {
        let fault = Some(&device.health).filter(|health| !is_healthy(health));
        let problem = fault.or(Some(&device.warning).filter(|warning| !warning.is_empty()))?;
        Some(format!("GPU {}: {problem}", device.index))
    });
    // `apart` says which other nodes this one cannot reach.
    let gang_exclusions =
        node.apart.iter().map(|reason| format!("excluded from multi-node gangs: {reason}"));
    let node_warnings =
        [&node.link_slow, &node.warning].into_iter().filter(|warning| !warning.is_empty());

    device_problems.chain(gang_exclusions).chain(node_warnings.cloned()).collect()
}
