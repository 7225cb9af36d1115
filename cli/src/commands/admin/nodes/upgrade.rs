//! `runyard nodes upgrade`: rolling upgrade of the agent binary across nodes.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use runyard_client::{Client, CommandContext};
use runyard_errors::{CliError, CliErrorKind, ErrorContext as _, ExitOutcome, Result};
use runyard_output::{
    Cell, Column, Printable, Progress, RenderOptions, Table, escape_controls, json_of,
};
use runyard_proto::v1;
use runyard_types::states::{NodeUpgradeState, UpgradeState};
use serde_json::Value;

use crate::commands::build_info::probe_binary_version;
use crate::commands::host;
use crate::commands::value_parsers::parse_duration;

/// Interval between polls while waiting for an upgrade.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Arguments of `runyard nodes upgrade`.
#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct Args {
    #[command(subcommand)]
    verb: Option<UpgradeCommand>,
    #[command(flatten)]
    begin: StartUpgradeArgs,
}

#[derive(Debug, clap::Subcommand)]
enum UpgradeCommand {
    /// Show the progress of the latest upgrade
    Status,
    /// Pause the upgrade; nodes that are already upgrading continue
    Pause {
        /// Reason, shown to other users
        #[arg(long, default_value = "", hide_default_value = true)]
        reason: String,
    },
    /// Resume a paused or halted upgrade; failed nodes are retried
    Resume,
    /// Cancel the upgrade; nodes that have not started keep their version
    Cancel {
        /// Reason, shown to other users
        #[arg(long, default_value = "", hide_default_value = true)]
        reason: String,
    },
}

#[derive(Debug, clap::Args)]
struct StartUpgradeArgs {
    /// The new `runyard` binary; repeat for each architecture [default: this binary]
    #[arg(long, value_name = "FILE")]
    to: Vec<PathBuf>,
    /// Version of the binaries; needed if none of them runs on this machine
    #[arg(long = "as", value_name = "VERSION")]
    version: Option<String>,
    /// Upgrade only this node; may be repeated
    #[arg(long = "node", value_name = "NAME")]
    nodes: Vec<String>,
    /// Upgrade only nodes that have all of these labels
    #[arg(long, value_name = "KEY=VALUE,...", value_delimiter = ',')]
    selector: Vec<String>,
    /// Number or percentage of nodes to upgrade at a time; at least one node
    #[arg(long, value_name = "N|N%", default_value = "10%", value_parser = parse_max_unavailable)]
    max_unavailable: MaxUnavailable,
    /// How long a node must be ready and healthy on the new version before the next nodes are
    /// upgraded
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse_duration)]
    settle: Duration,
    /// Timeout for the new version to take over on a node, after which the node is rolled back
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = parse_duration)]
    within: Duration,
    /// Do not wait for the upgrade to finish
    #[arg(short, long)]
    detach: bool,
}

impl Args {
    pub(super) fn only_reads(&self) -> bool {
        matches!(self.verb, Some(UpgradeCommand::Status))
    }
}

/// How many nodes are upgraded at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MaxUnavailable {
    Nodes(u32),
    Percent(u32),
}

fn parse_max_unavailable(text: &str) -> Result<MaxUnavailable, String> {
    let (digits, variant): (_, fn(u32) -> MaxUnavailable) = match text.strip_suffix('%') {
        Some(digits) => (digits, MaxUnavailable::Percent),
        None => (text, MaxUnavailable::Nodes),
    };
    match digits.parse() {
        Ok(number @ 1..) if text != digits && number > 100 => {
            Err("the percentage cannot exceed 100%".into())
        }
        Ok(number @ 1..) => Ok(variant(number)),
        _ => Err("expected a number of nodes (2) or a percentage (10%)".into()),
    }
}

pub(super) async fn run(args: Args, client: &Client, env: &CommandContext) -> Result<ExitOutcome> {
    let upgrade = match args.verb {
        None => return start_upgrade(client, env, args.begin).await,
        Some(UpgradeCommand::Status) => get(client).await?,
        Some(UpgradeCommand::Pause { reason }) => control_upgrade(client, "pause", reason).await?,
        Some(UpgradeCommand::Resume) => control_upgrade(client, "resume", String::new()).await?,
        Some(UpgradeCommand::Cancel { reason }) => {
            control_upgrade(client, "cancel", reason).await?
        }
    };
    env.printer.show(&UpgradeView(upgrade))?;
    Ok(ExitOutcome::OK)
}

async fn get(client: &Client) -> Result<v1::NodesUpgrade> {
    let read = client.read(|client| {
        let mut fleet = client.fleet();
        async move { fleet.get_upgrade(v1::GetUpgradeRequest {}).await }
    });
    read.await
}

async fn control_upgrade(
    client: &Client,
    action: &str,
    reason: String,
) -> Result<v1::NodesUpgrade> {
    let request = v1::SteerUpgradeRequest { to: action.to_owned(), reason };
    let response = client.write(|client| {
        let (mut fleet, request) = (client.fleet(), request.clone());
        async move { fleet.steer_upgrade(request).await }
    });
    response.await
}

