//! `runyard dev --workstation`: starts, shows and stops a background cluster with this host's real
//! resources.

mod installation;
mod scope;
mod shell_env;
mod status;
mod supervisor;

use std::io::IsTerminal as _;
use std::time::Duration;

use runyard_client::workstation::{CONTEXT, START_HELP, SUPERVISOR, is_stopped, layout};
use runyard_client::{Client, CommandContext};
use runyard_devcluster::ClusterLayout;
use runyard_errors::{CliError, CliErrorKind, Result};
use runyard_output::escape_controls;
use runyard_support::{VERSION, is_older};
use runyard_transport::ContextStore;
use tokio::task::block_in_place;

use super::handle::{DevClusterHandle, admin_client};
use super::{local_config, shutdown};
use crate::commands::host::gpu_flags::GPU_FLAGS;
pub(super) use installation::WorkstationSettings;
use installation::installed_version;

/// How long cancelled stages may take to save a checkpoint and exit at a stop.
const RUN_CANCEL_TIMEOUT: Duration = Duration::from_secs(120);

/// The flags of `dev` that choose what to do with the workstation.
#[derive(Debug, clap::Args)]
#[group(multiple = false, requires = "workstation", conflicts_with_all = ["dir", "agents", "gpus"])]
pub(super) struct WorkstationAction {
    /// Show the workstation's addresses, resources and active runs
    #[arg(long, conflicts_with_all = ["port", "gateway_port", "mounts", GPU_FLAGS])]
    status: bool,
    /// Restart the workstation with this shell's variables; running stages continue
    #[arg(long)]
    restart: bool,
    /// Stop the workstation; if runs are active, this needs --yes and cancels them
    #[arg(long, conflicts_with_all = ["port", "gateway_port", "mounts", GPU_FLAGS])]
    stop: bool,
    /// Be the workstation's background process
    #[arg(long, hide = true)]
    supervise: bool,
}

/// Runs `runyard dev --workstation`.
pub(super) async fn run(
    action: &WorkstationAction,
    requested: WorkstationSettings,
    env: &CommandContext,
) -> Result<()> {
    let layout = &layout(&env.paths);
    if action.supervise {
        return supervisor::run(layout, env).await;
    }
    if action.stop {
        return stop(layout, env).await;
    }

    if !action.status {
        start(layout, requested, action.restart, env).await?;
    } else if is_stopped(&env.paths) {
        let error = CliError::new(CliErrorKind::Unreachable, "the workstation is not running");
        return Err(error.help(START_HELP));
    }
    note_available_upgrade(layout, env);
    status::show(layout, env).await
}

/// On a terminal, offers to start the workstation if no cluster is configured, or if the workstation
/// is selected and stopped. If it is not started, connecting fails later and names the command.
pub(crate) async fn offer_workstation(env: &CommandContext) -> Result<()> {
    let layout = &layout(&env.paths);
    let is_selected = env.connection().is_ok_and(|connection| connection.is_workstation());
    let question = match is_selected {
        true if is_stopped(&env.paths) => "The workstation is not running. Start it?",
        true => {
            note_available_upgrade(layout, env);
            return Ok(());
        }
        false if env.has_no_cluster() => {
            "No cluster is configured. Start one in the background, with this host's GPUs?"
        }
        false => return Ok(()),
    };

    if std::io::stdin().is_terminal() && env.printer.stderr_tty && env.confirm(question).is_ok() {
        start(layout, WorkstationSettings::default(), /* is_restart */ false, env).await?;
        status::note_gpus(layout, env).await?;
    }
    Ok(())
}

fn note_available_upgrade(layout: &ClusterLayout, env: &CommandContext) {
    if let Some(installed) = installed_version(layout).filter(|it| is_older(it, VERSION)) {
        env.printer.note(&format!(
            "the workstation runs runyard {installed}; `runyard dev --workstation` upgrades it to {VERSION}"
        ));
    }
}

/// Makes the workstation run with this binary and the `requested` settings, and saves its context.
async fn start(
    layout: &ClusterLayout,
    requested: WorkstationSettings,
    is_restart: bool,
    env: &CommandContext,
) -> Result<()> {
    let _lock = block_in_place(|| installation::lock(layout))?;
    let saved = WorkstationSettings::load(layout)?;
    let settings = requested.or(saved.clone());

    let newer = installed_version(layout).filter(|installed| is_older(VERSION, installed));
    if let Some(installed) = &newer {
        env.printer.warn(&format!(
            "warning: the workstation stays at runyard {installed}, because {VERSION} may not read its state"
        ));
    }
    let is_other_binary = newer.is_none() && !installation::has_this_binary(layout);
    let is_supervised = layout.running_process(SUPERVISOR).is_some();

    if is_restart || is_other_binary || settings != saved || !is_supervised {
        env.printer.note(match is_stopped(&env.paths) {
            true => "starting the workstation",
            false => "restarting the workstation; running stages continue",
        });
        block_in_place(|| {
            // Stopping comes first, so that the next start completes an interrupted change.
            supervisor::stop(layout);
            if is_other_binary {
                installation::install_this_binary(layout)?;
            }
            settings.save(layout)?;
            supervisor::spawn(layout, env)
        })?;
    }
    supervisor::wait_until_ready(layout).await?;
    env.printer.note("the workstation runs until a reboot or `runyard dev --workstation --stop`");
    select_context(layout, env)
}

/// Saves the workstation's context, and makes it the default unless there is one.
fn select_context(layout: &ClusterLayout, env: &CommandContext) -> Result<()> {
    let name = local_config::save_context(CONTEXT, &layout.credentials_file(), env)?;
    let contexts = ContextStore::at(&env.paths.config);
    if contexts.current()?.is_none() {
        contexts.set_current(&name)?;
    }

    if let Some(other) = env.connection().ok().filter(|other| !other.is_workstation()) {
        env.printer.warn(&format!(
            "commands here still use the cluster of {}; add `--context {CONTEXT}` for the workstation",
            escape_controls(&other.origin)
        ));
    }
    Ok(())
}

async fn stop(layout: &ClusterLayout, env: &CommandContext) -> Result<()> {
    if layout.token_file().exists() {
        let _lock = block_in_place(|| installation::lock(layout))?;
        if !env.flags_and_config().0.yes {
            let client = admin_client(&layout.credentials_file(), env).await.ok();
            check_idle(layout, client.as_ref()).await?;
        }

        block_in_place(|| supervisor::stop(layout));
        let options = WorkstationSettings::default().cluster_options(layout, env);
        let handle = DevClusterHandle::open(options).await?;
        shutdown::shut_down(&handle, env, RUN_CANCEL_TIMEOUT).await?;
    }
    env.printer.note("the workstation is stopped; `runyard dev --workstation` starts it");
    env.printer.show_if_structured(&serde_json::json!({ "state": "stopped" }))
}

/// Fails if a stop would end any work. `client` is `None` if the coordinator is down.
async fn check_idle(layout: &ClusterLayout, client: Option<&Client>) -> Result<()> {
    let active = match client {
        Some(client) => status::active_run_names(client).await?.join(", "),
        None => {
            let workers = layout.workers_dir(installation::NODE);
            match block_in_place(|| runyard_devcluster::workers::running_shim_pids(&workers)).len()
            {
                0 => String::new(),
                workers => runyard_output::count(workers as u64, "worker"),
            }
        }
    };
    if active.is_empty() {
        return Ok(());
    }
    let message = format!("stopping the workstation would cancel {}", escape_controls(&active));
    Err(CliError::new(CliErrorKind::Conflict, message)
        .help("add --yes to stop it anyway, or use --restart, which keeps stages running"))
}
