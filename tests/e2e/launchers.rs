//! Tests `launch: accelerate`, `deepspeed` and `mpi`. The long tests use the real launchers.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use runyard_harness::{Cluster, exclusive_host, skip_without, wait_for, write_files};
use serde_json::{Value, json};

use crate::tracking::mlflow_python;

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const OVER: Duration = Duration::from_secs(300);

/// Prints a rank's place, and fails unless it has its own worker's devices and directory.
const REPORT: &str = r#"test "$CUDA_VISIBLE_DEVICES" = "$RUNYARD_DEVICES"
test "$PWD" -ef "${RUNYARD_OUTPUT%/run/output}/work"
test -z "$RUNYARD_GANG_KEY"
echo "$RANK/$WORLD_SIZE is $LOCAL_RANK/$LOCAL_WORLD_SIZE on $NODE_RANK" '${local_rank} : "é" $$'"#;

/// A cluster of two nodes, and a project whose stage runs with a given Python.
struct Project {
    cluster: Cluster,
    folder: PathBuf,
    path: String,
}

impl Project {
    fn new(path: String) -> Self {
        let cluster = Cluster::builder(BINARY).start();
        let folder = cluster.folder("launched");
        let scripts = [
            ("all_reduce.py", include_str!("launchers/all_reduce.py")),
            ("save_on_signal.py", include_str!("launchers/save_on_signal.py")),
        ];
        write_files(&folder, &scripts);
        Self { cluster, folder, path }
    }

    fn with_real_launchers() -> Option<Self> {
        let python = PathBuf::from(mlflow_python(3)?);
        Some(Self::new(format!("{}:/usr/bin:/bin", python.parent().unwrap().display())))
    }

    fn write_program(&self, path: &str, command: &str) {
        write_files(&self.folder, &[(path, &format!("#!/bin/sh\n{command}\n"))]);
        let executable = std::fs::Permissions::from_mode(0o755);
        fs_err::set_permissions(self.folder.join(path), executable).unwrap();
    }

    /// Submits `stage` with a command, on `nodes` nodes with `gpus` simulated GPUs each.
    fn submit(&self, stage: &Value, (nodes, gpus): (u32, u32), command: &str) -> String {
        let mut stage = stage.clone();
        stage["run"] = command.into();
        stage["nodes"] = nodes.into();
        stage["resources"]["cpu"] = 0.5.into();
        if gpus > 0 {
            stage["resources"]["gpu"] = gpus.into();
        }
        stage["env"]["PATH"] = self.path.as_str().into();
        let pipeline = json!({ "version": 3, "name": "launched", "stages": { "train": stage } });
        write_files(&self.folder, &[("runyard.yaml", &format!("{pipeline:#}"))]);
        self.cluster.cli(&self.folder, &["run", "-d"]).exits(0).stdout.trim().to_owned()
    }

    fn log(&self, target: &str, flags: &[&str]) -> String {
        self.cluster.cli(&self.folder, &[&["logs", target, "--no-follow"], flags].concat()).stdout
    }

    /// Waits for a run to end in `state`, and returns its task's reason followed by its log.
    fn finish(&self, run: &str, state: &str) -> String {
        let over = self.cluster.wait_over(run, OVER);
        let text = format!("{}\n{}", over["stages"][0]["tasks"][0]["reason"], self.log(run, &[]));
        assert_eq!(over["state"], state, "{text}");
        text
    }

    fn check_refusal(&self, stage: &Value, shape: (u32, u32), parts: &[&str]) {
        assert_contains(&self.finish(&self.submit(stage, shape, "true"), "failed"), parts);
    }

    fn check_all_reduce(&self, stage: &Value, (nodes, gpus): (u32, u32), library: &str) {
        let command = format!("{REPORT}\npython all_reduce.py {library}");
        let run = self.submit(stage, (nodes, gpus), &command);
        self.finish(&run, "succeeded");
        let per_node = gpus.max(1);
        let world = nodes * per_node;
        for rank in 0..world {
            let (node, local) = (rank / per_node, rank % per_node);
            let place = format!(
                r#"{rank}/{world} is {local}/{per_node} on {node} ${{local_rank}} : "é" $$"#
            );
            let sum = format!("rank {rank} has sum {}", (1..=world).sum::<u32>());
            assert_contains(&self.log(&run, &["--worker", &node.to_string()]), &[&place, &sum]);
        }
    }

