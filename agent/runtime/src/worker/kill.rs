//! Kills an unresponsive shim, as a last resort.
//!
//! A shim waits until its stage has called exec. If the executable is on a dead file server, that
//! can take forever, and the shim serves no commands in the meantime.

use std::io;

use fs_err as fs;
use nix::errno::Errno;
use nix::sys::signal::Signal;
use nix::unistd::Pid;

use super::{WorkerDir, WorkerDirState, WorkerError};
use crate::clock::boot_id;
use crate::processes::{self, ProcessHandle};

/// The file in the worker's directory that records why its shim was, or is about to be, killed.
const REASON_FILE: &str = "killed";

impl WorkerDir {
    /// Kills a running worker's shim. The kernel or the shim's parent then kills the stage's
    /// processes, and once they are gone the worker counts as lost. `reason` is recorded for
    /// [`Self::kill_reason`].
    ///
    /// Returns `false` without signalling anything if the worker is not running, or if its shim
    /// cannot be identified with certainty.
    pub fn kill_shim(&self, reason: &str) -> Result<bool, WorkerError> {
        // A finished worker already has its result, and its shim is only cleaning up.
        if self.state()? != WorkerDirState::Running {
            return Ok(false);
        }
        let Some(shim) = self.shim()? else { return Ok(false) };

        // Record the reason first, because an observer reads it as soon as the shim is dead. A full
        // disk must not prevent the kill.
        let reason_file = self.path().join(REASON_FILE);
        if let Err(error) = fs::write(&reason_file, reason) {
            tracing::warn!(%error, "failed to record reason for killing shim");
        }

        match shim.signal(Signal::SIGKILL) {
            Ok(()) => Ok(true),
            Err(error) => {
                let _ = fs::remove_file(&reason_file);
                let has_exited = error.raw_os_error() == Some(Errno::ESRCH as i32);
                if has_exited {
                    Ok(false)
                } else {
                    Err(io::Error::other(format!("failed to kill the shim: {error}")).into())
                }
            }
        }
    }

    /// Returns why [`Self::kill_shim`] was called. Meaningful only if the shim is dead or
    /// [dying](Self::is_dying), because the caller may have crashed after recording the reason but
    /// before the kill.
    pub fn kill_reason(&self) -> Option<String> {
        std::fs::read_to_string(self.path().join(REASON_FILE)).ok()
    }

    /// Returns whether the shim has been killed, by anything, but the worker is not yet lost
    /// because one of its processes has not exited.
    pub fn is_dying(&self) -> Result<bool, WorkerError> {
        Ok(self.verified_shim_pid()?.is_some_and(processes::is_dying))
    }

    /// Returns the PID of the stage's main process, while it and its shim are alive.
    pub(crate) fn main_pid(&self) -> Result<Option<i32>, WorkerError> {
        Ok(self.verified_shim_pid()?.and_then(processes::oldest_child))
    }

    /// Returns a handle on the shim, if it is alive.
    fn shim(&self) -> Result<Option<ProcessHandle>, WorkerError> {
        let Some(pid) = self.verified_shim_pid()? else { return Ok(None) };
        // If the PID still belongs to the shim after the handle was opened, the handle refers to
        // the shim.
        let Ok(handle) = ProcessHandle::open(Pid::from_raw(pid)) else { return Ok(None) };
        Ok(self.verified_shim_pid()?.map(|_| handle))
    }

    /// Returns the shim's PID if it still belongs to the shim. The start time is compared to detect
    /// PID reuse (F30 in docs/reference/faults.md).
    pub(crate) fn verified_shim_pid(&self) -> Result<Option<i32>, WorkerError> {
        let record = self.lock_record()?.filter(|record| record.boot_id == boot_id());
        Ok(record.and_then(|record| {
            let pid = record.pid.cast_signed();
            let is_same_process = record.started_ticks.is_some()
                && processes::start_ticks(pid) == record.started_ticks;
            is_same_process.then_some(pid)
        }))
    }
}
