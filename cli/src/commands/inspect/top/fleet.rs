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
use runyard_types::states::{EligibilityStatus, Liveness, TaskStatus, is_healthy};
use serde_json::{Value, json};

use crate::commands::admin::nodes::allocated_thousandths;
use crate::commands::models::deploy;

/// Number of devices per table row; a node with more continues on the next row.
const DEVICES_PER_ROW: usize = 8;
/// Utilization ratio below which an allocated device is shown as idle.
const IDLE_UTILIZATION: f64 = 0.05;
/// Minimum terminal width, in columns, at which host CPU and memory are shown.
const WIDE_TERMINAL_COLUMNS: u16 = 110;

/// The cluster's nodes, runs and deployments at one point in time.
#[derive(Debug)]
pub(super) struct FleetSnapshot {
    /// Raft log index at which the nodes were read.
    index: u64,
    pub(super) read_at_ms: u64,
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
    utilizations: Vec<f64>,
}

impl FleetSnapshot {
    pub(super) async fn read(client: &Client) -> Result<Self> {
        let nodes = client.read(|client| {
            let mut fleet = client.fleet();
            async move { fleet.list_nodes(v1::ListNodesRequest {}).await }
        });
        let (include_finished, no_limit) = (false, 0);
        let (nodes, (_, runs)) =
            tokio::try_join!(nodes, client.list_runs(include_finished, no_limit))?;

        // Only a replica's key has an `@`, as in `churn@3/replica`.
        let has_replicas =
            nodes.items.iter().any(|node| node.workers.iter().any(|key| key.contains('@')));
        let deployments = if has_replicas { deploy::list(client).await?.items } else { Vec::new() };
        Ok(Self { deployments, ..Self::new(nodes.index, now_ms(), nodes.items, runs) })
    }

    fn new(index: u64, read_ms: u64, mut nodes: Vec<v1::Node>, runs: Vec<v1::Run>) -> Self {
        nodes.sort_by_key(|node| (node.gone, is_healthy_and_open(node)));
        Self { index, read_at_ms: read_ms, nodes, runs, deployments: Vec::new() }
    }

    /// Summarizes nodes, GPUs and runs in one line.
    fn summary(&self) -> String {
        let (gone, nodes): (Vec<_>, Vec<_>) = self.nodes.iter().partition(|node| node.gone);
        let devices = || nodes.iter().flat_map(|node| &node.devices);
        let allocated = gpu_amount(devices().map(allocated_thousandths).sum());
        let unhealthy = devices().filter(|device| is_unhealthy(device)).count();
        let not_ready = nodes.iter().filter(|node| node.liveness != Liveness::Ready).count();

        let mut facts = vec![count(nodes.len() as u64, "node")];
        facts.extend((not_ready > 0).then(|| format!("{not_ready} not ready")));
        facts.extend((!gone.is_empty()).then(|| format!("{} gone", gone.len())));
        facts.push(format!("{allocated} of {} in use", count(devices().count() as u64, "GPU")));
        facts.extend((unhealthy > 0).then(|| format!("{unhealthy} unhealthy")));
        facts.push(count(self.runs.len() as u64, "run"));
        facts.join(", ")
    }

    fn nodes_table(&self, options: &RenderOptions) -> Table {
        let max_devices = self.nodes.iter().map(|node| node.devices.len()).max().unwrap_or(0);
        let device_columns = max_devices.clamp(1, DEVICES_PER_ROW);
        let is_narrow = options.width.is_some_and(|width| width < WIDE_TERMINAL_COLUMNS);
        const DEVICE_TITLES: [&str; DEVICES_PER_ROW] = ["GPU 0", "1", "2", "3", "4", "5", "6", "7"];
        let mut columns = vec![Column::new("NODE")];
        columns.extend(DEVICE_TITLES[..device_columns].iter().copied().map(Column::new));
        columns.extend([
            Column::wide_only_if("CPUS", is_narrow),
            Column::wide_only_if("MEMORY", is_narrow),
            Column::wide_only_if("STATE", self.nodes.iter().all(is_fully_schedulable)),
        ]);

        let mut table = Table::new(
            columns,
            "No nodes yet; add one with `runyard agent --join TOKEN@HOST:PORT`.",
        );
        for node in &self.nodes {
            let rows = node.devices.chunks(device_columns);
            let rows: Vec<&[v1::Device]> =
                if rows.len() == 0 { vec![Default::default()] } else { rows.collect() };
            for (number, devices) in rows.into_iter().enumerate() {
                let is_first_row = number == 0;
                let node_cell =
                    |text: String| Cell::new(if is_first_row { text } else { String::new() });
                let mut cells = vec![node_cell(node.name.clone())];
                cells.extend(devices.iter().map(|device| device_cell(node, device)));
                cells.resize_with(device_columns + 1, Cell::default);
                cells.push(node_cell(format!(
                    "{}/{}",
                    cpus(node.cpu_milli_used),
                    cpus(node.cpu_milli)
                )));
                let (used, total) = (bytes(node.memory_bytes_used), bytes(node.memory_bytes));
                cells.push(node_cell(format!("{used} / {total}")));
                cells.push(if is_first_row { state_cell(node) } else { Cell::default() });
                table.row(cells);
            }
        }
        table
    }