async fn start_upgrade(
    client: &Client,
    env: &CommandContext,
    args: StartUpgradeArgs,
) -> Result<ExitOutcome> {
    let labels = args.selector.iter().map(|text| match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err(CliError::usage(format!("invalid --selector `{text}`")).help("use KEY=VALUE")),
    });
    let labels = labels.collect::<Result<BTreeMap<_, _>>>()?;

    let files = match args.to.as_slice() {
        [] => vec![host::full_binary()?],
        files => files.to_vec(),
    };
    let version = binary_version(&files, args.version).await?;

    let progress = Progress::new(&env.printer);
    let mut programs = Vec::new();
    for file in &files {
        let platform = binary_platform(file)?;
        let uploaded = client.upload_agent_binary(file, &env.paths, &progress).await?;
        programs.push(v1::AgentProgram { platform, root: uploaded.root, bytes: uploaded.bytes });
    }

    let (max_unavailable, max_unavailable_percent) = match args.max_unavailable {
        MaxUnavailable::Nodes(count) => (count, 0),
        MaxUnavailable::Percent(percent) => (0, percent),
    };
    let request = v1::UpgradeNodesRequest {
        version,
        programs,
        nodes: args.nodes,
        labels,
        max_unavailable,
        max_unavailable_percent,
        settle_ms: Some(to_ms(args.settle)),
        within_ms: Some(to_ms(args.within)),
    };
    let response = client.write(|client| {
        let (mut fleet, request) = (client.fleet(), request.clone());
        async move { fleet.upgrade_nodes(request).await }
    });
    let upgrade = response.await?;

    if args.detach {
        env.printer.show(&UpgradeView(upgrade))?;
        env.printer.suggest_command("runyard nodes upgrade status");
        return Ok(ExitOutcome::OK);
    }
    follow(client, env, upgrade).await
}

