//! `runyard nodes`: lists and manages nodes, the hosts that run an agent.

mod autoscale;
mod labels;
mod maintenance;
mod upgrade;

use std::time::Duration;

use runyard_client::{Client, CommandContext};
use runyard_errors::{CliError, CliErrorKind, ExitOutcome, Result};
use runyard_output::{
    Cell, Column, Printable, RenderOptions, Table, Tone, bytes, cpus, escape_controls,
};
use runyard_proto::v1;
use runyard_types::Taint;
use runyard_types::states::{EligibilityStatus, GONE, HEALTHY, is_healthy};
use serde_json::Value;

use crate::commands::inspect::describe::NodeView;
use crate::commands::list::IndexedList;
use crate::commands::value_parsers::parse_duration;

/// Interval between polls of a draining node.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Arguments of `runyard nodes`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    verb: NodesCommand,
}

#[derive(Debug, clap::Subcommand)]
enum NodesCommand {
    /// List nodes
    Ls,
    /// Show a node's details: devices, workers and isolation
    Get {
        /// Node name
        name: String,
    },
    /// Stop scheduling new work on a node; running work continues
    Cordon {
        /// Node name
        name: String,
        /// Reason, shown to other users
        #[arg(long, default_value = "", hide_default_value = true)]
        reason: String,
    },
    /// Drain a node: stop scheduling work on it and move its running work elsewhere
    ///
    /// Stages that save checkpoints are asked to save one and resume on another node. Replicas move
    /// one at a time, as long as others are serving. All other work may run to completion, up to
    /// the deadline.
    Drain {
        /// Node name
        name: String,
        /// How long to let work run that would lose its progress, such as 2h; unlimited by default
        #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
        deadline: Option<Duration>,
        /// Wait until the node is empty, showing what remains; Ctrl-C stops waiting but not the
        /// drain
        #[arg(long)]
        wait: bool,
        /// Reason, shown to other users
        #[arg(long, default_value = "", hide_default_value = true)]
        reason: String,
    },
    /// Allow scheduling on a cordoned or drained node again
    Uncordon {
        /// Node name
        name: String,
    },
    /// Reserve a node for stages that tolerate a taint, such as `dedicated=vision`
    ///
    /// No other work is scheduled on the node from now on; running work continues. A stage
    /// tolerates the taint with `tolerations: [dedicated=vision]`. `dedicated-` removes the taint.
    Taint {
        /// Node name
        name: String,
        /// KEY or KEY=VALUE to add a taint, KEY- to remove one
        #[arg(required = true, value_name = "TAINT")]
        taints: Vec<String>,
    },
    /// Set labels on a node, such as `disk=nvme`, so that stages can select it
    ///
    /// A stage selects nodes with `resources: { labels: { disk: nvme } }`. A label set here
    /// overrides the agent's own and survives agent restarts. `disk-` removes the label.
    Label(labels::Args),
    /// Schedule a maintenance window for nodes
    ///
    /// Work that is unlikely to finish before the window is not scheduled on the node. The node is
    /// drained when the window starts and uncordoned when it ends.
    Maintenance(maintenance::Args),
    /// Upgrade agents in a rolling upgrade; workers keep running
    ///
    /// The binary is uploaded to the cluster once, and each agent downloads it from there. The next
    /// nodes are upgraded once the previous ones have been ready and healthy for a while. The
    /// upgrade halts at the first node that fails, and that node is rolled back to its old version.
    Upgrade(Box<upgrade::Args>),
    /// Start nodes while work waits, as Slurm jobs or with your own commands
    ///
    /// Keep it running, for example on a login node. Its nodes leave when they are idle. An admin's
    /// first start creates a credential that can do nothing else; other users get one from an admin's
    /// `runyard token create pool NAME`. A restart continues with the jobs that it had requested.
    Autoscale(Box<autoscale::Args>),
    /// Remove a lost node from the cluster and revoke its certificate
    Rm {
        /// Node name
        name: String,
        /// Remove the node even if it is not lost or still has workers; the workers are abandoned
        #[arg(long)]
        force: bool,
    },
    /// Stop an orphaned worker, which runs on a node but is unknown to the cluster
    StopOrphan {
        /// Node name
        node: String,
        /// Worker name, from `nodes get`
        worker: String,
        /// Reason, shown to other users
        #[arg(long, default_value = "", hide_default_value = true)]
        reason: String,
    },
}

