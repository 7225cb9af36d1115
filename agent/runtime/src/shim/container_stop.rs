//! How the processes of a container are told to stop.
//!
//! A container ends with its first process, and what else is in it is killed then. Mostly that first one is the shell around
//! the stage's command, and TERM would end it at once. So it hears TERM when the others have ended, and stands still until
//! then: it would go on with its next command.

use nix::sys::signal::Signal;

use crate::processes::{self, ProcessHandle};

/// What was told to stop in a worker's container.
#[derive(Debug)]
pub(super) struct ContainerProcesses {
    uid: String,
    /// When the shim began: nothing of its container is older.
    since: u64,
    first: ProcessHandle,
    /// It is the first of its PID namespace, as where the engine has no init: the kernel drops a TERM that it does not handle.
    is_init: bool,
    others: Vec<ProcessHandle>,
}

impl ContainerProcesses {
    /// Tells all but the first. `None`, and nobody was told: there is no other, or the first handles TERM and knows what is to
    /// become of them. Its client tells it.
    pub(super) fn stop(uid: &str) -> Option<Self> {
        let since = processes::began(std::process::id().cast_signed()).unwrap_or(0);
        let all = processes::contained(uid, since);
        let (first, others) = all.split_first()?;
        if others.is_empty() || processes::handles(*first, Signal::SIGTERM) {
            return None;
        }
        let is_init = processes::is_init(*first);
        let first = processes::open_marked(first.as_raw(), uid)?;
        first.signal(Signal::SIGSTOP).ok()?;
        let mut this = Self { uid: uid.to_owned(), since, first, is_init, others: Vec::new() };
        this.tell_others();
        Some(this)
    }

    /// Whether the others have ended; then the first was told as well.
    pub(super) fn is_over(&mut self) -> bool {
        // They may have started more since they were told.
        if !self.others.iter().all(ProcessHandle::has_ended) || self.tell_others() {
            return false;
        }
        match self.is_init {
            true => drop(self.first.signal(Signal::SIGKILL)),
            false => tell(&self.first),
        }
        true
    }

    /// False when there are none.
    fn tell_others(&mut self) -> bool {
        let others = processes::contained(&self.uid, self.since).into_iter().skip(1);
        self.others =
            others.filter_map(|pid| processes::open_marked(pid.as_raw(), &self.uid)).collect();
        self.others.iter().for_each(tell);
        !self.others.is_empty()
    }
}

fn tell(process: &ProcessHandle) {
    // It may have ended. And what is stopped can't hear TERM.
    let _ = process.signal(Signal::SIGTERM);
    let _ = process.signal(Signal::SIGCONT);
}
