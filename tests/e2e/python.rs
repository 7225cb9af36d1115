//! Tests the wheel's Python package, through a script that uses it against a real cluster.

use std::path::Path;
use std::process::Command;

use runyard_harness::{CliOutput, Cluster};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");

/// Runs one test class of `python/package_test.py`.
#[track_caller]
fn run_script(class: &str) {
    let cluster = Cluster::builder(BINARY).agents(1).start();
    let folder = cluster.folder("project");
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");

    let mut python = Command::new(runyard_testkit::python3());
    for (name, value) in cluster.command(&folder, &[]).get_envs() {
        match value {
            Some(value) => python.env(name, value),
            None => python.env_remove(name),
        };
    }
    python.arg("-B").arg(root.join("tests/e2e/python/package_test.py")).arg(class);
    python.env("PYTHONPATH", root.join("deploy/wheel")).env("RUNYARD_BINARY", BINARY);

    let output = python.current_dir(&folder).output().expect("python3 runs");
    CliOutput::new(format!("package_test.py {class}"), output).exits(0);
}

#[test]
fn python_package_runs_pipelines_and_raises_for_what_did_not_succeed() {
    run_script("Package");
}

#[test]
#[ignore = "long: reads a million points"]
fn python_package_returns_whole_curves_or_warns() {
    run_script("LongCurves");
}
