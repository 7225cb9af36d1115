//! Stops the processes of a container gracefully.
//!
//! When a container's first process exits, all its other processes are killed. That process is
//! usually the shell around the stage's command, which SIGTERM would end immediately. It therefore
//! gets SIGTERM only after the others have exited. Until then it is suspended, so that it does not
//! start its next command.

use nix::sys::signal::Signal;

use crate::processes::{self, ProcessHandle};

/// The processes that are being stopped in a worker's container.
#[derive(Debug)]
pub(super) struct ContainerProcesses {
    /// The worker's unique name, which marks its processes. Not a Unix user ID.
    worker_uid: String,
    /// The shim's start time. No process of its container is older.
    shim_started_ticks: u64,
    first: ProcessHandle,
    /// Whether `first` is PID 1 of its namespace, as when the engine has no init. The kernel then
    /// drops an unhandled SIGTERM.
    is_init: bool,
    others: Vec<ProcessHandle>,
}

impl ContainerProcesses {
    /// Suspends the first process and sends SIGTERM to all others. Signalling only the processes
    /// that handle SIGTERM would let the shell start its next command on a partial result.
    ///
    /// Returns `None` without signalling anything if there are no other processes, or if the first
    /// one handles SIGTERM and so manages them itself. The engine's client then delivers the
    /// signal.
    pub(super) fn stop(worker_uid: &str) -> Option<Self> {
        let shim_started_ticks =
            processes::start_ticks(std::process::id().cast_signed()).unwrap_or(0);
        let pids = processes::container_processes(worker_uid, shim_started_ticks);
        let (first, others) = pids.split_first()?;
        if others.is_empty() || processes::handles_signal(*first, Signal::SIGTERM) {
            return None;
        }

        let is_init = processes::is_init(*first);
        let first = processes::open_marked_process(first.as_raw(), worker_uid)?;
        first.signal(Signal::SIGSTOP).ok()?;
        let mut stopping = Self {
            worker_uid: worker_uid.to_owned(),
            shim_started_ticks,
            first,
            is_init,
            others: Vec::new(),
        };
        stopping.terminate_other_processes();
        Some(stopping)
    }

    /// Returns whether the other processes have exited. If so, also terminates the first process.
    pub(super) fn try_finish(&mut self) -> bool {
        // They may have started new processes since they were signalled.
        if !self.others.iter().all(ProcessHandle::has_ended) || self.terminate_other_processes() {
            return false;
        }

        if self.is_init {
            let _ = self.first.signal(Signal::SIGKILL);
        } else {
            terminate(&self.first);
        }
        true
    }

    /// Sends SIGTERM to all processes but the first. Returns `false` if there are none.
    fn terminate_other_processes(&mut self) -> bool {
        let others = processes::container_processes(&self.worker_uid, self.shim_started_ticks)
            .into_iter()
            .skip(1);
        self.others = others
            .filter_map(|pid| processes::open_marked_process(pid.as_raw(), &self.worker_uid))
            .collect();
        self.others.iter().for_each(terminate);
        !self.others.is_empty()
    }
}

fn terminate(process: &ProcessHandle) {
    // Ignore errors, because the process may have exited. A stopped process needs SIGCONT to act on
    // SIGTERM.
    let _ = process.signal(Signal::SIGTERM);
    let _ = process.signal(Signal::SIGCONT);
}
