//! Tests the comparison of an environment's CUDA version with the driver's.

use runyard_harness::{Cluster, write_files};

use super::{BINARY, Host, OVER};

const STAGES: &str = "name: wheels
defaults: { python: { venv: env }, cache: false }
stages:
  prepare: { run: echo prepared }
  train: { run: echo trained, needs: prepare, resources: { gpu: 1 } }
";

#[test]
fn wheels_for_a_newer_cuda_stop_a_gpu_stage_and_warn_in_version_1() {
    let cluster = Cluster::builder(BINARY).agents(0).start();
    let _host = Host::join(&cluster, 1, 1);
    let folder = cluster.folder("repository");
    let runtime = "env/lib/python3.12/site-packages/nvidia_cuda_runtime-99.0.dist-info/METADATA";
    for version in [1, 2] {
        let pipeline = format!("version: {version}\n{STAGES}");
        write_files(&folder, &[("runyard.yaml", &pipeline), ("env/bin/python", ""), (runtime, "")]);
        let name = cluster.cli(&folder, &["run", "-d"]).exits(0).stdout.trim().to_owned();
        let run = cluster.wait_over(&name, OVER);
        let log = cluster.cli(&folder, &["logs", &name, "--no-follow"]).exits(0).stdout;
        let all = format!("{log}\n{run}");
        assert!(all.contains("nvidia-cuda-runtime 99.0 is built for CUDA 99"), "{all}");
        assert_eq!(
            (log.contains("prepared"), log.contains("trained")),
            (true, version == 1),
            "{all}"
        );
    }
}