    fn workloads(&self) -> BTreeMap<&str, WorkloadUsage<'_>> {
        let mut workloads: BTreeMap<&str, WorkloadUsage<'_>> = BTreeMap::new();
        for node in &self.nodes {
            for key in &node.workers {
                let workload = workloads.entry(stage_of(key)).or_default();
                workload.workers += 1;
                workload.nodes.insert(&node.name);
                for device in &node.devices {
                    workload.gpu_thousandths +=
                        match device.shares.iter().find(|share| share.worker == *key) {
                            Some(share) => u64::from(share.thousandths),
                            None if device.held_by == *key => 1_000,
                            None => continue,
                        };
                    if node.liveness == Liveness::Ready
                        && let Some(sample) = &device.last
                    {
                        workload.utilizations.extend(sample.utilization_ratio);
                    }
                }
            }
        }
        workloads
    }

    /// Returns the revision that a name such as `churn@3/replica` belongs to.
    fn revision(&self, workload: &str) -> Option<&v1::Revision> {
        let (name, rest) = workload.split_once('@')?;
        let number = rest.split('/').next()?.parse::<u32>().ok()?;
        let has_name = |deployment: &&v1::Deployment| {
            in_project(&deployment.project, &deployment.name) == name
        };
        let deployment = self.deployments.iter().find(has_name)?;
        deployment.revisions.iter().find(|revision| revision.number == number)
    }

    fn running_table(&self, options: &RenderOptions) -> Table {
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

        let mut workloads: Vec<(&str, WorkloadUsage<'_>)> = self.workloads().into_iter().collect();
        workloads.sort_by_key(|(_, workload)| {
            std::cmp::Reverse((workload.gpu_thousandths, workload.workers))
        });
        for (name, workload) in workloads {
            let run = name.rsplit_once('/').map(|(run, _)| run);
            let run = self
                .runs
                .iter()
                .find(|candidate| run == Some(qualified_run_name(candidate).as_str()));
            let utilization = workload.utilizations.iter().sum::<f64>()
                / workload.utilizations.len().max(1) as f64;
            // A replica is attributed to the run that deployed it.
            let (started_ms, owner) = match (run, self.revision(name)) {
                (Some(run), _) => (run.started_ms, run.principal.as_str()),
                (None, Some(revision)) => (revision.created_ms, revision.run.as_str()),
                (None, None) => (0, ""),
            };
            let nodes: Vec<&str> = workload.nodes.into_iter().collect();

            table.row([
                Cell::new(name),
                Cell::new(workload.workers),
                Cell::new(gpu_amount(workload.gpu_thousandths)),
                if workload.utilizations.is_empty() {
                    Cell::default()
                } else if utilization < IDLE_UTILIZATION {
                    Cell::new(percent(utilization)).with_tone(Tone::Waiting)
                } else {
                    Cell::new(percent(utilization)).with_tone(Tone::Active)
                },
                // An end time of 0 means that it is still running.
                Cell::duration(options, started_ms, 0),
                Cell::new(owner),
                Cell::new(nodes.join(",")),
            ]);
        }
        table
    }

    fn waiting_table(&self, options: &RenderOptions) -> Table {
        let columns =
            [Column::new("WAITS"), Column::new("TASKS"), Column::new("FOR"), Column::new("BY")];
        let mut table = Table::new(columns, "");
        // List the oldest run first, since it is usually scheduled next.
        for run in self.runs.iter().rev() {
            // A running stage may also have waiting tasks; its reason then gives their number.
            let has_waiting_tasks =
                |stage: &&v1::Stage| stage.state == TaskStatus::Queued || !stage.reason.is_empty();
            for stage in run.stages.iter().filter(has_waiting_tasks) {
                table.row([
                    Cell::new(format!("{}/{}", qualified_run_name(run), stage.name)),
                    Cell::new(&stage.reason),
                    Cell::age(options, run.created_ms),
                    Cell::new(&run.principal),
                ]);
            }
        }
        table
    }

    /// Renders the snapshot for a terminal with `rows` lines.
    pub(super) fn render_screen(&self, options: &RenderOptions, rows: usize, note: &str) -> String {
        let parts =
            [self.nodes_table(options), self.running_table(options), self.waiting_table(options)];
        let parts = parts.map(|part| part.render(options));
        // Reserve one line for the summary and a blank line before each table.
        let available_lines = rows.saturating_sub(1 + parts.len());
        let shares =
            divide_lines(parts.each_ref().map(|part| part.lines().count()), available_lines);
        let parts = parts.iter().zip(shares).map(|(part, share)| truncate_table(part, share));

        let header = format!("{}  ({note})", self.summary());
        let width = options.width.map_or(usize::MAX, usize::from);
        let header: String = header.chars().take(width).collect();
        format!("{header}\n{}", parts.collect::<String>())
    }
}

