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
//! | `health`, `diagnostics`, `cache`, `readiness`, `stacks`, `exec`, `logs`, `mlflow`, `capture_upload`, `input_prefetch` | Services that act on the workers and the host |
//! | `worker` | The worker registry and each step of a worker's life cycle |
//! | `checkpoints`, `metrics`, `python` | Save and restore checkpoints, read and merge metrics, resolve Python environments |
//! | `config`, `upgrade`, `stores`, `input_sharing`, `containers`, `mounts`, `gpus`, `gateway_tls` | Settings and resources of the node |
//! | `client`, `inbox`, `outbox`, `tasks`, `state_dir`, `host` and the rest | Shared infrastructure |
//!
//! Invariant: a worker stops only because a tombstone names it, or by itself; nothing is ever
//! concluded from its absence in a desired set.

mod agent_log;
mod built_in_stage;
mod cache;
mod capture_upload;
mod checkpoints;
mod chosen_files;
mod client;
mod config;
mod containers;
pub mod diagnostics;
mod error;
mod exec;
mod fault;
mod gateway_tls;
mod gpus;
mod health;
mod host;
mod inbox;
mod input_prefetch;
mod input_sharing;
mod logs;
mod metrics;
mod mlflow;
mod mounts;
mod object_check;
mod open_watch;
mod outbox;
mod python;
mod readiness;
mod reconciler;
mod run;
mod server_monitor;
mod session;
mod stacks;
mod stage_files;
mod stage_users;
mod state_dir;
mod stored_pipelines;
mod stores;
mod tasks;
mod track_rpc;
mod upgrade;
mod usage_upload;
mod worker;
mod worker_blobs;
mod worker_layout;
mod worker_spec;

pub use agent_log::AgentLogBuffer;
pub use built_in_stage::{BUILT_IN_STAGE_VERB, built_in_stage_main};
pub use config::{AgentConfig, AgentPhase};
pub use error::AgentError;
pub use gateway_tls::{GatewayCertificate, GatewayTlsError, GatewayUrl};
pub use host::{SyncFile, SyncScope, host_memory_bytes};
pub use object_check::{OBJECT_CHECK_VERB, object_check_main};
pub use run::run;
pub use runyard_devices::{GpuPolicy, GpuSelection};
pub use runyard_gateway::ListenerSlot;
pub use runyard_runtime::Account;
pub use session::capture_job::child::{CAPTURE_JOB_VERB, capture_job_main};
pub use stage_users::StageUsers;
pub use upgrade::{UpgradeBinary, UpgradeRecord};

#[cfg(test)]
runyard_testkit::kill_descendants_on_exit!();

/// Moves this process, and thus its future children, into the agent's part of its cgroup. For use
/// by a process that supervises an agent. Does nothing if there is no such part.
pub fn join_agent_cgroup() {
    // Detecting the layout also moves the process.
    let _ = runyard_runtime::cgroup::CgroupLayout::detect();
}

/// Runs as a zygote, shim, exec helper, relay or GPU driver helper if the command line selects one;
/// otherwise returns.
///
/// The binary's `main` must call this first: before it parses arguments, creates a runtime or
/// logger, or starts any thread.
pub fn dispatch() {
    runyard_runtime::dispatch();
    runyard_devices::dispatch();
    worker::dispatch_relay();
}
