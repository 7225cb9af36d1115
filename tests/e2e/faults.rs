//! End-to-end tests of machine faults: full disks, a reboot, corrupt files, unbounded output, and
//! an agent that keeps dying under twenty workers. Each run's outcome must be reported accurately.

mod agent_dies;
mod caches;
mod corruption;
mod exclusive;
#[path = "../../agent/runtime/tests/runtime/common/freezer.rs"]
mod freezer;
mod full_disks;
mod kills;
mod large_output;
mod many_lines;
mod reboot;
mod stage_confinement;
mod stage_user;
mod unkillable;
mod unprivileged;
mod weak_isolation;

use std::path::{Path, PathBuf};
use std::time::Duration;

use runyard_harness::{Cluster, wait_for, write_files};
use serde_json::Value;

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const OVER: Duration = Duration::from_secs(120);

/// Creates a directory that contains the given pipeline file.
fn repository(cluster: &Cluster, name: &str, pipeline: &str) -> PathBuf {
    let folder = cluster.folder(name);
    write_files(&folder, &[("runyard.yaml", pipeline)]);
    folder
}

/// Submits the pipeline in `folder` and returns the run's name.
#[track_caller]
fn submit(cluster: &Cluster, folder: &Path) -> String {
    cluster.cli(folder, &["run", "-d"]).exits(0).stdout.trim().to_owned()
}

fn tasks<'a>(run: &'a Value, stage: &str) -> &'a [Value] {
    let mut stages = run["stages"].as_array().into_iter().flatten();
    let found = stages.find(|one| one["name"] == stage);
    found.and_then(|stage| stage["tasks"].as_array()).map_or(&[], Vec::as_slice)
}

/// Waits until `count` tasks of a stage are running.
#[track_caller]
fn wait_running(cluster: &Cluster, run: &str, stage: &str, count: usize) {
    wait_for(&format!("{count} tasks of {run}/{stage} to run"), OVER, || {
        let now = cluster.run(run)?;
        let running = tasks(&now, stage).iter().filter(|task| task["state"] == "running").count();
        if running == count { Ok(()) } else { Err(now.to_string()) }
    });
}

/// Returns the stored log of a task.
#[track_caller]
fn log(cluster: &Cluster, target: &str) -> String {
    cluster.cli(cluster.root(), &["logs", target, "--no-follow"]).exits(0).stdout
}