/// Divides `available_lines` fairly among the parts. Each gets the number it wants if the others
/// leave enough.
fn divide_lines<const N: usize>(requested: [usize; N], available_lines: usize) -> [usize; N] {
    let mut allotted = [0; N];
    for _ in 0..available_lines {
        let unsatisfied = (0..N).filter(|part| allotted[*part] < requested[*part]);
        let Some(smallest) = unsatisfied.min_by_key(|part| allotted[*part]) else { break };
        allotted[smallest] += 1;
    }
    allotted
}

/// Returns a blank line followed by `part`, truncated to `lines` lines. If it is truncated, the
/// last line gives the number of omitted rows.
fn truncate_table(part: &str, lines: usize) -> String {
    let total = part.lines().count();
    let shown = if total > lines { lines.saturating_sub(1) } else { total };
    // Do not show a header without rows.
    if shown < 2 {
        return String::new();
    }

    let rows: String = part.lines().take(shown).map(|line| format!("{line}\n")).collect();
    let omitted_note =
        if total > lines { format!("… and {} more\n", total - shown) } else { String::new() };
    format!("\n{rows}{omitted_note}")
}

/// Returns a run's name as it appears in worker keys: prefixed with its project, unless that is the
/// default project.
fn qualified_run_name(run: &v1::Run) -> String {
    in_project(&run.project, &run.name)
}

fn in_project(project: &str, name: &str) -> String {
    if project == ProjectName::default_project().as_str() {
        name.to_owned()
    } else {
        format!("{project}/{name}")
    }
}

/// Returns the stage part of a worker key: `digits-42/train` for `digits-42/train[3].2:0`.
fn stage_of(worker: &str) -> &str {
    let task = worker.rsplit_once('.').map_or(worker, |(task, _)| task);
    task.split_once('[').map_or(task, |(stage, _)| stage)
}

fn is_unhealthy(device: &v1::Device) -> bool {
    !is_healthy(&device.health)
}

fn is_healthy_and_open(node: &v1::Node) -> bool {
    node.liveness == Liveness::Ready
        && node.eligibility == EligibilityStatus::Open
        && is_healthy(&node.health)
}

/// Returns `true` if the node is healthy and schedulable, with no taints or warnings.
fn is_fully_schedulable(node: &v1::Node) -> bool {
    is_healthy_and_open(node) && node.taints.is_empty() && node.warning.is_empty()
}

/// Returns a cell with the node's most important status.
fn state_cell(node: &v1::Node) -> Cell {
    if node.liveness != Liveness::Ready {
        Cell::state(crate::commands::admin::nodes::shown_liveness(node))
    } else if node.eligibility != EligibilityStatus::Open {
        Cell::state_with_details(&node.eligibility, &node.reason)
    } else if !is_healthy(&node.health) {
        Cell::new(format!("✗ {}", node.health)).with_tone(Tone::Bad)
    } else if !node.warning.is_empty() {
        Cell::new(format!("! {}", node.warning)).with_tone(Tone::Waiting)
    } else if !node.taints.is_empty() {
        Cell::state_with_details("tainted", &node.taints.join(", "))
    } else {
        Cell::state(&node.liveness)
    }
}

/// Returns a short cell for a device: its utilization if it is allocated, followed by the allocated
/// part if that is not all of it, or otherwise its status.
fn device_cell(node: &v1::Node, device: &v1::Device) -> Cell {
    if is_unhealthy(device) && !node.gone {
        return Cell::new("✗ bad").with_tone(Tone::Bad);
    }

    // The last sample of an unreachable node is stale.
    let sample = if node.liveness == Liveness::Ready { device.last.as_ref() } else { None };
    let utilization = sample.and_then(|sample| sample.utilization_ratio);
    let allocated_cell = |label: &str| match allocated_thousandths(device) {
        thousandths @ ..1_000 => Cell::new(format!("{label} ({})", gpu_amount(thousandths))),
        _ => Cell::new(label),
    };
    // `held_by` names a worker; `busy` describes use from outside Runyard.
    match (device.held_by.is_empty(), device.busy.is_empty(), utilization) {
        (false, _, Some(utilization)) if utilization < IDLE_UTILIZATION => {
            allocated_cell(&percent(utilization)).with_tone(Tone::Waiting)
        }
        (false, _, Some(utilization)) => {
            allocated_cell(&percent(utilization)).with_tone(Tone::Active)
        }
        (false, _, None) => allocated_cell("held").with_tone(Tone::Muted),
        (true, false, _) => Cell::new("other").with_tone(Tone::Held),
        // Other reasons that keep work off the node appear in the `STATE` column.
        (true, true, _)
            if node.liveness == Liveness::Ready && node.eligibility == EligibilityStatus::Open =>
        {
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
        self.workloads().into_keys().map(str::to_owned).collect()
    }

    fn table(&self, options: &RenderOptions) -> Table {
        self.nodes_table(options)
    }

    fn text(&self, options: &RenderOptions) -> Option<String> {
        let parts =
            [self.nodes_table(options), self.running_table(options), self.waiting_table(options)];
        let parts = parts.map(|part| truncate_table(&part.render(options), usize::MAX));
        Some(format!("{}\n{}", self.summary(), parts.concat()))
    }
}

#[cfg(test)]
mod tests;