fn to_ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Returns the version reported by the first binary that runs on this host, or else `declared` (the
/// `--as` flag). All binaries must have this version, which the agents verify.
async fn binary_version(files: &[PathBuf], declared: Option<String>) -> Result<String> {
    let mut probe_error = None;
    for file in files {
        // Prefix `./`, because a bare file name would be looked up in `PATH`.
        match probe_binary_version(&Path::new(".").join(file), file).await {
            Ok(version) => match declared.filter(|declared| *declared != version) {
                None => return Ok(version),
                Some(declared) => {
                    let text = format!("`{}` is version {version}, not {declared}", file.display());
                    return Err(CliError::usage(text).help("omit --as"));
                }
            },
            // `--as` vouches for a binary that cannot run here, but not for a client build.
            Err(error) if error.kind == CliErrorKind::Usage => return Err(error),
            Err(error) => probe_error = Some(error),
        }
    }

    match (declared, probe_error) {
        (Some(declared), _) => Ok(declared),
        (None, Some(error)) => Err(error
            .help("if the binary is for another platform, specify its version with --as VERSION")),
        (None, None) => Err(CliError::usage("no binary was specified")),
    }
}

/// Returns the OS and architecture that a binary is built for, in the format that agents report. A
/// script matches any architecture.
fn binary_platform(file: &Path) -> Result<String> {
    let mut head = [0; 20];
    let read = fs_err::File::open(file).and_then(|mut file| file.read_exact(&mut head));
    read.context(CliErrorKind::Failed, || format!("failed to read `{}`", file.display()))?;

    let machine = match head {
        [b'#', b'!', ..] => return Ok("linux".to_owned()),
        // Read `e_machine` from the ELF header. The pattern accepts only little-endian files.
        [0x7f, b'E', b'L', b'F', _, 1, .., low, high] => u16::from_le_bytes([low, high]),
        _ => 0,
    };
    match machine {
        62 => Ok("linux-x86_64".to_owned()),
        183 => Ok("linux-aarch64".to_owned()),
        _ => Err(CliError::usage(format!("`{}` is not a supported Linux binary", file.display()))
            .help("specify the `runyard` binary itself, not its archive")),
    }
}

/// Prints each node's progress until the upgrade finishes, halts or is cancelled.
async fn follow(
    client: &Client,
    env: &CommandContext,
    mut upgrade: v1::NodesUpgrade,
) -> Result<ExitOutcome> {
    let mut printed_statuses = BTreeMap::new();
    let mut state = String::new();
    // Create the future once, so that a Ctrl-C between iterations is not missed.
    let mut interrupted = std::pin::pin!(tokio::signal::ctrl_c());
    let exit = loop {
        for node in &upgrade.items {
            let status = node_status(node);
            if node.state != NodeUpgradeState::Waiting
                && printed_statuses.get(&node.name) != Some(&status)
            {
                env.printer.note(&format!("{}: {status}", escape_controls(&node.name)));
                printed_statuses.insert(node.name.clone(), status);
            }
        }

        if upgrade.state != state && upgrade.state == UpgradeState::Paused {
            env.printer.note(&format!("paused: {}", escape_controls(&upgrade.reason)));
            env.printer.suggest_command("runyard nodes upgrade resume");
        }
        state.clone_from(&upgrade.state);
        match UpgradeState::parse(&state) {
            Some(UpgradeState::Running | UpgradeState::Paused) => {}
            Some(UpgradeState::Done) => break ExitOutcome::OK,
            Some(UpgradeState::Cancelled) => break ExitOutcome::of(CliErrorKind::Cancelled),
            Some(UpgradeState::Halted) | None => break ExitOutcome::of(CliErrorKind::Failed),
        }

        let poll = async {
            tokio::time::sleep(POLL_INTERVAL).await;
            get(client).await
        };
        tokio::select! {
            // Both branches are cancel-safe: polling is read-only, and the signal future is reused.
            polled = poll => upgrade = polled?,
            _ = &mut interrupted => {
                env.printer.note("the upgrade continues in the background");
                env.printer.suggest_command("runyard nodes upgrade status");
                return Ok(ExitOutcome::of(CliErrorKind::Interrupted));
            }
        }
    };

    let halt_reason = (state == UpgradeState::Halted).then(|| escape_controls(&upgrade.reason));
    env.printer.show(&UpgradeView(upgrade))?;
    if let Some(reason) = halt_reason {
        env.printer.warn(&format!("upgrade halted; no more nodes will be upgraded: {reason}"));
        env.printer.suggest_command("runyard nodes upgrade resume");
        env.printer.suggest_command("runyard nodes upgrade cancel");
    }
    Ok(exit)
}

fn node_status(node: &v1::NodeUpgrade) -> String {
    match node.reason.as_str() {
        "" => node.state.clone(),
        reason => format!("{}: {}", node.state, escape_controls(reason)),
    }
}

struct UpgradeView(v1::NodesUpgrade);

impl Printable for UpgradeView {
    fn json(&self) -> Result<Value> {
        json_of("NodesUpgrade", &self.0)
    }

    fn names(&self) -> Vec<String> {
        self.0.items.iter().map(|node| node.name.clone()).collect()
    }

    fn table(&self, _options: &RenderOptions) -> Table {
        let columns = [
            Column::new("NODE"),
            Column::new("UPGRADE"),
            Column::new("VERSION"),
            Column::new("WHY"),
        ];
        let mut table = Table::new(columns, "");
        for node in &self.0.items {
            table.row([
                Cell::new(&node.name),
                Cell::state(&node.state),
                Cell::new(&node.version),
                Cell::new(&node.reason),
            ]);
        }
        table
    }

    fn text(&self, options: &RenderOptions) -> Option<String> {
        let v1::NodesUpgrade { version, state, reason, principal, max_unavailable, .. } = &self.0;
        let reason_suffix = if reason.is_empty() {
            String::new()
        } else {
            format!(": {}", escape_controls(reason))
        };
        Some(format!(
            "upgrade to {} by {}, {max_unavailable} at a time: {state}{reason_suffix}\n\n{}",
            escape_controls(version),
            escape_controls(principal),
            self.table(options).render(options)
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn max_unavailable_is_a_count_or_percentage() {
        assert_eq!(parse_max_unavailable("2"), Ok(MaxUnavailable::Nodes(2)));
        assert_eq!(parse_max_unavailable("200"), Ok(MaxUnavailable::Nodes(200)));
        assert_eq!(parse_max_unavailable("25%"), Ok(MaxUnavailable::Percent(25)));
        for bad in ["", "0", "0%", "101%", "-1", "ten", "%"] {
            parse_max_unavailable(bad).expect_err(bad);
        }
    }

    #[test]
    fn binary_platform_is_detected_from_file_header() {
        let dir = tempfile::tempdir().expect("a folder");
        let file = dir.path().join("program");
        let of = |head: &[u8]| {
            let mut bytes = head.to_vec();
            bytes.resize(64, 0);
            fs_err::write(&file, bytes).expect("written");
            binary_platform(&file).ok()
        };
        let elf = |machine: u8| {
            let mut head = b"\x7fELF\x02\x01\x01".to_vec();
            head.resize(18, 0);
            head.push(machine);
            head
        };
        assert_eq!(of(&elf(62)).as_deref(), Some("linux-x86_64"));
        assert_eq!(of(&elf(183)).as_deref(), Some("linux-aarch64"));
        assert_eq!(of(b"#!/bin/sh\n").as_deref(), Some("linux"));
        assert_eq!(of(b"\x1f\x8b an archive"), None);
        let test_binary = std::env::current_exe().expect("a program");
        let wanted = format!("{}-{}", std::env::consts::OS, std::env::consts::ARCH);
        assert_eq!(binary_platform(&test_binary).expect("a program"), wanted);
    }
}
