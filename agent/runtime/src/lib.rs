//! Running workers: shim, isolation, environments, workspaces.
//!
//! A worker is a folder ([`WorkerDir`]) with a [`WorkerSpec`], a [`spool`], a lock and, at the end,
//! an [`ExitStatus`]. Its shim owns its processes, and outlives the agent; [`Launcher`] starts it.
//! [`environment`] builds what a stage's code needs, [`workspace`] the folders it works in.
//!
//! Invariant: nothing here uses an async runtime, and nothing on the shim's way does more than
//! std and nix can.

mod account;
pub mod cgroup;
pub mod clock;
pub mod container;
pub mod environment;
mod exec_helper;
mod isolation;
mod launcher;
pub mod notify;
mod processes;
mod secrets;
mod shim;
mod spec;
pub mod spool;
mod status;
mod step;
mod sys;
mod terminal;
mod worker;
pub mod workspace;
mod zygote;

pub use account::Account;
pub use isolation::{Isolation, PIDS_BY_NAMESPACE_MIN, ProbeError};
pub use launcher::{LaunchError, Launcher};
pub use processes::{LeftoverProcess, MARK, kill_marked};
pub use spec::{CgroupLimits, IsolationMode, SpecError, SpoolLimits, UnixUser, WorkerSpec};
pub use status::{ExitReason, ExitStatus, StatusError};
pub use terminal::PtyMaster;
pub use worker::{
    PingResponse, WorkerDir, WorkerDirPool, WorkerDirState, WorkerError, sync_file_system,
};

/// Becomes a zygote, or enters a worker, when the command line says so; returns otherwise.
///
/// Must be the first thing that `main` does: no thread may have been started, and a shim's memory
/// is that of whatever ran before.
pub fn dispatch() {
    zygote::dispatch();
    exec_helper::dispatch();
}
