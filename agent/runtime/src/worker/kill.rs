//! The last resort against a shim that does not answer.
//!
//! A shim waits until its stage's program has begun. Where that lies on a file server that is gone, this may
//! take for ever, and nobody listens meanwhile.

use std::io;

use fs_err as fs;
use nix::errno::Errno;
use nix::sys::signal::Signal;
use nix::unistd::Pid;

use super::{WorkerDir, WorkerDirState, WorkerError};
use crate::clock::boot_id;
use crate::processes::{self, ProcessHandle};

/// In the worker's folder: why its shim was killed, or is about to be.
const NOTE: &str = "killed";

impl WorkerDir {
    /// Kills the shim of a worker that runs; the kernel, or its keeper, then kills what there is of the stage, and
    /// once that is gone the worker is lost. `why` is kept for whoever finds it so ([`Self::killed`]). False: it
    /// does not run, or no process is known for certain to be its shim; none was signalled.
    pub fn kill(&self, why: &str) -> Result<bool, WorkerError> {
        // What has finished has its result, and its shim has nothing to do but to clear the rest away.
        if self.state()? != WorkerDirState::Running {
            return Ok(false);
        }
        let Some(shim) = self.shim()? else { return Ok(false) };
        // First, since who sees it dead asks at once. A full disk must not keep it alive.
        let note = self.path().join(NOTE);
        if let Err(error) = fs::write(&note, why) {
            tracing::warn!(%error, "why a shim is killed is not kept");
        }
        match shim.signal(Signal::SIGKILL) {
            Ok(()) => Ok(true),
            Err(error) => {
                let _ = fs::remove_file(&note);
                let gone = error.raw_os_error() == Some(Errno::ESRCH as i32);
                if gone {
                    Ok(false)
                } else {
                    Err(io::Error::other(format!("cannot kill its shim: {error}")).into())
                }
            }
        }
    }

    /// Why [`Self::kill`] was called, for one whose shim is dead, or [dying](Self::is_dying). Whoever noted it may have
    /// died before he killed: it says nothing of a shim that lives.
    pub fn killed(&self) -> Option<String> {
        std::fs::read_to_string(self.path().join(NOTE)).ok()
    }

    /// Whether the shim was killed, by whomever, and the worker is not lost yet, since something of it does not die.
    pub fn is_dying(&self) -> Result<bool, WorkerError> {
        Ok(self.shim_by_number()?.is_some_and(processes::is_dying))
    }

    /// The number of the stage's main process, while it and its shim live.
    pub(crate) fn main(&self) -> Result<Option<i32>, WorkerError> {
        Ok(self.shim_by_number()?.and_then(processes::first_child))
    }

    /// A handle on the shim, if it lives.
    fn shim(&self) -> Result<Option<ProcessHandle>, WorkerError> {
        let Some(pid) = self.shim_by_number()? else { return Ok(None) };
        // If the number is the shim's after the handle was taken, it was the shim's then.
        let Ok(handle) = ProcessHandle::open(Pid::from_raw(pid)) else { return Ok(None) };
        Ok(self.shim_by_number()?.map(|_| handle))
    }

    /// The shim's process number, if that is still its own. It may be another's by now (F30), so its beginning is
    /// compared.
    pub(super) fn shim_by_number(&self) -> Result<Option<i32>, WorkerError> {
        let claim = self.claim()?.filter(|claim| claim.boot_id == boot_id());
        Ok(claim.and_then(|claim| {
            let pid = claim.pid.cast_signed();
            let is_it = claim.began_ticks.is_some() && processes::began(pid) == claim.began_ticks;
            is_it.then_some(pid)
        }))
    }
}
