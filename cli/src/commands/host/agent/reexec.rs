//! SIGUSR2: an agent goes on as what lies in its program's place now, in the same process.
//!
//! So it needs nobody who starts it again: a service manager, a Slurm job or a pod sees one process that stays.

use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nix::sys::wait::waitpid;
use nix::unistd::Pid;
use runyard_errors::{CliError, CliErrorKind, ErrorContext as _, Result};
use runyard_transport::task;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

/// Whether this process was asked to begin anew, and as what.
#[derive(Debug)]
pub(super) struct ReexecRequest {
    program: PathBuf,
    is_asked: Arc<AtomicBool>,
}

impl ReexecRequest {
    /// Stops the agent at the signal; [`ReexecRequest::start_if_asked`] does the rest.
    pub(super) fn on_signal(stop: CancellationToken) -> Result<Self> {
        let mut asked = signal(SignalKind::user_defined2())
            .context(CliErrorKind::Failed, || "cannot listen for signals".into())?;
        let again = Self { program: current_binary()?, is_asked: Arc::default() };
        let is_asked = again.is_asked.clone();
        drop(task::spawn("again", async move {
            if asked.recv().await.is_some() {
                tracing::info!(signal = "SIGUSR2", "beginning anew");
                is_asked.store(true, Ordering::Release);
                stop.cancel();
            }
        }));
        Ok(again)
    }

    /// The file that is started.
    pub(super) fn program(&self) -> &Path {
        &self.program
    }

    /// Becomes what lies in the program's place, with the same arguments. Returns if nobody asked for that.
    ///
    /// # Errors
    /// It can't be started. Whoever looks after this process may have more luck.
    pub(super) fn exec_if_requested(&self) -> Result<()> {
        if !self.is_asked.load(Ordering::Acquire) {
            return Ok(());
        }
        Err(exec_binary(&self.program))
    }
}

/// Becomes `program`, with the arguments of this process. Returns if it can't be started.
pub(crate) fn exec_binary(program: &Path) -> CliError {
    let error = Command::new(program).args(std::env::args_os().skip(1)).exec();
    CliError::failed(format!("cannot go on as `{}`", program.display())).because(error)
}

/// Buries, each at its end, those whom the program before this one has started: they are children of this process, and nobody
/// else knows of them. To be called before it has any of its own.
pub(super) fn reap_inherited_children() {
    for task in std::fs::read_dir("/proc/self/task").into_iter().flatten().flatten() {
        // A kernel may not list them; they stay unburied then, as long as the agent lives.
        let children = std::fs::read_to_string(task.path().join("children")).unwrap_or_default();
        for child in children.split_whitespace().filter_map(|pid| pid.parse().ok()) {
            std::thread::spawn(move || waitpid(Pid::from_raw(child), None));
        }
    }
}

/// By the name that it was called by if that leads there: it may be a link, which an upgrade turns elsewhere. Asked at
/// the start, for the kernel knows a file that was replaced by another name.
pub(crate) fn current_binary() -> Result<PathBuf> {
    let called = std::env::args_os().next().map(PathBuf::from).filter(|name| name.is_absolute());
    match called {
        Some(path) => Ok(path),
        None => std::env::current_exe()
            .context(CliErrorKind::Failed, || "cannot find this program's own file".into()),
    }
}
