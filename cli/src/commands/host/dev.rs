//! `runyard dev`: runs a coordinator and agents on this host until Ctrl-C, or in the background.

pub(crate) mod handle;
pub(super) mod local_config;
mod shutdown;
pub(super) mod workstation;

use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::path::PathBuf;
use std::time::Duration;

use runyard_client::{Client, CommandContext, retry};
use runyard_devcluster::{AgentOptions, Cluster, ClusterOptions};
use runyard_errors::{CliError, CliErrorKind, ErrorContext as _, ExitOutcome, Result};
use runyard_proto::v1;
use tokio_util::sync::CancellationToken;

use super::gpu_flags::GpuArgs;
use super::signals;
use crate::commands::inspect::open::LoginLink;
use handle::{DevClusterHandle, describe_node, wait_for_ready_nodes};
use workstation::{WorkstationAction, WorkstationSettings};

/// How long the nodes may take to become ready.
const NODES_READY_TIMEOUT: Duration = Duration::from_secs(20);
/// How long cancelled runs may take to finish at shutdown.
const RUN_CANCEL_TIMEOUT: Duration = Duration::from_secs(15);
/// Minimum CPU that each agent offers, in thousandths of a core, however few the host has. A stage
/// requests one core by default and must fit next to a serving replica.
const CPU_MILLI_MIN: u64 = 2_000;

/// Flags of `dev`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Run in the background with this host's real GPUs, on free ports, with the state in
    /// $XDG_DATA_HOME/runyard/workstation; upgrades a workstation that is running
    #[arg(long, conflicts_with_all = ["dir", "agents", "gpus"])]
    workstation: bool,
    #[command(flatten)]
    action: WorkstationAction,
    /// The cluster's directory
    #[arg(long, value_name = "DIR", default_value = ".runyard/dev")]
    dir: PathBuf,
    /// The coordinator's port [default: 7443, or a free port if that is in use]
    #[arg(long, value_name = "PORT")]
    port: Option<u16>,
    /// The gateway's port [default: 7480, or a free port if that is in use]
    #[arg(long, value_name = "PORT")]
    gateway_port: Option<u16>,
    /// Number of agents
    #[arg(long, value_name = "N", default_value_t = 2,
          value_parser = clap::value_parser!(u8).range(1..=16))]
    agents: u8,
    /// Number of simulated GPUs per agent
    #[arg(long, value_name = "N", default_value_t = 2)]
    gpus: u32,
    #[command(flatten)]
    real_gpus: GpuArgs,
    /// A directory under which `mount:` inputs are allowed; may be repeated [default: any]
    #[arg(long = "mount", value_name = "DIR")]
    mounts: Vec<PathBuf>,
}

/// Runs `runyard dev`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    if args.workstation {
        let (port, gateway_port, mounts) = (args.port, args.gateway_port, canonical_mounts(&args)?);
        let settings = WorkstationSettings { port, gateway_port, mounts, gpus: args.real_gpus };
        Box::pin(workstation::run(&args.action, settings, env)).await?;
        return Ok(ExitOutcome::OK);
    }
    if let Some(flag) = args.real_gpus.to_flags().first() {
        return Err(CliError::usage(format!("{flag} does not apply to simulated GPUs"))
            .help("add --workstation to use this host's GPUs"));
    }

    let stop = signals::stop_on_signals(/* allows_forced_exit */ false)?;
    let options = cluster_options(&args, env)?;
    create_ignored_dir(&args.dir)?;

    let handle = DevClusterHandle::open(options).await?;
    let outcome = supervise(&handle, &args, env, &stop).await;
    // Stop the processes even after an error.
    env.printer.note("\nstopping runs, agents, replicas and the coordinator");
    let stopped = shutdown::shut_down(&handle, env, RUN_CANCEL_TIMEOUT).await;
    outcome?;
    stopped?;
    env.printer.note("cluster stopped; run `runyard dev` here again to resume from this state");
    Ok(ExitOutcome::OK)
}

/// Makes git ignore a new cluster directory before any key is written to it.
fn create_ignored_dir(dir: &std::path::Path) -> Result<()> {
    // Opening the cluster reports a directory that cannot be created.
    if dir.exists() || fs_err::create_dir_all(dir).is_err() {
        return Ok(());
    }
    fs_err::write(dir.join(".gitignore"), "*\n")
        .context(CliErrorKind::Failed, || "failed to hide the cluster's keys from git".to_owned())
}

/// Starts the cluster, prints its addresses, and restarts crashed processes until `stop` is
/// cancelled.
async fn supervise(
    handle: &DevClusterHandle,
    args: &Args,
    env: &CommandContext,
    stop: &CancellationToken,
) -> Result<()> {
    let starting = handle.try_with(Cluster::start);
    // `adopted` names the processes of an earlier `runyard dev` that were still running.
    let adopted = tokio::select! {
        adopted = starting => adopted?,
        // The start continues on its thread. The caller waits for the cluster's lock and then stops
        // everything.
        () = stop.cancelled() => return Ok(()),
    };

    let client = handle.client(env).await?;
    let nodes =
        wait_for_ready_nodes(&client, usize::from(args.agents), NODES_READY_TIMEOUT).await?;
    local_config::write(handle, env).await?;
    describe_cluster(handle, &client, env, &nodes, &adopted).await?;
    handle.restart_crashed_until(stop, env).await
}

