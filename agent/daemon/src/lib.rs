//! The agent: session, reconciler, spool, adoption.
//!
//! [`core`] decides, without I/O or a clock; the rest carries out what it decides. Whatever
//! happens to an agent, its workers run on: each belongs to its shim, and is adopted by the next
//! start.
//!
//! Invariant: a worker stops only because a tombstone names it, or by itself; nothing is ever
//! concluded from its absence in a desired set.

mod board;
mod checks;
pub mod checkup;
mod config;
mod containers;
mod control;
pub mod core;
mod enter;
mod error;
mod evict;
mod idle;
mod images;
mod interfaces;
mod kept;
mod leave;
mod link;
mod log;
mod metrics;
mod owners;
mod position;
mod readable;
mod reconciler;
mod room;
mod routes;
mod run;
mod shared;
mod signals;
mod stage_users;
mod state_dir;
mod survey;
mod syncs;
mod telemetry;
mod transfer;
mod upgrade;
mod worker;

pub use config::{Config, Phase};
pub use error::AgentError;
pub use link::{Desired, desired, host_memory_bytes};
pub use log::OwnLog;
pub use reconciler::note;
pub use run::run;
pub use runyard_runtime::Account;
pub use stage_users::StageUsers;
pub use syncs::{Extent, SyncFile};
pub use upgrade::{NewProgram, Upgraded};

/// Goes into the part of its control group in which an agent works, and so do all that this process starts: for who looks
/// after an agent. Where there is no such part, nothing happens.
pub fn settle() {
    let _ = runyard_runtime::cgroup::Layout::detect();
}

/// Becomes a zygote, a shim, what enters a worker or what calls the GPU driver when the command line says so; returns otherwise.
///
/// The binary's `main` calls it before anything else: before arguments are parsed, a runtime or a
/// log is made, or any thread is started.
pub fn dispatch() {
    runyard_runtime::dispatch();
    runyard_devices::dispatch();
}
