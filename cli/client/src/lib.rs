//! The client of a Runyard cluster, and the settings that select the cluster.
//!
//! [`CommandContext`] combines the global options, environment variables and configuration files, and opens
//! a [`Client`]. The client retries RPCs across a leader change without applying a write twice.
//!
//! Invariant: this crate depends on neither the coordinator nor the agent.

mod config;
mod connection;
mod discovery;
mod env;
pub mod files;
mod old_cluster;
mod options;
mod paths;
mod rpc;
pub mod workstation;

pub use config::CliConfig;
pub use connection::{ConnectionConfig, parse_user_token, read_ca, split_addresses};
pub use discovery::{updated_addresses, updated_authorities};
pub use env::CommandContext;
pub use options::{GlobalArgs, StaleChoice};
pub use paths::CliPaths;
pub use rpc::{
    AuthChannel, Client, ExecControlSender, ExecStream, LogStream, RunTarget, RunUpdate,
    RunUpdateStream, StorageQuota, UploadedTree, data_transfer_error, gate_exit_outcome,
    is_finished, is_retryable, is_run_name, is_run_waiting, new_idempotency_key, request_once,
    retry, retry_for, retry_if_not_executed, source_size,
};
