//! Starts real multi-process clusters for tests, on free ports and in a temporary directory.
//!
//! The supervisor is the one that `runyard dev` uses (`runyard-devcluster`), so tests exercise what
//! users run. A test names the binary: `Cluster::builder(env!("CARGO_BIN_EXE_runyard"))`.
//!
//! Invariant: this crate interacts with the product only through its CLI, files and services, and
//! no process outlives its test, however the test ends.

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
mod ports;
mod power;
mod processes;
mod rng;
mod s3;
mod scored_model;
mod shared_cluster;
mod test_cluster;

use runyard_devcluster as cluster;

pub use barrier::StageBarrier;
pub use browser::Browser;
pub use builder::ClusterBuilder;
pub use cli::{CONTAINER_ENGINE, CliOutput, write_files};
pub use clock::FakeClocks;
pub use dev::{DevProcess, UserHome};
pub use disk::{MountNamespace, SmallDisk, with_disks};
pub use fleet::{FakeFleet, first_not_ready_times};
pub use ha_cluster::{CliRunner, HaCluster, HaClusterOptions};
pub use host_lock::{ExclusiveHost, exclusive_host};
pub use hosts::with_hosts;
pub use http::{http_get, http_post, http_request};
pub use network::{LinkConditions, TestNetwork, with_network};
pub use ports::{free_address, reserve_address};
pub use power::PowerCutDisk;
pub use processes::{
    BackgroundCommand, ProcessSweeper, processes_of, program_copy, wait_none_left,
};
pub use rng::SeededRng;
pub use runyard_testkit::{
    AllowedSkip, scaled_timeout, skip, skip_allowed, skip_without, wait_for, write_script,
};
pub use s3::{FaultProxy, ProxiedRequest, ProxyFaults, S3Object, S3Server};
pub use scored_model::{SERVED, scored_model_pipeline, scored_model_rows};
pub use test_cluster::Cluster;

/// The process name of the coordinator.
pub const COORDINATOR: &str = cluster::COORDINATOR;
