//! Runs that pushes, pull requests and schedules start, and what is reported to the forge.

mod blocked_triggers;
mod changed_test;
mod data_triggers;
mod experiments;
mod forge_faults;
mod git_repo;
mod gitea;
mod gitea_project;
pub(crate) mod gitea_server;
mod gitea_verdicts;
mod gitea_wider_network;
mod gitlab;
mod imports;
mod manual_runs;
mod merge_forecast;
pub(crate) mod mock_forge;
mod pull_requests;
mod pull_verdicts;
mod pushes;
mod releases;
mod schedules;
mod tutorial;

use runyard_harness::Cluster;

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");

/// Starts a cluster with one agent, for a test that cannot use [`shared_cluster`].
pub(crate) fn start_cluster() -> Cluster {
    Cluster::builder(BINARY).agents(1).start()
}

fn shared_cluster() -> Cluster {
    Cluster::shared(BINARY)
}
