//! Runs a user's command inside a worker's namespaces or container.

use std::process::Stdio;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use runyard_proto::v1::{Exec, TerminalSize, worker_output};
use runyard_runtime::container::{self, ContainerExec, ExecProcesses};
use runyard_runtime::{PtyMaster, WorkerDir};
use runyard_support::error_chain;
use tokio::process::{Child, Command};

use super::terminal::AsyncTerminal;
use super::{ExecContext, ExecStreams, OutputSource};
use crate::worker::{
    WorkerHandle, engine_client_environment, exec_env_dir, stable_work_dir, worker_container_engine,
};

/// The signals that users may send. Any other would kill the process that forwards signals rather
/// than the command.
const SIGNALS: [Signal; 5] =
    [Signal::SIGINT, Signal::SIGQUIT, Signal::SIGTERM, Signal::SIGUSR1, Signal::SIGUSR2];

/// A running exec command.
#[derive(Debug)]
pub(super) struct ExecProcess {
    child: Child,
    /// The command's processes, if it runs in a container. `child` is then only the engine's
    /// client, which forwards no signals.
    container_processes: Option<ExecProcesses>,
    terminal: Option<PtyMaster>,
}

/// A handle for signalling a running command and resizing its terminal.
#[derive(Debug)]
pub(super) struct ExecControl {
    pid: Option<Pid>,
    container_processes: Option<ExecProcesses>,
    terminal: Option<PtyMaster>,
}

/// Builds the command that runs `exec` alongside a worker's processes. For a container, also
/// returns a handle to the processes that it starts there.
pub(super) fn build_command(
    ctx: &ExecContext,
    job: &WorkerHandle,
    shim_dir: &WorkerDir,
    exec: &Exec,
) -> Result<(Command, Option<ExecProcesses>), String> {
    if exec.argv.first().is_none_or(String::is_empty) {
        return Err("no command was given".to_owned());
    }

    let has_terminal = exec.terminal.is_some();
    if job.spec().image.is_empty() {
        let command = ctx.host.launcher.exec_command(shim_dir, &exec.argv, &exec.env, has_terminal);
        return Ok((command.into(), None));
    }

    // The shim of a container worker only runs the engine's client, a host process, so enter
    // through the engine.
    let engine =
        worker_container_engine(&ctx.paths, &ctx.containers, job).map_err(|fault| fault.reason)?;
    let shim_spec = shim_dir.spec().map_err(|error| error_chain(&error))?;
    let work_dir = stable_work_dir(&shim_spec.container_env)
        .unwrap_or_else(|| job.workspace(&ctx.paths).work_dir());
    let container_exec = ContainerExec {
        worker_uid: &job.unique_name,
        agent: &ctx.registry.agent_id,
        fifo_dir: &exec_env_dir(&ctx.paths, job),
        user: if nix::unistd::geteuid().is_root() {
            container::container_user(&shim_spec.argv)
        } else {
            None
        },
        cwd: &work_dir,
        argv: &exec.argv,
        env: &exec.env,
        has_terminal,
    };
    let (command, container_processes) =
        engine.exec_command(&container_exec, engine_client_environment()).map_err(|error| {
            format!("failed to pass environment variables to the command: {}", error_chain(&error))
        })?;
    Ok((command.into(), Some(container_processes)))
}

