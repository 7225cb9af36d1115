//! Runs examples/hardware-check, with simulated GPUs and with stand-ins for NVIDIA's software.

use std::collections::BTreeMap;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use runyard_fake_driver::{
    ComputeBehavior, DriverScenario, FakeGpu, GpuProcess, SCENE_VARIABLE, library,
};
use runyard_harness::{
    CliOutput, Cluster, ProcessSweeper, exclusive_host, scaled_timeout, skip, wait_for,
    write_files, write_script,
};
use tempfile::TempDir;

use crate::containers::podman::{IMAGE, Podman};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const LIBCUDA: &str = include_str!("hardware_check/libcuda.c");
/// Stands in for vLLM, whose engine starts unless `BROKEN` is set.
const VLLM: &str = r#"import os
from types import SimpleNamespace as SamplingParams
__version__ = "0.0.1"
class LLM:
    def __init__(self, **settings):
        assert "BROKEN" not in os.environ, "the engine did not start"
    def generate(self, prompt, sampling):
        return [SamplingParams(outputs=[SamplingParams(token_ids=[0] * sampling.max_tokens)])]
"#;
/// Shell code that gives a stage a temporary directory whose path is too long for a socket.
const LONG_TMPDIR: &str = r#"export TMPDIR="$PWD/$(printf %0100d 0)"; mkdir "$TMPDIR""#;

/// A machine on which the check runs.
struct Machine {
    _sweeper: ProcessSweeper,
    dir: TempDir,
    /// Holds the libraries and the `python3` of stages. They have a private `/var/tmp`, where the build directory may be.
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

    /// Returns a command with this machine's own workstation and contexts.
    fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = self.podman.told(Command::new(program));
        for name in ["XDG_CONFIG_HOME", "XDG_CACHE_HOME", "XDG_DATA_HOME"] {
            command.env(name, self.path(name));
        }
        command.env("TMPDIR", self.path("tmp")).env("RUNYARD_CONTAINER_ENGINE", "podman");
        command
    }

    fn check(&self, flags: &[&str]) -> Command {
        let script =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/hardware-check/check.py");
        let timeout = scaled_timeout(Duration::from_secs(180)).as_secs().to_string();
        let mut command = self.command(runyard_testkit::python3());
        command.arg("-B").arg(script).args(["--runyard", BINARY, "--timeout", &timeout]);
        command.args(flags);
        command
    }

    /// Returns a check whose agent finds `gpus`, and whose `nvidia-smi` prints `values` for each.
    fn check_with_driver(&self, gpus: &[FakeGpu], values: &str, flags: &[&str]) -> Command {
        let libraries = self.libraries.path();
        DriverScenario::of(gpus.iter().cloned()).write(&libraries.join("scene.json"));
        let lines: Vec<_> =
            gpus.iter().map(|gpu| format!("echo '{}, {values}'", gpu.uuid)).collect();
        write_script(
            &libraries.join("bin/nvidia-smi"),
            &format!("#!/bin/sh\n{}\n", lines.join("\n")),
        );

        // The agent loads the fake driver. Stages load it as NVML, and a smaller library as CUDA.
        symlink(library(), self.path("driver.so")).expect("linked");
        fs_err::copy(library(), libraries.join("libnvidia-ml.so.1")).expect("copied");
        fs_err::write(self.path("libcuda.c"), LIBCUDA).expect("written");
        let mut compiler = Command::new("cc");
        compiler.args(["-shared", "-fPIC", "-o", "libcuda.so.1"]).arg(self.path("libcuda.c"));
        assert!(compiler.current_dir(libraries).status().expect("cc runs").success());

        let uuids: Vec<_> = gpus.iter().map(|gpu| gpu.uuid.as_str()).collect();
        let (dir, uuids) = (libraries.display(), uuids.join(","));
        let python = format!(
            "#!/bin/sh\ndir={dir}\nexport LD_LIBRARY_PATH=$dir {SCENE_VARIABLE}=$dir/scene.json \
             FAKE_GPUS={uuids}\n. $dir/faults.sh\nexec {} \"$@\"\n",
            Path::new(&runyard_testkit::python3()).display()
        );
        write_script(&libraries.join("bin/python3"), &python);
        self.set_faults("");

        let mut command = self.check(flags);
        let path = std::env::var("PATH").expect("a PATH");
        command.env("PATH", format!("{dir}/bin:{path}"));
        command.env("RUNYARD_NVML_LIB", self.path("driver.so"));
        command.env("RUNYARD_CUDA_LIB", self.path("driver.so"));
        command.env(SCENE_VARIABLE, libraries.join("scene.json"));
        command
    }

    /// Sets the arms of a shell `case` on the stage's name, which runs before a stage's `python3`.
    fn set_faults(&self, arms: &str) {
        let script = format!("case $RUNYARD_STAGE in\n{arms}\nesac\n");
        write_files(self.libraries.path(), &[("faults.sh", &script)]);
    }

    /// Runs a check, and returns each row of its report by its name.
    #[track_caller]
    fn table(&self, check: &mut Command, code: i32) -> BTreeMap<String, String> {
        let output = CliOutput::new("check.py".into(), check.output().expect("python3 runs"));
        let output = output.exits(code);
        assert!(!output.stderr.contains("warning"), "{output}");
        let leftovers: Vec<_> = fs_err::read_dir(self.path("tmp")).expect("listed").collect();
        assert!(leftovers.is_empty(), "{leftovers:?}");

        let table = output.stdout.replace("\n ", " ");
        let rows = table.lines().filter_map(|line| line.split_once(' '));
        let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
        rows.map(|(name, rest)| (name.to_owned(), words(rest))).collect()
    }
}

