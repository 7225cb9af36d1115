//! The runtime for workers: shims, isolation, Python environments and workspaces.
//!
//! A worker is a directory ([`WorkerDir`]) with a [`WorkerSpec`], a [`spool`], a lock and, once
//! finished, an [`ExitStatus`]. Its shim, started by [`Launcher`], owns its processes and outlives
//! the agent. [`environment`] builds the dependencies of a stage's code, and [`workspace`] prepares
//! the directories that it works in.
//!
//! Invariant: nothing here uses an async runtime, and the shim's code path uses only std and nix.

mod account;
pub mod cgroup;
pub mod clock;
pub mod container;
mod detach;
pub mod environment;
mod exec_helper;
pub mod git_refs;
pub mod host_cas;
mod isolation;
mod launcher;
pub mod listeners;
pub mod notify;
mod overlay;
mod process_owner;
mod processes;
mod secrets;
mod shim;
mod spec;
pub mod spool;
mod stall;
mod status;
mod step;
mod sys;
mod terminal;
mod worker;
pub mod workspace;
mod zygote;

pub use account::Account;
pub use detach::detach;
pub use isolation::{Isolation, PIDS_BY_NAMESPACE_MIN, ProbeError};
pub use launcher::{LaunchError, Launcher};
pub use overlay::WorkspaceOverlay;
pub use process_owner::{ProcessOwner, process_owner};
pub use processes::{
    LeftoverProcess, RANK_LAUNCHER_MARK, StageProcess, WORKER_MARKER, cpu_ticks, exec_session_pids,
    kill_marked_processes,
};
pub use shim::{HostReads, with_read_only_paths};
pub use spec::{CgroupLimits, IsolationMode, SpecError, SpoolLimits, UnixUser, WorkerSpec};
pub use stall::STALL_TIMEOUT;
pub use status::{ExitReason, ExitStatus, StatusError};
pub use terminal::PtyMaster;
pub use worker::{
    PingResponse, WorkerDir, WorkerDirPool, WorkerDirState, WorkerError, sync_file_system,
};

#[cfg(test)]
runyard_testkit::kill_descendants_on_exit!();

/// Runs as a zygote or an exec helper if the command line selects one. Otherwise returns.
///
/// Must be the first thing that `main` does: no thread may have been started, and shims inherit all
/// memory used before this call.
pub fn dispatch() {
    zygote::dispatch();
    exec_helper::dispatch();
}