/// Runs a `runyard nodes` subcommand.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let client = match &args.verb {
        NodesCommand::Autoscale(args) => return Box::pin(autoscale::run(args, env)).await,
        NodesCommand::Ls | NodesCommand::Get { .. } => env.read_only_client().await?,
        NodesCommand::Maintenance(args) if args.only_reads() => env.read_only_client().await?,
        NodesCommand::Upgrade(args) if args.only_reads() => env.read_only_client().await?,
        _ => env.client().await?,
    };

    match args.verb {
        // It has returned above, because it connects with its own credential.
        NodesCommand::Autoscale(_) => {}
        NodesCommand::Ls => env.printer.show(&NodeList(list(&client).await?))?,
        NodesCommand::Get { name } => {
            let node = get(&client, &name).await?;
            env.printer.show(&NodeView(node))?;
        }
        NodesCommand::Cordon { name, reason } => {
            let node = set_eligibility(
                &client,
                eligibility_request(&name, EligibilityStatus::Cordoned, &reason, None),
            )
            .await?;
            if env.printer.is_structured_format() {
                env.printer.show(&NodeView(node.clone()))?;
            }
            env.printer
                .note(&format!("cordoned {}: no new work will be scheduled on it", node.name));
            env.printer.suggest_command(&format!("runyard nodes uncordon {}", node.name));
        }
        NodesCommand::Drain { name, deadline, wait, reason } => {
            let to_ms =
                |deadline: Duration| u64::try_from(deadline.as_millis()).unwrap_or(u64::MAX);
            let request = eligibility_request(
                &name,
                EligibilityStatus::Draining,
                &reason,
                deadline.map(to_ms),
            );
            return drain(&client, env, request, wait).await;
        }
        NodesCommand::Upgrade(args) => return upgrade::run(*args, &client, env).await,
        NodesCommand::Uncordon { name } => {
            let node = set_eligibility(
                &client,
                eligibility_request(&name, EligibilityStatus::Open, "", None),
            )
            .await?;
            if env.printer.is_structured_format() {
                env.printer.show(&NodeView(node.clone()))?;
            }
            env.printer.note(&format!("uncordoned {}", node.name));
            env.printer.suggest_command("runyard nodes ls");
        }
        NodesCommand::Label(args) => labels::run(args, &client, env).await?,
        NodesCommand::Maintenance(args) => return maintenance::run(args, &client, env).await,
        NodesCommand::Taint { name, taints } => {
            let request = build_taint_request(name, &taints)?;
            let taints = |node: &v1::Node| node.taints.clone();
            check_node_has_keys(&client, &request.name, "taint", taints, &request.remove).await?;

            let node = client
                .write(|client| {
                    let (mut fleet, request) = (client.fleet(), request.clone());
                    async move { fleet.taint_node(request).await }
                })
                .await
                .map_err(with_node_list_hint)?;

            if env.printer.is_structured_format() {
                env.printer.show(&NodeView(node.clone()))?;
            }
            env.printer.note(&match node.taints.as_slice() {
                [] => format!("{} has no taints", node.name),
                taints => {
                    format!("{} accepts only work that tolerates {}", node.name, taints.join(", "))
                }
            });
            env.printer.suggest_command(&format!("runyard nodes get {}", node.name));
        }
        NodesCommand::Rm { name, force } => {
            let consequence = if force { ", along with all work running on it" } else { "" };
            env.confirm(&format!("remove {name} from the cluster{consequence}?"))?;
            client
                .write(|client| {
                    let (mut fleet, name) = (client.fleet(), name.clone());
                    async move { fleet.remove_node(v1::RemoveNodeRequest { name, force }).await }
                })
                .await
                .map_err(with_node_list_hint)?;

            env.printer
                .show_if_structured(&serde_json::json!({ "node": name, "removed": true }))?;
            env.printer.note(&format!("removed {name}; it needs a new join token to rejoin"));
            env.printer.suggest_command("runyard nodes ls");
        }
        NodesCommand::StopOrphan { node, worker, reason } => {
            env.confirm(&format!("stop {worker} on {node}? its work will be lost"))?;
            let request = v1::StopOrphanRequest { node, worker, reason };
            let node = client
                .write(|client| {
                    let (mut fleet, request) = (client.fleet(), request.clone());
                    async move { fleet.stop_orphan(request).await }
                })
                .await?;

            if env.printer.is_structured_format() {
                env.printer.show(&NodeView(node.clone()))?;
            }
            env.printer.note(&format!("stopping {}", request.worker));
            env.printer.suggest_command(&format!("runyard nodes get {}", node.name));
        }
    }
    Ok(ExitOutcome::OK)
}