/// Returns GPUs without device files. Like those of a user without namespaces, they are not hidden.
fn unhidden_gpus() -> [FakeGpu; 2] {
    [0, 1].map(|number| FakeGpu { minor: None, ..FakeGpu::new(number) })
}

fn python_with_torch() -> Option<String> {
    let python = std::env::var("RUNYARD_TEST_MLFLOW3_PYTHON").ok();
    if python.is_none() {
        skip("RUNYARD_TEST_MLFLOW3_PYTHON names no environment with PyTorch");
    }
    python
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
    let Some(python) = python_with_torch() else { return };

    let venv = python.trim_end_matches("/bin/python");
    let mut check = machine.check(&["--simulate", "2", "--image", IMAGE, "--venv", venv]);
    assert_rows(
        &machine.table(&mut check, 3),
        &[
            ("devices", "not checked", "stages with 0, 1, 2 GPUs"),
            ("telemetry", "not checked", "simulated"),
            ("container", "not checked", "has no python3"),
            ("data-loader", "not checked", "loaded 8 batches"),
            ("all-reduce", "not checked", "over 2 rank(s)"),
            ("nccl-hidden", "not checked", "over 1 rank(s)"),
            ("libraries", "PyTorch ", ""),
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
        &machine.table(&mut machine.check_with_driver(&[gpu], "600, 0, 35, 70.12", &flags), 3),
        &[
            ("devices", "not checked", "with it, stages with 0, 1 GPUs"),
            ("telemetry", "not checked", "temperature 34/35 C, power 68/70 W"),
            ("container", "not checked", "--only"),
            ("resume", "not checked", "the driver was simulated"),
            ("serve", "not checked", "the driver was simulated"),
            ("runyard", "workstation", env!("CARGO_PKG_VERSION")),
            ("GPUs", "1 x NVIDIA H100", "driver 550.90.07, CUDA 12.4"),
        ],
    );
    let status = machine.command(BINARY).args(["dev", "--workstation", "--status"]).output();
    assert!(!status.expect("it runs").status.success(), "the check stops what it has started");
}

#[test]
#[ignore = "long: starts a cluster and samples a GPU"]
fn hardware_check_fails_if_the_gpu_does_not_show_the_load() {
    let _host = exclusive_host();
    let Some(machine) = Machine::new() else { return };

    let mut check =
        machine.check_with_driver(&[FakeGpu::new(0)], "4, 0, 35, 70", &["--only=telemetry"]);
    assert_rows(
        &machine.table(&mut check, 1),
        &[("telemetry", "FAILED", "does not show that load")],
    );
}

#[test]
#[ignore = "long: starts a cluster and samples a GPU"]
fn hardware_check_goes_on_after_a_failure_and_gives_its_remedy() {
    let _host = exclusive_host();
    let Some(machine) = Machine::new() else { return };

    let gpus = [0, 1].map(FakeGpu::new);
    let flags = ["--only=devices", "--only=telemetry", "--only=resume"];
    assert_rows(
        &machine.table(&mut machine.check_with_driver(&gpus, "4, 0, 80, [N/A]", &flags), 1),
        &[
            ("devices", "not checked", "stages with 0, 1, 2 GPUs"),
            ("telemetry", "FAILED", "differ: temperature 34/80 C remedy: "),
            ("resume", "not checked", "and its checkpoint"),
        ],
    );
}

#[test]
#[ignore = "long: starts a workstation several times"]
fn hardware_check_finds_each_fault_of_a_stage_and_reports_no_secret() {
    let _host = exclusive_host();
    let Some(machine) = Machine::new() else { return };
    let gpus = unhidden_gpus();
    let rows = ["stage-user", "second-gpu", "ad-hoc", "vllm"].map(|row| format!("--only={row}"));
    let mut check = machine.check_with_driver(&gpus, "", &rows.each_ref().map(String::as_str));
    assert_rows(
        &machine.table(&mut check, 3),
        &[
            ("stage-user", "not checked", "stages run as root"),
            (
                "second-gpu",
                "not checked",
                "GPU#1 as CUDA_VISIBLE_DEVICES=1; the others are not hidden",
            ),
            ("ad-hoc", "not checked", "saw exactly its GPU"),
            ("vllm", "not checked", "vLLM itself did not run"),
        ],
    );

    let libraries = machine.libraries.path();
    let [first, second] = gpus;
    let uuid = first.uuid.clone();
    DriverScenario::of([FakeGpu { lost: true, ..first.clone() }, second.clone()])
        .write(&libraries.join("closed.json"));
    DriverScenario::of([second, first]).write(&libraries.join("reversed.json"));
    machine.set_faults(&format!(
        "host) echo hf_made_up https://ann:owl@mirror.example/a 10.1.2.3; export HF_HOME=/proc/hf ;;
         second-gpu) FAKE_GPUS={uuid},{uuid} ;;
         main) CUDA_VISIBLE_DEVICES=0 ;;
         nvml) {SCENE_VARIABLE}=$dir/closed.json ;;
         vllm-needs) {SCENE_VARIABLE}=$dir/reversed.json ;;"
    ));
    let wrong_gpu = "was given ['GPU#1'], but CUDA shows it ['GPU#0']";
    assert_rows(
        &machine.table(check.arg("--only=nccl-hidden").env("HF_TOKEN", "hf_made_up"), 1),
        &[
            ("stage-user", "FAILED", "cannot write to HF_HOME"),
            ("stage-user", "FAILED", " *** https://... ADDRESS "),
            ("second-gpu", "FAILED", wrong_gpu),
            ("ad-hoc", "FAILED", wrong_gpu),
            ("nccl-hidden", "FAILED", "NVML counts 2 GPUs, but cannot open number 0"),
            (
                "vllm",
                "FAILED",
                "is ['GPU#1'] for CUDA, but NVML numbers the GPUs ['GPU#1', 'GPU#0']",
            ),
        ],
    );
}