async fn describe_cluster(
    handle: &DevClusterHandle,
    client: &Client,
    env: &CommandContext,
    nodes: &[v1::Node],
    adopted: &[String],
) -> Result<()> {
    let status = retry(|| {
        let mut fleet = client.fleet();
        async move { fleet.status(v1::StatusRequest {}).await }
    })
    .await?;
    let (address, gateway, root) = handle
        .with(|cluster| (cluster.address(), cluster.gateway(), cluster.layout().root.clone()))
        .await?;
    // A coordinator that was adopted from an earlier release has no login links.
    let link = LoginLink::create(client, /* route */ None).await.ok();
    // `page` is the web UI's address.
    let url = link.as_ref().map_or(&status.page, |link| &link.url);

    let mut text = format!("coordinator  {address}\nweb UI       {url}\n");
    if let Some(gateway) = gateway {
        text.push_str(&format!("gateway      http://{gateway}/DEPLOYMENT/\n"));
    }
    for node in nodes {
        text.push_str(&format!("node         {}\n", describe_node(node, "simulated GPU")));
    }
    text.push_str(&format!("directory    {}\n", root.display()));

    if env.printer.is_structured_format() {
        let names: Vec<&str> = nodes.iter().map(|node| node.name.as_str()).collect();
        env.printer.show_if_structured(&serde_json::json!({
            "address": address,
            "page": status.page,
            "login_url": url,
            "gateway": gateway.map(|gateway| gateway.to_string()),
            "nodes": names,
            "directory": root.display().to_string(),
            "adopted": adopted,
        }))?;
    } else {
        env.printer.write_stdout(text.as_bytes())?;
    }

    if !adopted.is_empty() {
        env.printer
            .note(&format!("adopted processes that were still running: {}", adopted.join(", ")));
    }
    if let Some(link) = &link {
        env.printer.note(&format!("{}; `runyard open` makes a new one", link.validity_note()));
    }
    env.printer.note("Press Ctrl-C to stop the cluster. In another terminal, from this directory:");
    env.printer.suggest_command("runyard run");
    Ok(())
}

fn canonical_mounts(args: &Args) -> Result<Vec<PathBuf>> {
    let mounts = args.mounts.iter().map(|mount| {
        fs_err::canonicalize(mount).context(CliErrorKind::NotFound, || {
            format!("--mount: cannot find `{}`", mount.display())
        })
    });
    mounts.collect()
}

fn cluster_options(args: &Args, env: &CommandContext) -> Result<ClusterOptions> {
    let binary = super::full_binary()?;
    let has_saved_ports = args.dir.join("ports.json").exists();
    let mut mounts = canonical_mounts(args)?;
    // The user's stages can read every path anyway.
    if mounts.is_empty() {
        mounts.push("/".into());
    }

    let gateway = local_address(args.gateway_port, 7480, has_saved_ports);
    let mut agents = agent_options(args.agents.into(), args.gpus, Some(gateway), &mounts);
    for agent in &mut agents {
        agent.cpu_milli = agent.cpu_milli.map(|milli| milli.max(CPU_MILLI_MIN));
    }

    Ok(ClusterOptions {
        // A debug build serves the web UI from this directory.
        coordinator_env: std::env::var("RUNYARD_UI_DIR")
            .map(|dir| [("RUNYARD_UI_DIR".to_owned(), dir)].into())
            .unwrap_or_default(),
        coordinator_flags: Vec::new(),
        binary,
        dir: args.dir.clone(),
        listen: local_address(args.port, 7443, has_saved_ports),
        agents,
        environments: env.paths.cache.join("envs"),
        log_filter: std::env::var("RUNYARD_LOG").unwrap_or_else(|_| "info".into()),
        env: Default::default(),
    })
}

/// Configures `count` agents that share this host's CPUs and memory. The first runs the gateway.
pub(crate) fn agent_options(
    count: u64,
    gpus: u32,
    gateway: Option<SocketAddr>,
    mounts: &[PathBuf],
) -> Vec<AgentOptions> {
    let cpus = std::thread::available_parallelism().map_or(1, usize::from) as u64;
    let memory = runyard_daemon::host_memory_bytes() / count;
    (1..=count)
        .map(|number| AgentOptions {
            name: format!("node-{number}"),
            cpu_milli: Some(cpus * 1_000 / count),
            memory_bytes: Some(memory),
            simulated_gpus: Some(gpus),
            gateway: if number == 1 { gateway } else { None },
            mounts: mounts.to_vec(),
            flags: Vec::new(),
        })
        .collect()
}

/// Chooses a loopback address. Prefers the requested port, then the previous start's, then
/// `default_port`, then any free port.
fn local_address(requested: Option<u16>, default_port: u16, has_saved_ports: bool) -> SocketAddr {
    let ip = IpAddr::V4(Ipv4Addr::LOCALHOST);
    let port = match requested {
        Some(port) => port,
        // For port 0, the cluster tries its saved port first.
        None if has_saved_ports => 0,
        None if TcpListener::bind((ip, default_port)).is_ok() => default_port,
        None => 0,
    };
    SocketAddr::new(ip, port)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dev_agents_do_not_overcommit_host_memory() {
        let memory = runyard_daemon::host_memory_bytes();
        for count in [1, 2, 3] {
            let agents = agent_options(count, 0, None, &[]);
            let offered: u64 = agents.iter().filter_map(|agent| agent.memory_bytes).sum();
            assert!(offered <= memory && offered > memory - 16, "{offered} of {memory}");
        }
    }
}