async fn list(client: &Client) -> Result<IndexedList<v1::Node>> {
    let read = client.read(|client| {
        let mut fleet = client.fleet();
        async move { fleet.list_nodes(v1::ListNodesRequest {}).await }
    });
    let response = read.await?;
    Ok(IndexedList { raft_index: response.index, items: response.items })
}

/// Fetches a node by name.
pub(crate) async fn get(client: &Client, name: &str) -> Result<v1::Node> {
    let read = client.read(|client| {
        let (mut fleet, name) = (client.fleet(), name.to_owned());
        async move { fleet.get_node(v1::GetNodeRequest { name }).await }
    });
    read.await
}

fn eligibility_request(
    name: &str,
    eligibility: EligibilityStatus,
    reason: &str,
    timeout_ms: Option<u64>,
) -> v1::SetEligibilityRequest {
    let (name, eligibility, reason) = (name.to_owned(), eligibility.into(), reason.to_owned());
    v1::SetEligibilityRequest { name, eligibility, reason, patience_ms: timeout_ms }
}

async fn set_eligibility(client: &Client, request: v1::SetEligibilityRequest) -> Result<v1::Node> {
    client
        .write(|client| {
            let (mut fleet, request) = (client.fleet(), request.clone());
            async move { fleet.set_eligibility(request).await }
        })
        .await
        .map_err(with_node_list_hint)
}

/// Adds a hint about `runyard nodes ls` to a not-found error.
fn with_node_list_hint(error: CliError) -> CliError {
    match error.kind {
        CliErrorKind::NotFound => error.help("`runyard nodes ls` lists the nodes"),
        _ => error,
    }
}

/// Checks that the node has every key that is to be removed, so that a misspelled key is not
/// silently ignored. `kind` is "taint" or "label", and `entries_of` returns the node's taints or
/// labels.
async fn check_node_has_keys(
    client: &Client,
    name: &str,
    kind: &str,
    entries_of: impl Fn(&v1::Node) -> Vec<String>,
    keys: &[String],
) -> Result<()> {
    if keys.is_empty() {
        return Ok(());
    }
    let entries = entries_of(&get(client, name).await?);
    missing_key_error(name, kind, &entries, keys).map_or(Ok(()), Err)
}

fn missing_key_error(
    name: &str,
    kind: &str,
    entries: &[String],
    keys: &[String],
) -> Option<CliError> {
    let has_key =
        |key: &String| entries.iter().any(|entry| entry.split('=').next() == Some(key.as_str()));
    let missing = keys.iter().find(|key| !has_key(key))?;
    let error = CliError::not_found(format!("{name} has no {kind} `{}`", escape_controls(missing)));
    Some(match entries {
        [] => error.help("it has none"),
        entries => error.help(format!("it has {}", entries.join(", "))),
    })
}

/// Parses taint arguments as kubectl does: `KEY=VALUE` and `KEY` add a taint, and `KEY-` and
/// `KEY=VALUE-` remove the one with that key. A `:NoSchedule` suffix, the only supported effect, is
/// accepted.
fn build_taint_request(name: String, taints: &[String]) -> Result<v1::TaintNodeRequest> {
    let mut request = v1::TaintNodeRequest { name, ..Default::default() };
    let strip_effect = |text: &str| text.strip_suffix(":NoSchedule").unwrap_or(text).to_owned();
    for text in taints {
        if let Some(taint) = text.strip_suffix('-').map(strip_effect) {
            let key = taint.split_once('=').map_or(taint.as_str(), |(key, _)| key);
            request.remove.push(key.to_owned());
            continue;
        }
        let taint: Taint = strip_effect(text).parse().map_err(|error| {
            CliError::usage(format!("invalid taint `{text}`")).because(error).help(
                "taints only keep new work off a node; use `runyard nodes drain` to move running work",
            )
        })?;
        request.add.push(taint.as_str().to_owned());
    }
    Ok(request)
}

