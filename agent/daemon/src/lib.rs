//! The agent daemon: runs workers on one node as the coordinator directs.
//!
//! [`runyard_agent_core`] decides what to do, without I/O or a clock; this crate executes its
//! decisions. Workers survive any failure of the agent: each belongs to its shim, and the next
//! agent process adopts it.
//!
//! The modules form layers, and a test rejects import cycles. From top to bottom:
//!
//! | Modules | Role |
//! |---|---|
//! | `run` | Startup and shutdown; gives each subsystem its context |
//! | `session`, `reconciler` | Receive desired sets and requests; execute the state machine's effects |
//! | `health`, `diagnostics`, `cache`, `exec`, `logs` | Services that act on the workers and the host |
//! | `worker` | The worker registry and each step of a worker's life cycle |
//! | `config`, `upgrade`, `stores`, `containers`, `mounts`, `gpus` | Settings and resources of the node |
//! | `client`, `inbox`, `outbox`, `tasks`, `state_dir`, `host` and the rest | Shared infrastructure |
//!
//! Invariant: a worker stops only because a tombstone names it, or by itself; nothing is ever
//! concluded from its absence in a desired set.

mod agent_log;
mod cache;
mod client;
mod config;
mod containers;
pub mod diagnostics;
mod error;
mod exec;
mod fault;
mod gpus;
mod health;
mod host;
mod inbox;
mod logs;
mod mounts;
mod outbox;
mod reconciler;
mod run;
mod session;
mod stage_users;
mod state_dir;
mod stores;
mod tasks;
mod upgrade;
mod worker;

pub use agent_log::AgentLogBuffer;
pub use config::{AgentConfig, AgentPhase};
pub use error::AgentError;
pub use host::{SyncFile, SyncScope, host_memory_bytes};
pub use run::run;
pub use runyard_runtime::Account;
pub use stage_users::StageUsers;
pub use upgrade::{UpgradeBinary, UpgradeRecord};

/// Goes into the part of its control group in which an agent works, and so do all that this process starts: for who looks
/// after an agent. Where there is no such part, nothing happens.
pub fn join_agent_cgroup() {
    let _ = runyard_runtime::cgroup::CgroupLayout::detect();
}

/// Becomes a zygote, a shim, what enters a worker or what calls the GPU driver when the command line says so; returns otherwise.
///
/// The binary's `main` calls it before anything else: before arguments are parsed, a runtime or a
/// log is made, or any thread is started.
pub fn dispatch() {
    runyard_runtime::dispatch();
    runyard_devices::dispatch();
}