    fn check_failing_rank(&self, stage: &Value) {
        let command = r#"[ "$RANK" = 3 ] || exec sleep 3600; python -c '{}["label"]' || exit 7"#;
        let run = self.submit(stage, (2, 2), command);
        let text = self.finish(&run, "failed");
        assert_contains(text.lines().next().unwrap(), &["exit status 7"]);
        assert_contains(&self.log(&run, &["--worker", "1"]), &["rank 3 exited with status 7"]);
        let why = self.cluster.cli(&self.folder, &["why", &run]).stdout;
        assert_contains(&why, &["KeyError: 'label'"]);
    }

    /// Drains a node, so it must be a test's last check.
    fn check_checkpoint_signal(&self, stage: &Value, signal: &str) {
        let mut stage = stage.clone();
        stage["checkpoint"] = json!({ "path": "ckpt", "signal": signal, "grace": "2m" });
        let run = self.submit(&stage, (2, 2), &format!("python save_on_signal.py {signal}; exit"));
        let wait_for_all_ranks = |text: &str| {
            wait_for(text, OVER, || {
                let log = self.log(&format!("{run}/train.1"), &[]);
                if log.matches(text).count() == 4 { Ok(()) } else { Err(log) }
            });
        };
        wait_for_all_ranks("is ready");
        let now = self.cluster.run(&run).unwrap();
        let node = &now["stages"][0]["tasks"][0]["attempts"][0]["workers"][0]["node"];
        let drain = ["nodes", "drain", node.as_str().unwrap(), "--wait"];
        self.cluster.cli(&self.folder, &drain).exits(0);
        wait_for_all_ranks("saved after 1 signal");
    }

    /// Checks what all launchers have in common. The launcher itself handles `signal`.
    fn check_launcher(&self, stage: &Value, signal: &str) {
        for shape in [(1, 0), (2, 2)] {
            self.check_all_reduce(stage, shape, stage["launch"].as_str().unwrap());
        }
        self.check_failing_rank(stage);
        self.check_checkpoint_signal(stage, signal);
    }
}

#[track_caller]
fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "`{part}` is missing in {text}");
    }
}