#[test]
#[ignore = "long: starts a workstation several times"]
fn hardware_check_runs_vllm_where_it_is_installed() {
    let _host = exclusive_host();
    let Some(machine) = Machine::new() else { return };
    let mut check = machine.check_with_driver(&unhidden_gpus(), "", &["--only=vllm"]);
    write_files(machine.libraries.path(), &[("packages/vllm.py", VLLM)]);

    for (fault, code, result, words) in [
        (":", 3, "not checked", "vLLM generated 8 tokens"),
        ("export BROKEN=1", 1, "FAILED", "the engine did not start"),
        (LONG_TMPDIR, 1, "FAILED", "cannot make a socket in TMPDIR"),
    ] {
        machine.set_faults(&format!("vllm*) export PYTHONPATH=$dir/packages; {fault} ;;"));
        assert_rows(&machine.table(&mut check, code), &[("vllm", result, words)]);
    }
}

#[test]
#[ignore = "long: waits for the timeout of a DataLoader"]
fn hardware_check_fails_for_a_data_loader_that_would_hang_and_a_gpu_that_miscalculates() {
    let _host = exclusive_host();
    let Some(machine) = Machine::new() else { return };
    let Some(python) = python_with_torch() else { return };
    let venv = machine.libraries.path().join("venv");
    // Python 3.14 would move its socket elsewhere, but CI's is older.
    write_script(
        &venv.join("bin/python"),
        &format!("#!/bin/sh\n{LONG_TMPDIR}\nexec {python} \"$@\"\n"),
    );

    let [first, second] = unhidden_gpus();
    let gpus = [first, FakeGpu { compute: ComputeBehavior::Wrongly, ..second }];
    let mut check = machine.check_with_driver(&gpus, "", &["--only=doctor", "--only=data-loader"]);
    assert_rows(
        &machine.table(check.arg("--venv").arg(venv), 1),
        &[("doctor", "FAILED", "wrong"), ("data-loader", "FAILED", "DataLoader timed out")],
    );
}

