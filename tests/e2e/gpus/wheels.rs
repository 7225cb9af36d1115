//! Tests the comparison of an environment's CUDA version with the driver's.

use runyard_harness::{Cluster, write_files};

use super::{BINARY, Host, OVER};

const PIPELINE: &str = "version: 3
name: wheels
defaults: { python: { venv: env }, cache: false }
stages:
  prepare: { run: echo prepared }
  train: { run: echo trained, needs: prepare, resources: { gpu: 1 } }
";

#[test]
fn wheels_for_a_newer_cuda_stop_a_gpu_stage() {
    let cluster = Cluster::builder(BINARY).agents(0).start();
    let _host = Host::join(&cluster, 1, 1);
    let folder = cluster.folder("repository");
    let runtime = "env/lib/python3.12/site-packages/nvidia_cuda_runtime-99.0.dist-info/METADATA";
    write_files(&folder, &[("runyard.yaml", PIPELINE), ("env/bin/python", ""), (runtime, "")]);
    let name = cluster.cli(&folder, &["run", "-d"]).exits(0).stdout.trim().to_owned();
    let run = cluster.wait_over(&name, OVER);
    let log = cluster.cli(&folder, &["logs", &name, "--no-follow"]).exits(0).stdout;
    let all = format!("{log}\n{run}");
    assert!(all.contains("nvidia-cuda-runtime 99.0 is built for CUDA 99"), "{all}");
    assert!(log.contains("prepared") && !log.contains("trained"), "{all}");
}
