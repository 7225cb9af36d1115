//! The tables of `runyard top`: nodes and their devices, running work, and waiting work.

use std::collections::{BTreeMap, BTreeSet};

use runyard_client::Client;
use runyard_errors::Result;
use runyard_output::{
    Cell, Column, Printable, RenderOptions, Table, Tone, bytes, count, cpus, gpu_amount, json_of,
    now_ms, percent,
};
use runyard_proto::v1;
use runyard_types::ProjectName;
use serde_json::{Value, json};

use crate::commands::admin::nodes::held_thousandths;
use crate::commands::models::deploy;

/// Number of devices per table row; a node with more continues on the next row.
const DEVICES_A_ROW: usize = 8;
/// Utilization ratio below which an allocated device is shown as idle.
const IDLE: f64 = 0.05;
/// Minimum terminal width, in columns, at which host CPU and memory are shown.
const WIDE: u16 = 110;

/// The cluster's nodes, runs and deployments at one point in time.
#[derive(Debug)]
pub(super) struct FleetSnapshot {
    index: u64,
    pub(super) read_ms: u64,
    /// Sorted so that nodes that need attention come first.
    nodes: Vec<v1::Node>,
    /// Unfinished runs.
    runs: Vec<v1::Run>,
    /// Fetched only if some node runs a replica.
    deployments: Vec<v1::Deployment>,
}

/// The resources that a stage or a deployment revision is using on the nodes.
#[derive(Debug, Default)]
struct WorkloadUsage<'a> {
    workers: usize,
    nodes: BTreeSet<&'a str>,
    gpu_thousandths: u64,
    /// Utilization ratios of the devices that report one.
    busy: Vec<f64>,
}

impl FleetSnapshot {
    pub(super) async fn read(client: &Client) -> Result<Self> {
        let nodes = client.read(|client| {
            let mut fleet = client.fleet();
            async move { fleet.list_nodes(v1::ListNodesRequest {}).await }
        });
        let (nodes, runs) = tokio::try_join!(nodes, client.list(false, 0))?;
        let serves =
            nodes.items.iter().any(|node| node.workers.iter().any(|key| key.contains('@')));
        let deployments = if serves { deploy::list(client).await?.items } else { Vec::new() };
        Ok(Self { deployments, ..Self::new(nodes.index, now_ms(), nodes.items, runs.1) })
    }

    fn new(index: u64, read_ms: u64, mut nodes: Vec<v1::Node>, runs: Vec<v1::Run>) -> Self {
        nodes.sort_by_key(is_well);
        Self { index, read_ms, nodes, runs, deployments: Vec::new() }
    }

    /// Summarizes nodes, GPUs and runs in one line.
    fn summary(&self) -> String {
        let devices = || self.nodes.iter().flat_map(|node| &node.devices);
        let held = gpu_amount(devices().map(held_thousandths).sum());
        let ill = devices().filter(|device| is_ill(device)).count();
        let away = self.nodes.iter().filter(|node| node.liveness != "ready").count();
        let mut said = vec![count(self.nodes.len() as u64, "node")];
        said.extend((away > 0).then(|| format!("{away} not ready")));
        said.push(format!("{held} of {} in use", count(devices().count() as u64, "GPU")));
        said.extend((ill > 0).then(|| format!("{ill} unhealthy")));
        said.push(count(self.runs.len() as u64, "run"));
        said.join(", ")
    }