#[test]
#[ignore = "long: runs most checks"]
fn hardware_check_leaves_a_cluster_and_its_work_as_they_were() {
    let _host = exclusive_host();
    let Some(machine) = Machine::new() else { return };
    let builder = Cluster::builder(BINARY).agents(2).gpus(3).gateway().env("PATH", "/usr/bin:/bin");
    let cluster = builder.agent_flags(&["--stage-user", "nobody"]).start();
    let folder = cluster.folder("other");
    let cli = |line: &str| cluster.cli(&folder, &line.split(' ').collect::<Vec<_>>()).exits(0);
    let items = |line: &str| cli(&format!("{line} -o json")).json()["items"].clone();

    // Low work is the first to be preempted. Its name is the one that the check's runs have too.
    let other = "version: 3\nname: hardware-check\nstages:\n  \
                 train: { run: sleep 9999, priority: low, resources: { gpu: 1, cpu: 0.1 } }\n";
    write_files(&folder, &[("runyard.yaml", other)]);
    cli("run -d");
    let attempts = || {
        cluster.run("hardware-check-1").map(|run| run["stages"][0]["tasks"][0]["attempts"].clone())
    };
    let node = wait_for("the other work to start", Duration::from_secs(60), || {
        let attempt = &attempts()?[0];
        let node = attempt["workers"][0]["node"].as_str().filter(|_| attempt["state"] == "running");
        node.map(str::to_owned).ok_or_else(|| attempt.to_string())
    });

    let token = fs_err::read_to_string(cluster.coordinator_dir().join("admin.token"));
    let mut login = machine.command(BINARY);
    login.args(["login", "--name=lab"]).arg(cluster.address()).arg("--ca-file");
    login.arg(cluster.coordinator_dir().with_file_name("ca.pem"));
    assert!(
        login
            .env("RUNYARD_TOKEN", token.expect("a token").trim())
            .status()
            .expect("it runs")
            .success()
    );

    let mut check = machine.check(&["--context=lab"]);
    assert_rows(&machine.table(&mut check, 1), &[("cluster", "FAILED", "with --node")]);
    let table = machine.table(check.args(["--node", &node]), 3);
    assert_rows(
        &table,
        &[
            ("stage-user", "not checked", "stages run as an ordinary user"),
            ("devices", "not checked", "is in use stages with 0, 1, 2 GPUs"),
            ("second-gpu", "not checked", "while the first GPU was taken"),
            ("resume", "not checked", "and its checkpoint"),
            ("serve", "not checked", "freed the GPU"),
        ],
    );

    let attempts = attempts().expect("it remains");
    assert!(attempts[0]["state"] == "running" && attempts[1].is_null(), "{attempts}");
    let left = ["ps -a", "deploy ls", "models ls"].map(|line| items(line).as_array().map(Vec::len));
    assert_eq!(left, [Some(1), Some(0), Some(0)]);
    assert!(!items("nodes ls").to_string().contains("\"yes\""), "the label is removed");
}
