//! Lets a helper process outlive the agent, as a shim does.

use std::ffi::CStr;
use std::io;

use crate::sys;

/// The variable in which [`crate::Launcher::run_detaching`] passes the shims' `cgroup.procs`.
pub(crate) const CGROUP_VARIABLE: &str = "RUNYARD_SHIM_CGROUP";

/// Continues in a child process named `name`, which is in the shims' cgroup and in a session of its
/// own, and which ignores the signals that shims ignore. The calling process exits, so the agent
/// has no child to wait for, not even after it has executed a new binary. Stages of the same user can
/// read neither the child's memory nor, through `/proc`, the files that it sees.
///
/// No thread may have been started.
pub fn detach(name: &CStr) -> io::Result<()> {
    if let Some(procs) = std::env::var_os(CGROUP_VARIABLE) {
        // If this fails, the shims are in the agent's cgroup too.
        let _ = std::fs::write(procs, "0");
    }
    nix::sys::prctl::set_dumpable(false)?;
    sys::ignore_signals();
    nix::unistd::daemon(/* nochdir */ false, /* noclose */ false)?;
    Ok(nix::sys::prctl::set_name(name)?)
}
