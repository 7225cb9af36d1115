//! The workstation's background process, which starts the coordinator and the agent, and restarts
//! them if they crash. They keep running when it exits.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use runyard_client::workstation::SUPERVISOR;
use runyard_client::{Client, CommandContext, request_once};
use runyard_devcluster::{Cluster, ClusterLayout};
use runyard_errors::{CliError, CliErrorKind, ErrorContext as _, Result};
use runyard_output::escape_controls;
use runyard_proto::v1;

use super::installation::{self, WorkstationSettings};
use super::scope::SystemdHost;
use super::shell_env::deactivate_python;
use super::status::connected_node;
use crate::commands::host::dev::handle::{DevClusterHandle, cluster_error};
use crate::commands::host::signals;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long the agent may take to connect, and the supervisor to exit. A GPU driver can load slowly.
const TIMEOUT: Duration = Duration::from_secs(90);

/// Starts the supervisor from the workstation's copy of the binary.
pub(super) fn spawn(layout: &ClusterLayout, env: &CommandContext) -> Result<()> {
    let _ = std::fs::remove_file(ready_file(layout));
    let log = fs_err::File::create(layout.log_file(SUPERVISOR))
        .context(CliErrorKind::Failed, || "failed to create the workstation's log".into())?;

    let binary = installation::binary(layout);
    let scoped = SystemdHost::current().scoped_command(&binary).unwrap_or_else(|cause| {
        env.printer.warn(&format!(
            "warning: the workstation has no systemd scope of its own ({}), so a stage that runs out \
             of memory may stop all of it; restart it from a shell in which `systemd-run --user \
             --scope true` works",
            escape_controls(&cause)
        ));
        None
    });
    let mut command = scoped.unwrap_or_else(|| Command::new(&binary));
    command.args(["dev", "--workstation", "--supervise", "--color", "never"]);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log.into_parts().0);
    command.current_dir("/").env_remove("RUNYARD_TOKEN");
    deactivate_python(&mut command, |name| std::env::var_os(name));
    layout.spawn(SUPERVISOR, command).map(drop).map_err(cluster_error)
}

/// Waits until the workstation accepts runs. The supervisor exits if that takes too long.
pub(super) async fn wait_until_ready(layout: &ClusterLayout) -> Result<()> {
    while !ready_file(layout).exists() {
        if layout.running_process(SUPERVISOR).is_none() {
            let log = std::fs::read_to_string(layout.log_file(SUPERVISOR)).unwrap_or_default();
            // The remedies in the log name the flags of other commands.
            let lines = log.lines().filter(|line| !line.trim_start().starts_with("help:"));
            let cause = lines.collect::<Vec<_>>().join("\n");
            let help = format!(
                "see the logs in `{}`; if a port is in use, `--port 0 --gateway-port 0` picks free ones",
                layout.root.join("logs").display()
            );
            return Err(
                CliError::failed(format!("the workstation failed to start:\n{cause}")).help(help)
            );
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Stops the supervisor alone, and blocks until it has exited.
pub(super) fn stop(layout: &ClusterLayout) {
    let Some(mut process) = layout.running_process(SUPERVISOR) else { return };
    for signal in [Signal::SIGTERM, Signal::SIGKILL] {
        process.signal(signal);
        process.wait(TIMEOUT);
    }
}

/// Runs as the supervisor until a signal arrives.
pub(super) async fn run(layout: &ClusterLayout, env: &CommandContext) -> Result<()> {
    nix::unistd::setsid()
        .context(CliErrorKind::Failed, || "failed to leave the terminal".into())?;
    let stop = signals::stop_on_signals(/* allows_forced_exit */ false)?;
    let options = WorkstationSettings::load(layout)?.cluster_options(layout, env);
    let handle = DevClusterHandle::open(options).await?;
    handle.try_with(Cluster::restart_all).await?;

    let client = handle.client(env).await?;
    let deadline = Instant::now() + TIMEOUT;
    while let Err(error) = finalize(layout, &client).await {
        if stop.is_cancelled() || Instant::now() >= deadline {
            return Err(error);
        }
        handle.try_with(Cluster::check_running).await?;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    drop(client);

    fs_err::write(ready_file(layout), "").context(CliErrorKind::Failed, || {
        "failed to report that the workstation is ready".into()
    })?;
    handle.restart_crashed_until(&stop, env).await
}

/// Raises the state version once the agent has connected. Until then, the earlier release can be
/// installed again.
async fn finalize(layout: &ClusterLayout, client: &Client) -> Result<()> {
    connected_node(client).await?.ok_or_else(|| CliError::failed("the agent has not connected"))?;
    installation::record_this_version(layout)?;
    // Finalizing also turns collection on, so it is not done without need.
    let status = request_once(client.fleet().status(v1::StatusRequest {})).await?;
    if status.known_state_version > status.state_version {
        request_once(client.fleet().finalize(v1::FinalizeRequest::default())).await?;
    }
    Ok(())
}

fn ready_file(layout: &ClusterLayout) -> PathBuf {
    layout.root.join("ready")
}