    fn fleet(&self, look: &RenderOptions) -> Table {
        let most = self.nodes.iter().map(|node| node.devices.len()).max().unwrap_or(0);
        let across = most.clamp(1, DEVICES_A_ROW);
        let is_narrow = look.width.is_some_and(|width| width < WIDE);
        const DEVICES: [&str; DEVICES_A_ROW] = ["GPU 0", "1", "2", "3", "4", "5", "6", "7"];
        let mut columns = vec![Column::new("NODE")];
        columns.extend(DEVICES[..across].iter().copied().map(Column::new));
        columns.extend([
            Column::wide_if("CPUS", is_narrow),
            Column::wide_if("MEMORY", is_narrow),
            Column::wide_if("STATE", self.nodes.iter().all(is_fully_schedulable)),
        ]);
        let mut table = Table::new(
            columns,
            "No nodes yet; add one with `runyard agent --join TOKEN@HOST:PORT`.",
        );
        for node in &self.nodes {
            let rows = node.devices.chunks(across);
            let rows: Vec<&[v1::Device]> =
                if rows.len() == 0 { vec![Default::default()] } else { rows.collect() };
            for (number, devices) in rows.into_iter().enumerate() {
                let first = number == 0;
                let own = |text: String| Cell::new(if first { text } else { String::new() });
                let mut cells = vec![own(node.name.clone())];
                cells.extend(devices.iter().map(|one| device(node, one)));
                cells.resize_with(across + 1, Cell::default);
                cells.push(own(format!("{}/{}", cpus(node.cpu_milli_used), cpus(node.cpu_milli))));
                let memory = (node.memory_bytes_used, node.memory_bytes);
                cells.push(own(format!("{} / {}", bytes(memory.0), bytes(memory.1))));
                cells.push(if first { state(node) } else { Cell::default() });
                table.row(cells);
            }
        }
        table
    }

    fn works(&self) -> BTreeMap<&str, WorkloadUsage<'_>> {
        let mut works: BTreeMap<&str, WorkloadUsage<'_>> = BTreeMap::new();
        for node in &self.nodes {
            for key in &node.workers {
                let work = works.entry(stage_of(key)).or_default();
                work.workers += 1;
                work.nodes.insert(&node.name);
                for device in &node.devices {
                    work.gpu_thousandths +=
                        match device.shares.iter().find(|own| own.worker == *key) {
                            Some(share) => u64::from(share.thousandths),
                            None if device.held_by == *key => 1_000,
                            None => continue,
                        };
                    let last = device.last.as_ref().filter(|_| node.liveness == "ready");
                    work.busy.extend(last.and_then(|last| last.utilization_ratio));
                }
            }
        }
        works
    }

    /// Returns the revision that a name such as `churn@3/replica` belongs to.
    fn revision(&self, work: &str) -> Option<&v1::Revision> {
        let (name, rest) = work.split_once('@')?;
        let number = rest.split('/').next()?.parse::<u32>().ok()?;
        let is_it = |one: &&v1::Deployment| in_project(&one.project, &one.name) == name;
        let deployment = self.deployments.iter().find(is_it)?;
        deployment.revisions.iter().find(|revision| revision.number == number)
    }

    fn working(&self, look: &RenderOptions) -> Table {
        let columns = [
            Column::new("RUNNING"),
            Column::new("WORKERS"),
            Column::new("GPUS"),
            Column::new("BUSY"),
            Column::new("FOR"),
            Column::new("BY"),
            Column::new("NODES"),
        ];
        let mut table = Table::new(columns, "");
        let mut works: Vec<(&str, WorkloadUsage<'_>)> = self.works().into_iter().collect();
        works.sort_by_key(|(_, work)| std::cmp::Reverse((work.gpu_thousandths, work.workers)));
        for (name, work) in works {
            let run = name.rsplit_once('/').map(|(run, _)| run);
            let run = self.runs.iter().find(|one| run == Some(name_of(one).as_str()));
            let busy = work.busy.iter().sum::<f64>() / work.busy.len().max(1) as f64;
            // A replica is attributed to the run that deployed it.
            let (since, by) = match (run, self.revision(name)) {
                (Some(run), _) => (run.started_ms, run.principal.as_str()),
                (None, Some(revision)) => (revision.created_ms, revision.run.as_str()),
                (None, None) => (0, ""),
            };
            let nodes: Vec<&str> = work.nodes.into_iter().collect();
            table.row([
                Cell::new(name),
                Cell::new(work.workers),
                Cell::new(gpu_amount(work.gpu_thousandths)),
                match work.busy.is_empty() {
                    true => Cell::default(),
                    false if busy < IDLE => Cell::new(percent(busy)).with_tone(Tone::Waiting),
                    false => Cell::new(percent(busy)).with_tone(Tone::Active),
                },
                Cell::duration(look, since, 0),
                Cell::new(by),
                Cell::new(nodes.join(",")),
            ]);
        }
        table
    }

    fn waiting(&self, look: &RenderOptions) -> Table {
        let columns =
            [Column::new("WAITS"), Column::new("TASKS"), Column::new("FOR"), Column::new("BY")];
        let mut table = Table::new(columns, "");
        // List the oldest run first, since it is usually scheduled next.
        for run in self.runs.iter().rev() {
            // A running stage may also have waiting tasks; its reason then gives their number.
            let waits = |stage: &&v1::Stage| stage.state == "queued" || !stage.reason.is_empty();
            for stage in run.stages.iter().filter(waits) {
                table.row([
                    Cell::new(format!("{}/{}", name_of(run), stage.name)),
                    Cell::new(&stage.reason),
                    Cell::age(look, run.created_ms),
                    Cell::new(&run.principal),
                ]);
            }
        }
        table
    }

    /// Renders the snapshot for a terminal with `rows` lines.
    pub(super) fn screen(&self, look: &RenderOptions, rows: usize, note: &str) -> String {
        let parts = [self.fleet(look), self.working(look), self.waiting(look)];
        let parts = parts.map(|part| part.render(look));
        // Reserve one line for the summary and a blank line before each table.
        let room = rows.saturating_sub(1 + parts.len());
        let shares = share(parts.each_ref().map(|part| part.lines().count()), room);
        let parts = parts.iter().zip(shares).map(|(part, share)| cut(part, share));
        let head = format!("{}  ({note})", self.summary());
        let width = look.width.map_or(usize::MAX, usize::from);
        let head: String = head.chars().take(width).collect();
        format!("{head}\n{}", parts.collect::<String>())
    }
}

