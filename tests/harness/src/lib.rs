//! Starts real clusters of processes for tests, on free ports, in a temporary directory.
//!
//! The supervisor is the one of `runyard dev` (`runyard-devcluster`), so that tests go through what
//! people run. A test names the binary: `Cluster::builder(env!("CARGO_BIN_EXE_runyard"))`.
//!
//! Invariant: nothing here knows the product but by its command line, its files and its services;
//! and whatever becomes of a test, no process of it stays behind.

mod barrier;
mod browser;
mod builder;
mod cli;
mod clock;
mod dev;
mod disk;
mod fleet;
mod ha_cluster;
mod host_lock;
mod hosts;
mod http;
mod isolated;
mod network;
mod power;
mod processes;
mod rng;
mod scored_model;
mod test_cluster;
mod wait;

use runyard_devcluster as cluster;

pub use barrier::StageBarrier;
pub use browser::Browser;
pub use builder::ClusterBuilder;
pub use cli::{CliOutput, write_files};
pub use clock::FakeClocks;
pub use dev::{DevProcess, UserHome};
pub use disk::{MountNamespace, SmallDisk, with_disks};
pub use fleet::{FakeFleet, first_not_ready_times};
pub use ha_cluster::{CliRunner, HaCluster, HaClusterOptions};
pub use host_lock::{ExclusiveHost, exclusive_host};
pub use hosts::with_hosts;
pub use http::{http_get, http_request};
pub use network::{LinkConditions, TestNetwork, with_network};
pub use power::PowerCutDisk;
pub use processes::{
    BackgroundCommand, ProcessSweeper, processes_of, program_copy, wait_none_left,
};
pub use rng::SeededRng;
pub use runyard_testkit::{skip, skip_without};
pub use scored_model::{SERVED, scored_model_pipeline, scored_model_rows};
pub use test_cluster::Cluster;
pub use wait::{scaled_timeout, wait_for};

/// The coordinator's name among the processes.
pub const COORDINATOR: &str = cluster::COORDINATOR;