#[test]
fn missing_or_unsupported_launcher_is_reported_with_a_remedy() {
    let project = Project::new("bin".into());
    let mpi = json!({ "launch": "mpi" });
    project.check_refusal(&mpi, (1, 0), &["exit status 127", "`launch: mpi` needs python3"]);

    // `-S` hides the host's packages.
    project.write_program("bin/python3", r#"exec /usr/bin/python3 -S "$@""#);
    for name in ["accelerate", "deepspeed"] {
        let remedy = format!("add {name} to the `python:` dependencies");
        project.check_refusal(&json!({ "launch": name }), (1, 0), &["exit status 127", &remedy]);
    }
    project.check_refusal(&mpi, (2, 0), &["exit status 127", "install Open MPI"]);
    project.write_program("bin/mpirun", "echo 'HYDRA build details:'");
    project.check_refusal(&mpi, (1, 0), &["HYDRA", "MPICH", "not supported"]);
}

#[test]
fn mpi_handover_refuses_messages_of_another_gang() {
    let modules = Path::new(env!("CARGO_MANIFEST_DIR")).join("../agent/daemon/src/worker/launcher");
    let script = ["-Bc", include_str!("launchers/handover.py")];
    let output = Command::new(runyard_testkit::python3())
        .args(script)
        .current_dir(modules)
        .output()
        .unwrap();
    assert_eq!(output.stdout, b"accepted\naccepted\nrefused\nrefused\n", "{output:?}");
}

#[test]
#[ignore = "long: needs Open MPI, mpi4py and PyTorch"]
fn open_mpi_runs_each_rank_in_its_own_worker() {
    if skip_without(&["mpirun"]) {
        return;
    }
    let _host = exclusive_host();
    let Some(project) = Project::with_real_launchers() else { return };
    let stage = json!({ "launch": "mpi" });
    // PyTorch listens on the port that the handover has used.
    project.check_all_reduce(&stage, (2, 0), "torch");
    project.check_launcher(&stage, "USR1");
}

#[test]
#[ignore = "long: needs DeepSpeed"]
fn deepspeed_runs_each_rank_in_its_own_worker() {
    let _host = exclusive_host();
    let Some(project) = Project::with_real_launchers() else { return };
    project.check_launcher(&json!({ "launch": "deepspeed" }), "TERM");
}

#[test]
#[ignore = "long: needs Accelerate"]
fn accelerate_runs_each_rank_in_its_own_worker() {
    let _host = exclusive_host();
    let Some(project) = Project::with_real_launchers() else { return };
    let stage = json!({ "launch": "accelerate", "env": { "ACCELERATE_USE_CPU": "true" } });
    project.check_launcher(&stage, "HUP");
}

#[test]
#[ignore = "long: needs Accelerate"]
fn accelerate_ranks_that_would_each_train_alone_fail_the_stage() {
    let _host = exclusive_host();
    let Some(project) = Project::with_real_launchers() else { return };
    let stage = json!({ "launch": "accelerate" });
    let finish = |arguments: &str, state| {
        let script = format!("import accelerate; accelerate.PartialState({arguments})");
        let command = format!("python -c '{script}.destroy_process_group()'");
        project.finish(&project.submit(&stage, (2, 0), &command), state)
    };

    assert_contains(&finish("", "failed"), &["2 ranks would train alone", "pass `cpu=True`"]);
    finish("cpu=True", "succeeded");
}

#[test]
fn per_gpu_runs_one_rank_on_each_node_without_gpus() {
    let project = Project::new("/usr/bin:/bin".into());
    let run = project.submit(&json!({ "launch": "per-gpu" }), (2, 0), REPORT);
    assert_contains(&project.finish(&run, "succeeded"), &["0/2 is 0/1 on 0", "1/2 is 0/1 on 1"]);
}

#[test]
#[ignore = "long: needs Accelerate and DeepSpeed"]
fn accelerate_takes_everything_but_the_topology_from_the_config_file() {
    let _host = exclusive_host();
    let Some(project) = Project::with_real_launchers() else { return };
    let env = json!({ "ACCELERATE_CONFIG_FILE": "my config.yaml", "PRECISION": "bf16" });
    let stage = json!({ "launch": "accelerate", "env": env });
    project.check_refusal(&stage, (1, 0), &["cannot read my config.yaml"]);

    let configure = |kind: &str| {
        let laptop = "num_machines: 1\nnum_processes: 1\ngpu_ids: '5'\nmixed_precision: bf16";
        let text = format!("{laptop}\ndistributed_type: {kind}\n");
        write_files(&project.folder, &[("my config.yaml", &text)]);
    };
    configure("NO");
    project.check_all_reduce(&stage, (2, 0), "accelerate");
    project.check_refusal(&stage, (1, 2), &["each rank would train alone"]);

    // Sharded training needs a real GPU, so only the settings that reach the rank are checked.
    for (kind, setting) in [
        ("FSDP\nfsdp_config: { fsdp_min_num_params: 123 }", "FSDP_MIN_NUM_PARAMS=123"),
        ("DEEPSPEED\ndeepspeed_config: { zero_stage: 3 }", "ACCELERATE_DEEPSPEED_ZERO_STAGE=3"),
    ] {
        configure(kind);
        project.check_refusal(&stage, (2, 0), &["Accelerate ignores"]);
        let text = project.finish(&project.submit(&stage, (1, 1), "env"), "succeeded");
        assert_contains(&text, &[setting, "ACCELERATE_MIXED_PRECISION=bf16"]);
    }
}