/// Divides `room` lines fairly among the parts. Each gets the number it wants if the others leave
/// enough.
fn share<const N: usize>(wanted: [usize; N], room: usize) -> [usize; N] {
    let mut given = [0; N];
    for _ in 0..room {
        let short = (0..N).filter(|part| given[*part] < wanted[*part]);
        let Some(least) = short.min_by_key(|part| given[*part]) else { break };
        given[least] += 1;
    }
    given
}

/// Returns a blank line followed by `part`, truncated to `lines` lines. If it is truncated, the
/// last line gives the number of omitted rows.
fn cut(part: &str, lines: usize) -> String {
    let all = part.lines().count();
    let shown = if all > lines { lines.saturating_sub(1) } else { all };
    // Do not show a header without rows.
    if shown < 2 {
        return String::new();
    }
    let rows: String = part.lines().take(shown).map(|line| format!("{line}\n")).collect();
    let more = if all > lines { format!("… and {} more\n", all - shown) } else { String::new() };
    format!("\n{rows}{more}")
}

/// Returns a run's name as it appears in worker keys: prefixed with its project, unless that is the
/// default project.
fn name_of(run: &v1::Run) -> String {
    in_project(&run.project, &run.name)
}

fn in_project(project: &str, name: &str) -> String {
    match project == ProjectName::default_project().as_str() {
        true => name.to_owned(),
        false => format!("{project}/{name}"),
    }
}

/// Returns the stage part of a worker key: `digits-42/train` for `digits-42/train[3].2:0`.
fn stage_of(worker: &str) -> &str {
    let task = worker.rsplit_once('.').map_or(worker, |(task, _)| task);
    task.split_once('[').map_or(task, |(stage, _)| stage)
}

