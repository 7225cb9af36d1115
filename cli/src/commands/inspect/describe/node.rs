//! Detail view of a node, for `describe` and `nodes get`.

use runyard_errors::Result;
use runyard_output::{
    Cell, Column, Printable, RenderOptions, Table, Tone, age, bytes, cpus, glyph, gpu_amount,
    json_of, minute, percent, plain, wrap_text,
};
use runyard_proto::v1;
use runyard_types::DurationMs;
use serde_json::Value;

use super::fields;
use crate::commands::admin::nodes::{held_thousandths, node_label_strings};

/// Printable details of one node.
#[derive(Debug)]
pub(crate) struct NodeView(pub(crate) v1::Node);

/// Formats the age and result of a device's last self-test.
fn checked(check: &v1::DeviceCheck, look: &RenderOptions) -> String {
    let ago = age(look.now_ms, check.at_ms);
    match (check.passed, check.copied_bytes_per_second) {
        (Some(true), Some(copied)) => format!("{ago} ago, copy {}/s", bytes(copied)),
        _ => format!("{ago} ago: {}", check.found),
    }
}

/// Returns a device's model name, marked if the device is simulated.
fn model(device: &v1::Device) -> String {
    let is_plain = device.simulated && !device.model.contains("simulated");
    format!("{}{}", device.model, if is_plain { " (simulated)" } else { "" })
}

/// Summarizes the devices as count, model and memory if they are all identical.
fn alike(devices: &[v1::Device]) -> Option<String> {
    let first = devices.first()?;
    let is_same = |other: &v1::Device| {
        (&other.model, other.memory_bytes) == (&first.model, first.memory_bytes)
    };
    let memory = memory(first).map(|memory| format!(", {memory}")).unwrap_or_default();
    let is_alike = devices.iter().all(is_same);
    is_alike.then(|| format!("{} × {}{memory}", devices.len(), model(first)))
}

/// Formats the link from a device to each other device, as `nvidia-smi topo` does. `NV` means
/// NVLink, directly or through a switch.
fn ways(device: &v1::Device, all: &[v1::Device]) -> String {
    let is_switch = |peer: &String| all.iter().all(|one| one.pci != *peer);
    let links = |other: &v1::Device| {
        device.nvlink_peers.iter().any(|peer| {
            *peer == other.pci || (is_switch(peer) && other.nvlink_peers.contains(peer))
        })
    };
    let way = |(index, way): (&u32, &String)| {
        let is_linked = all.iter().find(|other| other.index == *index).is_some_and(links);
        format!("{index}:{}", if is_linked { "NV" } else { way.as_str() })
    };
    device.topology.iter().map(way).collect::<Vec<_>>().join(" ")
}

/// Summarizes how much of a shared device is allocated. The shares are listed below the table.
fn shared(device: &v1::Device, busy: &str) -> String {
    let shares = runyard_output::count(device.shares.len() as u64, "share");
    let busy = if busy.is_empty() { String::new() } else { format!(", busy ({busy})") };
    format!("{} in {shares}{busy}", gpu_amount(held_thousandths(device)))
}

