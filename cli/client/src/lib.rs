//! The client of a Runyard cluster, and the settings that select the cluster.
//!
//! [`Env`] combines the global options, environment variables and configuration files, and opens
//! a [`Client`]. The client retries RPCs across a leader change without applying a write twice.
//!
//! Invariant: this crate depends on neither the coordinator nor the agent.

mod config;
mod connection;
mod discovery;
mod env;
pub mod files;
mod options;
mod paths;
mod rpc;

pub use config::Config;
pub use connection::{Connection, read_ca, read_token, split_addresses};
pub use discovery::{authorities, coordinators};
pub use env::Env;
pub use options::{Global, StaleChoice};
pub use paths::Paths;
#[cfg(any(test, feature = "fake"))]
pub use rpc::fake;
pub use rpc::{
    Authorised, Client, Follow, Happening, LogStream, Sent, Target, Way, Words, gate_exit,
    is_finished, is_retryable, is_run_name, new_key, once, retry, retry_for, retry_if_not_executed,
    source_size, waits,
};