fn is_ill(device: &v1::Device) -> bool {
    !matches!(device.health.as_str(), "" | "ok")
}

fn is_well(node: &v1::Node) -> bool {
    let state = (node.liveness.as_str(), node.eligibility.as_str(), node.health.as_str());
    matches!(state, ("ready", "open", "" | "ok"))
}

/// Returns `true` if the node is healthy and schedulable, with no taints or warnings.
fn is_fully_schedulable(node: &v1::Node) -> bool {
    is_well(node) && node.taints.is_empty() && node.warning.is_empty()
}

/// Returns a cell with the node's most important status.
fn state(node: &v1::Node) -> Cell {
    match (node.liveness.as_str(), node.eligibility.as_str(), node.health.as_str()) {
        ("ready", "open", "" | "ok") if !node.warning.is_empty() => {
            Cell::new(format!("! {}", node.warning)).with_tone(Tone::Waiting)
        }
        ("ready", "open", "" | "ok") if !node.taints.is_empty() => {
            Cell::state_with_details("tainted", &node.taints.join(", "))
        }
        ("ready", "open", "" | "ok") => Cell::state("ready"),
        ("ready", "open", ill) => Cell::new(format!("✗ {ill}")).with_tone(Tone::Bad),
        ("ready", eligibility, _) => Cell::state_with_details(eligibility, &node.reason),
        (liveness, ..) => Cell::state(liveness),
    }
}

/// Returns a short cell for a device: its utilization if it is allocated, followed by the allocated
/// part if that is not all of it, or otherwise its status.
fn device(node: &v1::Node, device: &v1::Device) -> Cell {
    let busy = device.last.as_ref().and_then(|last| last.utilization_ratio);
    if is_ill(device) {
        return Cell::new("✗ bad").with_tone(Tone::Bad);
    }
    // The last sample of an unreachable node is stale.
    let busy = busy.filter(|_| node.liveness == "ready");
    let held = |word: &str| match held_thousandths(device) {
        part @ ..1_000 => Cell::new(format!("{word} ({})", gpu_amount(part))),
        _ => Cell::new(word),
    };
    match (device.held_by.is_empty(), device.busy.is_empty(), busy) {
        (false, _, Some(busy)) if busy < IDLE => held(&percent(busy)).with_tone(Tone::Waiting),
        (false, _, Some(busy)) => held(&percent(busy)).with_tone(Tone::Active),
        (false, _, None) => held("held").with_tone(Tone::Muted),
        (true, false, _) => Cell::new("other").with_tone(Tone::Held),
        // Other reasons that keep work off the node appear in the `STATE` column.
        (true, true, _) if node.liveness == "ready" && node.eligibility == "open" => {
            Cell::new("free").with_tone(Tone::Good)
        }
        (true, true, _) => Cell::new("–").with_tone(Tone::Muted),
    }
}

impl Printable for FleetSnapshot {
    fn json(&self) -> Result<Value> {
        let nodes: Vec<Value> =
            self.nodes.iter().map(|node| json_of("Node", node)).collect::<Result<_>>()?;
        let runs: Vec<Value> =
            self.runs.iter().map(|run| json_of("Run", run)).collect::<Result<_>>()?;
        Ok(json!({ "index": self.index, "nodes": nodes, "runs": runs }))
    }

    fn names(&self) -> Vec<String> {
        self.works().into_keys().map(str::to_owned).collect()
    }

    fn table(&self, look: &RenderOptions) -> Table {
        self.fleet(look)
    }

    fn text(&self, look: &RenderOptions) -> Option<String> {
        let parts = [self.fleet(look), self.working(look), self.waiting(look)];
        let parts = parts.map(|part| cut(&part.render(look), usize::MAX));
        Some(format!("{}\n{}", self.summary(), parts.concat()))
    }
}

#[cfg(test)]
mod tests;