async fn drain(
    client: &Client,
    env: &CommandContext,
    request: v1::SetEligibilityRequest,
    wait: bool,
) -> Result<ExitOutcome> {
    let mut node = set_eligibility(client, request).await?;
    let name = node.name.clone();
    env.printer.note(&format!("draining {name}: no new work will be scheduled on it"));

    let mut printed_lines = Vec::new();
    // Create the future once, so that a Ctrl-C between iterations is not missed.
    let mut interrupted = std::pin::pin!(tokio::signal::ctrl_c());
    let exit = loop {
        let lines = awaited_worker_lines(&node);
        lines
            .iter()
            .filter(|line| !printed_lines.contains(*line))
            .for_each(|line| env.printer.note(line));
        printed_lines = lines;
        // Another operator may have uncordoned the node.
        if !wait || is_drained(&node) || node.eligibility != EligibilityStatus::Draining {
            break ExitOutcome::OK;
        }

        let poll = async {
            tokio::time::sleep(POLL_INTERVAL).await;
            get(client, &name).await
        };
        tokio::select! {
            // Both branches are cancel-safe: polling is read-only, and the signal future is reused.
            polled = poll => node = polled?,
            _ = &mut interrupted => {
                env.printer.note(&format!("{name} is still draining"));
                break ExitOutcome::of(CliErrorKind::Interrupted);
            }
        }
    };

    if env.printer.is_structured_format() {
        env.printer.show(&NodeView(node.clone()))?;
    }
    if is_drained(&node) {
        env.printer.note(&format!("{name} is drained"));
        env.printer.suggest_command(&format!("runyard nodes uncordon {name}"));
    } else {
        env.printer.suggest_command(&format!("runyard nodes get {name}"));
    }
    Ok(exit)
}

/// Returns one line for each worker that a draining node is waiting for. Orphaned workers run until
/// an operator stops them.
fn awaited_worker_lines(node: &v1::Node) -> Vec<String> {
    let workers = node.awaited.iter();
    let workers = workers.map(|worker| {
        format!("waiting for {}: {}", escape_controls(&worker.key), escape_controls(&worker.why))
    });
    let orphans = node.orphans.iter().map(|key| {
        let (name, key) = (escape_controls(&node.name), escape_controls(key));
        format!(
            "waiting for orphaned worker {key}; stop it with `runyard nodes stop-orphan {name} {key}`"
        )
    });
    workers.chain(orphans).collect()
}

fn is_drained(node: &v1::Node) -> bool {
    node.workers.is_empty() && node.orphans.is_empty()
}

struct NodeList(IndexedList<v1::Node>);

impl Printable for NodeList {
    fn json(&self) -> Result<Value> {
        self.0.to_json("Node")
    }

    fn names(&self) -> Vec<String> {
        self.0.items.iter().map(|node| node.name.clone()).collect()
    }

    fn table(&self, options: &RenderOptions) -> Table {
        let is_narrow = options.width.is_some_and(|width| width < 100);
        // Show the version column when versions differ, as they do during an upgrade.
        let mut versions = self.0.items.iter().map(|node| &node.version);
        let first = versions.next();
        let has_single_version = versions.all(|version| Some(version) == first);

        let columns = [
            Column::new("NAME"),
            Column::new("LIVENESS"),
            Column::new("ELIGIBILITY"),
            Column::new("HEALTH"),
            Column::new("GPUS"),
            Column::new("CPUS"),
            Column::wide_only_if("MEMORY", is_narrow),
            Column::new("WORKERS"),
            Column::wide_only("SEEN"),
            Column::wide_only_if("VERSION", has_single_version),
            Column::wide_only("ADDRESS"),
            Column::wide_only("GATEWAY"),
            Column::wide_only("LABELS"),
        ];

        let mut table = Table::new(
            columns,
            "No nodes yet; add one with `runyard agent --join TOKEN@HOST:PORT`.",
        );
        for node in &self.0.items {
            let orphans = match node.orphans.len() {
                0 => String::new(),
                1 => " (+1 orphan)".to_owned(),
                count => format!(" (+{count} orphans)"),
            };
            table.row([
                Cell::new(&node.name),
                Cell::state(shown_liveness(node)),
                Cell::state_with_details(&node.eligibility, &eligibility_reason_and_taints(node))
                    .with_short_form(Cell::state(&node.eligibility)),
                match node.health.as_str() {
                    _ if node.gone => Cell::default(),
                    health if is_healthy(health) => match node_warnings(node) {
                        Some(warnings) => Cell::new(format!("! {warnings}"))
                            .with_tone(Tone::Waiting)
                            .with_short_form(Cell::new("! warn")),
                        None => Cell::state(HEALTHY),
                    },
                    problem => Cell::new(format!("✗ {problem}"))
                        .with_tone(Tone::Bad)
                        .with_short_form(Cell::new("✗ bad")),
                },
                Cell::new(allocated_gpus_by_model(&node.devices))
                    .with_short_form(Cell::new(allocated_devices(&node.devices))),
                Cell::with_csv(
                    format!("{}/{}", cpus(node.cpu_milli_used), cpus(node.cpu_milli)),
                    format!("{}/{}", node.cpu_milli_used, node.cpu_milli),
                ),
                Cell::with_csv(
                    format!("{} / {}", bytes(node.memory_bytes_used), bytes(node.memory_bytes)),
                    format!("{}/{}", node.memory_bytes_used, node.memory_bytes),
                ),
                Cell::new(format!("{}{orphans}", node.workers.len())),
                Cell::age(options, node.last_seen_ms),
                Cell::new(&node.version),
                Cell::new(&node.address),
                Cell::new(&node.gateway),
                Cell::new(node_label_strings(node).join(",")),
            ]);
        }
        table
    }
}

