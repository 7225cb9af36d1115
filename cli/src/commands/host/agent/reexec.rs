//! On SIGUSR2, the agent re-executes the file now at its binary's path.
//!
//! No external restart is needed: a service manager, Slurm job or pod sees one process that keeps
//! running.

use std::ffi::CString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

use nix::sys::wait::waitpid;
use nix::unistd::{Pid, execvp};
use runyard_daemon::{AgentConfig, ListenerSlot};
use runyard_errors::{CliError, CliErrorKind, ErrorContext as _, Result};
use runyard_transport::task;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use super::gateway_socket;
use crate::commands::host;

/// Tracks whether a re-exec was requested, and which binary to execute.
#[derive(Debug)]
pub(super) struct ReexecRequest {
    program: PathBuf,
    requested: CancellationToken,
    gateway_listener: ListenerSlot,
    pending_file: PathBuf,
}

/// Returns the file that exists while the agent in `dir` has been asked to restart, but is still
/// waiting for its gateway's requests.
pub(super) fn pending_file(dir: &Path) -> PathBuf {
    dir.join("restart-pending")
}

impl ReexecRequest {
    /// Requests the agent's restart on SIGUSR2. Call `exec_if_requested` once the agent has stopped.
    pub(super) fn on_signal(config: &AgentConfig) -> Result<Self> {
        let mut sigusr2 = signal(SignalKind::user_defined2())
            .context(CliErrorKind::Failed, || "failed to install signal handlers".into())?;
        let request = Self {
            program: current_binary()?,
            requested: config.restart.clone(),
            gateway_listener: config.gateway_listener.clone(),
            pending_file: pending_file(&config.state_dir),
        };
        let (requested, pending_file) = (request.requested.clone(), request.pending_file.clone());

        drop(task::spawn("again", async move {
            if sigusr2.recv().await.is_some() {
                tracing::info!(signal = "SIGUSR2", "restarting agent");
                // Without the file, an upgrade only has less time.
                let _ = std::fs::File::create(pending_file);
                requested.cancel();
            }
        }));
        Ok(request)
    }

    /// Returns the path of the binary to execute.
    pub(super) fn program(&self) -> &Path {
        &self.program
    }

    /// Re-executes the binary with the same arguments if that was requested and `stop` was not, and
    /// otherwise returns.
    ///
    /// # Errors
    /// Fails if the binary cannot be executed. A service manager may still be able to restart the
    /// agent.
    pub(super) async fn exec_if_requested(&self, stop: &CancellationToken) -> Result<()> {
        let _ = std::fs::remove_file(&self.pending_file);
        if let Some(listener) = self.gateway_listener.take() {
            gateway_socket::pass_on(listener, &self.program).await;
        }
        if !self.requested.is_cancelled() || stop.is_cancelled() {
            return Ok(());
        }
        Err(exec_binary(&self.program))
    }
}

/// Replaces this process with `program`, passing the same arguments. Returns only on failure.
pub(crate) fn exec_binary(program: &Path) -> CliError {
    let words = std::iter::once(program.as_os_str().to_owned()).chain(std::env::args_os().skip(1));
    // Paths and arguments from the kernel contain no NUL.
    let argv: Vec<_> = words.filter_map(|word| CString::new(word.into_vec()).ok()).collect();

    // `Command::exec` would first restore the default action of SIGPIPE, so that another thread's
    // write to a closed socket could kill the process.
    let Err(errno) = execvp(argv.first().map_or(c"", CString::as_c_str), &argv);
    let error = std::io::Error::from(errno);
    CliError::failed(format!("failed to re-execute `{}`", program.display())).because(error)
}

/// Reaps the children inherited across a re-exec as they exit, since nothing else knows about them.
/// Must be called before this process spawns any children.
pub(super) fn reap_inherited_children() {
    for task in std::fs::read_dir("/proc/self/task").into_iter().flatten().flatten() {
        // If the kernel does not list children, they remain zombies until the agent exits.
        let children = std::fs::read_to_string(task.path().join("children")).unwrap_or_default();
        for child in children.split_whitespace().filter_map(|pid| pid.parse().ok()) {
            std::thread::spawn(move || waitpid(Pid::from_raw(child), None));
        }
    }
}

/// Returns the path of this binary. Prefers an absolute `argv[0]`, which may be a symlink that an
/// upgrade repoints.
///
/// Call this at startup, because the kernel reports a different path once the file has been
/// replaced.
pub(crate) fn current_binary() -> Result<PathBuf> {
    let argv0 = std::env::args_os().next().map(PathBuf::from).filter(|name| name.is_absolute());
    match argv0 {
        Some(path) => Ok(path),
        None => host::full_binary(),
    }
}