/// Spawns the command, with a terminal of the given size or else with pipes.
pub(super) fn start(
    mut command: Command,
    container_processes: Option<ExecProcesses>,
    size: Option<&TerminalSize>,
) -> Result<ExecStreams, String> {
    let start_error = |error: std::io::Error| format!("failed to start the command: {error}");
    let Some(size) = size else {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().map_err(start_error)?;
        let (Some(input), Some(stdout), Some(stderr)) =
            (child.stdin.take(), child.stdout.take(), child.stderr.take())
        else {
            return Err("failed to open the command's standard streams".to_owned());
        };

        let outputs: Vec<OutputSource> = vec![
            (worker_output::Part::Stdout, Box::new(stdout)),
            (worker_output::Part::Stderr, Box::new(stderr)),
        ];
        let process = ExecProcess { child, container_processes, terminal: None };
        return Ok(ExecStreams { input: Box::new(input), outputs, process: Some(process) });
    };

    let (rows, columns) = dimensions(size);
    let (master, slave) = PtyMaster::open(rows, columns).map_err(start_error)?;
    let clone_slave = || slave.try_clone().map_err(start_error);
    command.stdin(clone_slave()?).stdout(clone_slave()?).stderr(clone_slave()?);
    let child = command.spawn().map_err(start_error)?;

    let reader = master.try_clone().and_then(AsyncTerminal::new).map_err(start_error)?;
    let writer = master.try_clone().and_then(AsyncTerminal::new).map_err(start_error)?;
    let outputs: Vec<OutputSource> = vec![(worker_output::Part::Stdout, Box::new(reader))];
    let process = ExecProcess { child, container_processes, terminal: Some(master) };
    Ok(ExecStreams { input: Box::new(writer), outputs, process: Some(process) })
}

fn dimensions(size: &TerminalSize) -> (u16, u16) {
    let clamp = |count: u32| u16::try_from(count).unwrap_or(u16::MAX);
    (clamp(size.rows), clamp(size.columns))
}

impl ExecProcess {
    /// Waits for the command to exit and returns its exit code.
    ///
    /// # Cancel safety
    /// Cancel-safe. Repeated calls return the same code.
    pub(super) async fn wait(&mut self) -> u32 {
        let result = self.child.wait().await;
        // The child is killed by a signal only when the host is out of memory, so report SIGKILL.
        let code = result.ok().and_then(|status| status.code()).unwrap_or(128 + 9);
        code.cast_unsigned()
    }

    pub(super) fn control(&self) -> ExecControl {
        let pid = self.child.id().map(|pid| Pid::from_raw(pid.cast_signed()));
        let terminal = self.terminal.as_ref().and_then(|terminal| terminal.try_clone().ok());
        ExecControl { pid, container_processes: self.container_processes.clone(), terminal }
    }
}

impl Drop for ExecProcess {
    fn drop(&mut self) {
        // A child that has been reaped has no PID.
        if let Some(pid) = self.child.id() {
            let _ = kill(Pid::from_raw(pid.cast_signed()), Signal::SIGHUP);
            if let Some(container_processes) = self.container_processes.take() {
                spawn_scan(move || container_processes.hang_up());
            }
        }
    }
}

/// Runs a process scan on its own thread so that it does not block other tasks.
fn spawn_scan(scan: impl FnOnce() + Send + 'static) {
    let spawned = std::thread::Builder::new().name("visitors".to_owned()).spawn(scan);
    if let Err(error) = spawned {
        tracing::warn!(%error, "failed to signal exec processes in container");
    }
}

impl ExecControl {
    /// Sends a signal to the command if users are allowed to send it. The command must not have
    /// been reaped.
    pub(super) fn signal(&self, number: u32) {
        let allowed = SIGNALS.into_iter().find(|signal| *signal as i32 == number.cast_signed());
        match (&self.container_processes, self.pid, allowed) {
            (Some(container_processes), _, Some(signal)) => {
                let container_processes = container_processes.clone();
                spawn_scan(move || container_processes.signal(signal));
            }
            (None, Some(pid), Some(signal)) => drop(kill(pid, signal)),
            (_, _, None) | (None, None, _) => {}
        }
    }

    /// Resizes the command's terminal. The command must not have been reaped.
    pub(super) fn resize(&self, size: &TerminalSize) {
        let (rows, columns) = dimensions(size);
        if let Some(terminal) = &self.terminal {
            // On failure the terminal keeps its old size.
            let _ = terminal.resize(rows, columns);
            // This is not the controlling terminal of the engine's client, so the kernel does not
            // send it SIGWINCH. An extra signal is harmless.
            if let (Some(pid), Some(_)) = (self.pid, &self.container_processes) {
                let _ = kill(pid, Signal::SIGWINCH);
            }
        }
    }
}