/// Describes each share of a device: its worker, its size and its memory use.
fn shares(device: &v1::Device) -> impl Iterator<Item = String> {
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
fn memory(device: &v1::Device) -> Option<String> {
    (device.memory_bytes > 0).then(|| bytes(device.memory_bytes))
}

impl Printable for NodeView {
    fn json(&self) -> Result<Value> {
        json_of("Node", &self.0)
    }

    fn names(&self) -> Vec<String> {
        vec![self.0.name.clone()]
    }

    fn table(&self, look: &RenderOptions) -> Table {
        let columns = [
            Column::new("GPU"),
            // If all devices are identical, the header shows the model once.
            Column::wide_if("MODEL", alike(&self.0.devices).is_some()),
            Column::new("MEMORY"),
            Column::new("BUSY"),
            Column::new("TEMP"),
            Column::new("POWER"),
            Column::new("HEALTH"),
            Column::new("HELD BY"),
            Column::wide("CHECKED"),
            Column::wide("TO OTHERS"),
            Column::wide("UUID"),
        ];
        let mut table = Table::new(columns, "");
        for device in &self.0.devices {
            let last = device.last.clone().unwrap_or_default();
            let memory: Vec<String> =
                last.memory_used_bytes.map(bytes).into_iter().chain(memory(device)).collect();
            table.row([
                Cell::new(device.index),
                Cell::new(model(device)),
                Cell::new(memory.join(" / ")),
                Cell::new(last.utilization_ratio.map(percent).unwrap_or_default()),
                Cell::new(
                    last.temperature_celsius.map(|t| format!("{t:.0} °C")).unwrap_or_default(),
                ),
                Cell::new(last.power_watts.map(|p| format!("{p:.0} W")).unwrap_or_default()),
                // The cause and the remedy are listed below the table.
                match (device.health.as_str(), device.warning.as_str()) {
                    ("" | "ok", "") => Cell::state("ok"),
                    ("" | "ok", warning) => {
                        Cell::with_raw("! warn", warning).with_tone(Tone::Waiting)
                    }
                    (ill, _) => Cell::with_raw("✗ bad", ill).with_tone(Tone::Bad),
                },
                match (device.held_by.as_str(), device.busy.as_str()) {
                    ("", "") => Cell::new(""),
                    ("", busy) => Cell::new(format!("busy ({busy})")),
                    (worker, _) if device.shares.is_empty() => Cell::new(worker),
                    (_, busy) => Cell::new(shared(device, busy)),
                },
                Cell::new(device.check.as_ref().map(|one| checked(one, look)).unwrap_or_default()),
                Cell::new(ways(device, &self.0.devices)),
                Cell::new(&device.uuid),
            ]);
        }
        table
    }

    fn text(&self, look: &RenderOptions) -> Option<String> {
        let node = &self.0;
        let eligibility = match node.reason.is_empty() {
            true => node.eligibility.clone(),
            false => format!("{} ({})", node.eligibility, node.reason),
        };
        let head = fields(&[
            ("node", node.name.clone()),
            ("liveness", format!("{} {}", glyph(&node.liveness), node.liveness)),
            ("eligibility", eligibility),
            (
                "evicts in",
                match node.empty_in_ms.filter(|_| node.eligibility != "drained") {
                    None => String::new(),
                    Some(0) => "now: the remaining workers are being evicted".to_owned(),
                    Some(ms) => DurationMs(ms).to_string(),
                },
            ),
            ("health", node.health.clone()),
            ("seen", format!("{} ago", age(look.now_ms, node.last_seen_ms))),
            ("CPUs", format!("{} of {} in use", cpus(node.cpu_milli_used), cpus(node.cpu_milli))),
            (
                "memory",
                format!("{} of {} in use", bytes(node.memory_bytes_used), bytes(node.memory_bytes)),
            ),
            (
                "shutdown",
                match node.until_ms.saturating_sub(look.now_ms) {
                    _ if node.until_ms == 0 => String::new(),
                    left => format!("in {} min", left / 60_000),
                },
            ),
            (
                "maintenance",
                // For a window in progress, the node's eligibility shows the end time.
                match node.maintenance_ms {
                    at if at > look.now_ms => {
                        format!("in {}, {}", DurationMs(at - look.now_ms), minute(at))
                    }
                    _ => String::new(),
                },
            ),
            ("taints", node.taints.join(" ")),
            ("GPUs", alike(&node.devices).unwrap_or_default()),
            ("isolation", node.isolation.clone()),
            (
                "networks",
                match node.networks.is_empty() {
                    true if node.behind_nat => {
                        "only the one behind its NAT (declare a shared one with `runyard agent --network NAME`)"
                            .to_owned()
                    }
                    true => "default (shared by nodes that declare no network)".to_owned(),
                    false => node.networks.join(", "),
                },
            ),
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
        ]);
        let list = |title: &str, items: &[String]| match items.is_empty() {
            true => String::new(),
            false => {
                let room = look.width.map_or(usize::MAX, |width| usize::from(width).max(40) - 4);
                let line = |item: &String| wrap_text(&plain(item), room).join("\n    ");
                let lines: String =
                    items.iter().map(|item| format!("  {}\n", line(item))).collect();
                format!("\n{title}\n{lines}")
            }
        };
        // Explain why a worker is still present: it cannot be killed, or a drain is waiting for it.
        let why = |key: &String| {
            let wedged = node.wedged.iter().find(|one| one.key == *key);
            let wedged =
                wedged.map(|one| format!("unkillable since {}: {}", minute(one.since_ms), one.why));
            let awaited = || node.awaited.iter().find(|one| one.key == *key);
            wedged.or_else(|| awaited().map(|one| one.why.clone()))
        };
        let workers: Vec<String> = node
            .workers
            .iter()
            .map(|key| why(key).map_or_else(|| key.clone(), |why| format!("{key}: {why}")))
            .collect();
        let wrong = node.devices.iter().filter_map(|device| {
            let ill = Some(&device.health).filter(|health| !matches!(health.as_str(), "" | "ok"));
            let why = ill.or(Some(&device.warning).filter(|warning| !warning.is_empty()))?;
            Some(format!("GPU {}: {why}", device.index))
        });
        let apart = node.apart.iter().map(|why| format!("excluded from multi-node gangs: {why}"));
        let own = [&node.link_slow, &node.warning].into_iter().filter(|why| !why.is_empty());
        let wrong: Vec<String> = wrong.chain(apart).chain(own.cloned()).collect();
        let devices = self.table(look).render(look);
        let gap = if devices.is_empty() { "" } else { "\n" };
        Some(format!(
            "{head}{gap}{devices}{}{}{}{}",
            list("shares", &node.devices.iter().flat_map(shares).collect::<Vec<_>>()),
            list("problems", &wrong),
            list("workers", &workers),
            list("orphans (kept until you stop them)", &node.orphans)
        ))
    }
}