/// Returns a node's liveness as it is shown to users.
pub(crate) fn shown_liveness(node: &v1::Node) -> &str {
    if node.gone { GONE } else { &node.liveness }
}

/// Returns a node's labels as `KEY=VALUE` strings.
pub(crate) fn node_label_strings(node: &v1::Node) -> Vec<String> {
    node.labels.iter().map(|(key, value)| format!("{key}={value}")).collect()
}

/// Returns the operator's reason for the node's eligibility, followed by its taints.
fn eligibility_reason_and_taints(node: &v1::Node) -> String {
    let tainted = (!node.taints.is_empty()).then(|| format!("tainted {}", node.taints.join(", ")));
    let reason = Some(node.reason.clone()).filter(|reason| !reason.is_empty());
    reason.into_iter().chain(tainted).collect::<Vec<_>>().join("; ")
}

/// Returns the warnings that need an operator's attention but do not stop scheduling. GPUs are only
/// listed by index; `nodes get` shows the details.
fn node_warnings(node: &v1::Node) -> Option<String> {
    // `sign` is a hardware symptom on a device that is still schedulable.
    let flagged = node.devices.iter().filter(|device| !device.sign.is_empty());
    let indexes: Vec<String> = flagged.map(|device| device.index.to_string()).collect();
    let devices = (!indexes.is_empty()).then(|| format!("see GPU {}", indexes.join(", ")));
    let node_warning = Some(node.warning.clone()).filter(|warning| !warning.is_empty());
    devices.into_iter().chain(node_warning).reduce(|joined, warning| format!("{joined}; {warning}"))
}

/// Formats allocated and total devices, as in `1/2`. Empty if the node has none.
fn allocated_devices(devices: &[v1::Device]) -> String {
    let allocated = runyard_output::gpu_amount(devices.iter().map(allocated_thousandths).sum());
    if devices.is_empty() { String::new() } else { format!("{allocated}/{}", devices.len()) }
}

/// Returns how much of a device is allocated, in thousandths.
pub(crate) fn allocated_thousandths(device: &v1::Device) -> u64 {
    match device.shares.as_slice() {
        [] if device.held_by.is_empty() => 0,
        [] => 1_000,
        shares => shares.iter().map(|share| u64::from(share.thousandths)).sum(),
    }
}

/// Formats allocated and total GPUs per model, as in `1/2 H100 80GB HBM3`. Simulated GPUs are
/// marked.
fn allocated_gpus_by_model(devices: &[v1::Device]) -> String {
    let mut models: std::collections::BTreeMap<String, (u64, usize)> = Default::default();
    for device in devices {
        let simulated = device.simulated && !device.model.contains("simulated");
        let name = device.model.trim_start_matches("NVIDIA ");
        let model = format!("{name}{}", if simulated { " (simulated)" } else { "" });
        let (allocated, total) = models.entry(model).or_default();
        *allocated += allocated_thousandths(device);
        *total += 1;
    }

    let parts: Vec<String> = models
        .iter()
        .map(|(model, (allocated, total))| {
            format!("{}/{total} {model}", runyard_output::gpu_amount(*allocated))
        })
        .collect();
    parts.join(", ")
}

#[cfg(test)]
mod tests;
