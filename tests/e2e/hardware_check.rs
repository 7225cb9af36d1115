//! Runs examples/hardware-check, with simulated GPUs and with stand-ins for NVIDIA's software.

use std::collections::BTreeMap;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use runyard_fake_driver::{DriverScenario, FakeGpu, GpuProcess, SCENE_VARIABLE, library};
use runyard_harness::{
    CliOutput, ProcessSweeper, exclusive_host, scaled_timeout, skip, write_script,
};
use tempfile::TempDir;

use crate::containers::podman::{IMAGE, Podman};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const LIBCUDA: &str = include_str!("hardware_check/libcuda.c");

/// A machine on which the check runs.
struct Machine {
    _sweeper: ProcessSweeper,
    dir: TempDir,
    /// Holds the library that stages load. They have a private `/var/tmp`, where the build directory may be.
    libraries: TempDir,
    podman: Podman,
}

impl Machine {
    fn new() -> Option<Self> {
        let podman = Podman::here()?;
        let dir = tempfile::tempdir_in(crate::target_tmpdir()).expect("a directory");
        fs_err::create_dir(dir.path().join("tmp")).expect("created");

        let cache = std::env::home_dir().expect("a home directory").join(".cache");
        fs_err::create_dir_all(&cache).expect("created");
        let libraries = tempfile::tempdir_in(cache).expect("a directory");

        Some(Self { _sweeper: ProcessSweeper::of(dir.path()), dir, libraries, podman })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn check(&self, flags: &[&str]) -> Command {
        let script =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/hardware-check/check.py");
        let timeout = scaled_timeout(Duration::from_secs(180)).as_secs().to_string();
        let mut command = self.podman.told(Command::new(runyard_testkit::python3()));
        command.arg("-B").arg(script).args(["--runyard", BINARY, "--timeout", &timeout]);
        command.args(flags).env("TMPDIR", self.path("tmp"));
        command.env("RUNYARD_CONTAINER_ENGINE", "podman");
        command
    }

    /// Returns a check whose agent finds `gpus`, and whose `nvidia-smi` prints `values` for each.
    fn check_with_driver(&self, gpus: &[FakeGpu], values: &str, flags: &[&str]) -> Command {
        let scenario = DriverScenario::of(gpus.iter().cloned());
        scenario.write(&self.path("scene.json"));
        let lines: Vec<_> =
            scenario.gpus.iter().map(|gpu| format!("echo '{}, {values}'", gpu.uuid)).collect();
        let smi = self.path("nvidia-smi");
        write_script(&smi, &format!("#!/bin/sh\n{}\n", lines.join("\n")));

        // The agent loads the fake driver, and the stages a smaller library that has their calls.
        symlink(library(), self.path("driver.so")).expect("linked");
        fs_err::write(self.path("libcuda.c"), LIBCUDA).expect("written");
        let mut compiler = Command::new("cc");
        compiler.args(["-shared", "-fPIC", "-o", "libcuda.so.1"]).arg(self.path("libcuda.c"));
        assert!(compiler.current_dir(self.libraries.path()).status().expect("cc runs").success());

        let mut command = self.check(flags);
        let path = std::env::var("PATH").expect("a PATH");
        command.env("PATH", format!("{}:{path}", self.dir.path().display()));
        command.env("LD_LIBRARY_PATH", self.libraries.path());
        command.env("RUNYARD_NVML_LIB", self.path("driver.so"));
        command.env("RUNYARD_CUDA_LIB", self.path("driver.so"));
        command.env(SCENE_VARIABLE, self.path("scene.json"));
        command
    }

    /// Runs a check, and returns the result and details of each row of its table.
    #[track_caller]
    fn table(&self, mut check: Command, code: i32) -> BTreeMap<String, String> {
        let output = CliOutput::new("check.py".into(), check.output().expect("python3 runs"));
        let table = output.exits(code).stdout.replace(&format!("\n{:25}", ""), " ");
        let leftovers: Vec<_> = fs_err::read_dir(self.path("tmp")).expect("listed").collect();
        assert!(leftovers.is_empty(), "{leftovers:?}");

        let rows = table.lines().filter_map(|line| line.split_once(' ')).skip(1);
        rows.map(|(name, rest)| (name.to_owned(), rest.trim().to_owned())).collect()
    }
}

#[track_caller]
fn assert_rows(table: &BTreeMap<String, String>, expected: &[(&str, &str, &str)]) {
    for (name, result, words) in expected {
        assert!(table[*name].starts_with(result) && table[*name].contains(words), "{table:#?}");
    }
}

#[test]
#[ignore = "long: starts a cluster and PyTorch"]
fn hardware_check_passes_nothing_that_was_simulated() {
    let _host = exclusive_host();
    let Some(machine) = Machine::new() else { return };
    let Ok(python) = std::env::var("RUNYARD_TEST_MLFLOW3_PYTHON") else {
        return skip("RUNYARD_TEST_MLFLOW3_PYTHON names no environment with PyTorch");
    };

    let venv = python.trim_end_matches("/bin/python");
    let check = machine.check(&["--simulate", "2", "--image", IMAGE, "--venv", venv]);
    assert_rows(
        &machine.table(check, 3),
        &[
            ("devices", "not checked", "stages with 0, 1, 2 GPUs"),
            ("telemetry", "not checked", "simulated"),
            ("container", "not checked", "has no python3"),
            ("all-reduce", "not checked", "over 2 ranks"),
            ("resume", "not checked", "and its checkpoint"),
            ("serve", "not checked", "freed the GPU"),
        ],
    );
}

#[test]
#[ignore = "long: starts a cluster and samples a GPU"]
fn hardware_check_passes_nothing_with_a_fake_driver_that_agrees_with_nvidia_smi() {
    let _host = exclusive_host();
    let Some(machine) = Machine::new() else { return };

    // A graphics process stands for the load, because its memory does not make the GPU busy.
    let gpu = FakeGpu {
        memory_used_bytes: 600 << 20,
        graphics_processes: vec![GpuProcess { pid: 1, memory_bytes: Some(596 << 20) }],
        ..FakeGpu::new(0)
    };
    let flags = ["--only=devices", "--only=telemetry", "--only=resume", "--only=serve"];
    assert_rows(
        &machine.table(machine.check_with_driver(&[gpu], "600, 0, 35, 70.12", &flags), 3),
        &[
            ("devices", "not checked", "with it, stages with 0, 1 GPUs"),
            ("telemetry", "not checked", "temperature 34/35 C, power 68/70 W"),
            ("container", "not checked", "--only"),
            ("resume", "not checked", "the driver was simulated"),
            ("serve", "not checked", "the driver was simulated"),
        ],
    );
}

#[test]
#[ignore = "long: starts a cluster and samples a GPU"]
fn hardware_check_fails_if_the_gpu_does_not_show_the_load() {
    let _host = exclusive_host();
    let Some(machine) = Machine::new() else { return };

    let check =
        machine.check_with_driver(&[FakeGpu::new(0)], "4, 0, 35, 70", &["--only=telemetry"]);
    assert_rows(&machine.table(check, 1), &[("telemetry", "FAILED", "does not show that load")]);
}

#[test]
#[ignore = "long: starts a cluster and samples a GPU"]
fn hardware_check_goes_on_after_a_failure_and_gives_its_remedy() {
    let _host = exclusive_host();
    let Some(machine) = Machine::new() else { return };

    let gpus = [0, 1].map(FakeGpu::new);
    let flags = ["--only=devices", "--only=telemetry", "--only=resume"];
    assert_rows(
        &machine.table(machine.check_with_driver(&gpus, "4, 0, 80, [N/A]", &flags), 1),
        &[
            ("devices", "not checked", "stages with 0, 1, 2 GPUs"),
            ("telemetry", "FAILED", "differ: temperature 34/80 C remedy: "),
            ("resume", "not checked", "and its checkpoint"),
        ],
    );
}
