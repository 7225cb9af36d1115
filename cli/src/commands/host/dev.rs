//! `runyard dev`: runs a coordinator and agents on this host until Ctrl-C.

pub(crate) mod handle;
pub(super) mod local_config;

use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::path::PathBuf;
use std::time::Duration;

use runyard_client::{Client, CommandContext, is_finished, retry};
use runyard_devcluster::{AgentOptions, Cluster, ClusterOptions, SupervisorEvent};
use runyard_errors::{CliError, CliErrorKind, ErrorContext as _, ExitOutcome, Result};
use runyard_output::escape_controls;
use runyard_proto::v1;
use tokio_util::sync::CancellationToken;

use super::signals;
use crate::commands::inspect::open::LoginLink;
use handle::{DevClusterHandle, wait_for_ready_nodes};

/// How often the processes are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long the nodes may take to become ready.
const NODES_READY_TIMEOUT: Duration = Duration::from_secs(20);
/// How long cancelled runs may take to finish at shutdown.
const RUN_CANCEL_TIMEOUT: Duration = Duration::from_secs(15);
/// Minimum CPU that each agent offers, in thousandths of a core, however few the host has. A stage
/// requests one core by default and must fit next to a serving replica.
const CPU_MILLI_MIN: u64 = 2_000;
/// Grace period between SIGTERM and SIGKILL for workers at shutdown.
pub(crate) const GRACE: Duration = Duration::from_secs(5);

/// Flags of `dev`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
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
    /// A directory under which `mount:` inputs are allowed; may be repeated
    #[arg(long = "mount", value_name = "DIR")]
    mounts: Vec<PathBuf>,
}

/// Runs `runyard dev`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let stop = signals::stop_on_signals(/* allows_forced_exit */ false)?;
    let options = cluster_options(&args, env)?;
    create_ignored_dir(&args.dir)?;

    let handle = DevClusterHandle::open(options).await?;
    let outcome = supervise(&handle, &args, env, &stop).await;
    // Stop the processes even after an error.
    let stopped = shut_down(&handle, env).await;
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

    loop {
        tokio::select! {
            () = stop.cancelled() => return Ok(()),
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
        for event in handle.with(Cluster::restart_crashed).await? {
            env.printer.warn(&match event {
                SupervisorEvent::Died { name, exit_status: cause, pause: delay } => {
                    format!("✗ {name} died ({cause}); restarting in {} ms", delay.as_millis())
                }
                SupervisorEvent::Restarted { name } => format!("✓ {name} restarted"),
                SupervisorEvent::Failed { name, error } => {
                    format!("✗ {name} failed to start: {error}")
                }
            });
        }
    }
}

/// Cancels the runs, then stops the processes.
async fn shut_down(handle: &DevClusterHandle, env: &CommandContext) -> Result<()> {
    env.printer.note("\nstopping runs, agents, replicas and the coordinator");
    if let Ok(Ok(client)) = tokio::time::timeout(Duration::from_secs(2), handle.client(env)).await
        && let Err(error) = tokio::time::timeout(RUN_CANCEL_TIMEOUT, cancel_runs(&client, env))
            .await
            .unwrap_or_else(|_| {
                Err(CliError::failed("timed out waiting for runs to stop; killing them"))
            })
    {
        env.printer.warn(&format!("warning: {}", error.message()));
    }
    handle.try_with(|cluster| cluster.stop(GRACE)).await?;
    Ok(())
}

/// Cancels all active runs and waits for them to finish.
async fn cancel_runs(client: &Client, env: &CommandContext) -> Result<()> {
    let (include_finished, no_limit) = (false, 0);
    let listing = client.list_runs(include_finished, no_limit);
    let (_, runs) =
        tokio::time::timeout(Duration::from_secs(3), listing).await.map_err(|_| {
            CliError::new(CliErrorKind::Unreachable, "the coordinator is not responding")
        })??;
    for run in runs.iter().filter(|run| !is_finished(&run.state)) {
        let cancelled = client.write(|client| {
            let mut runs = client.runs();
            let request = v1::CancelRequest {
                project: client.project,
                run: run.name.clone(),
                reason: "`runyard dev` was stopped".into(),
            };
            async move { runs.cancel(request).await }
        });
        cancelled.await?;
        env.printer.note(&format!("{}: cancelled", escape_controls(&run.name)));
    }

    for run in runs {
        client.wait_for_run(&run.name, /* timeout */ None).await?;
    }
    Ok(())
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
        text.push_str(&format!(
            "node         {}: {} CPU{}, {}, {}\n",
            escape_controls(&node.name),
            runyard_output::number(node.cpu_milli as f64 / 1_000.0),
            if node.cpu_milli == 1_000 { "" } else { "s" },
            runyard_output::bytes(node.memory_bytes),
            runyard_output::count(node.devices.len() as u64, "simulated GPU")
        ));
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

fn cluster_options(args: &Args, env: &CommandContext) -> Result<ClusterOptions> {
    let binary = super::full_binary()?;
    let has_saved_ports = args.dir.join("ports.json").exists();
    let mounts = args.mounts.iter().map(|mount| {
        fs_err::canonicalize(mount).context(CliErrorKind::NotFound, || {
            format!("--mount: cannot find `{}`", mount.display())
        })
    });
    let mounts = mounts.collect::<Result<Vec<_>>>()?;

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
            simulated_gpus: gpus,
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
