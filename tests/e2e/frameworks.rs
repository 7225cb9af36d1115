//! Runs the Trainer and Lightning examples with the real libraries, and interrupts their training.

use std::path::{Path, PathBuf};
use std::time::Duration;

use runyard_harness::{Cluster, exclusive_host, http_get, skip_without, wait_for, write_files};
use serde_json::Value;

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
/// Includes the download of PyTorch.
const OVER: Duration = Duration::from_secs(900);

/// Runs `train.py` unchanged, but slows down its first two attempts, so that they cannot finish
/// before the test has interrupted them.
const PACED: &str = r#"import os, runpy, time
from torch.optim.optimizer import register_optimizer_step_post_hook
if os.environ["RUNYARD_ATTEMPT"].endswith((".1", ".2")):
    register_optimizer_step_post_hook(lambda *_: time.sleep(1))
runpy.run_path("train.py", run_name="__main__")
"#;

fn start_cluster(agents: u32) -> Cluster {
    Cluster::builder(BINARY)
        .agents(agents)
        .gateway()
        .environments_in(crate::target_tmpdir())
        .env("RUNYARD_NODE_LOST_AFTER", "20s")
        .start()
}

/// Copies an example, and adds `paced.yaml`: the pipeline `file` with its training run by `PACED`.
fn copy_example(cluster: &Cluster, name: &str, file: &str) -> PathBuf {
    let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples").join(name);
    let folder = cluster.folder(name);
    for entry in fs_err::read_dir(&example).unwrap().map(Result::unwrap) {
        if entry.path().is_file() {
            fs_err::copy(entry.path(), folder.join(entry.file_name())).unwrap();
        }
    }
    let pipeline = fs_err::read_to_string(example.join(file)).unwrap();
    let paced = pipeline.replace("python train.py", "python paced.py");
    write_files(&folder, &[("paced.yaml", &paced), ("paced.py", PACED)]);
    folder
}

fn submit(cluster: &Cluster, folder: &Path, args: &[&str]) -> String {
    cluster.cli(folder, &[&["run", "-d"], args].concat()).exits(0).stdout.trim().to_owned()
}

fn training_attempts(run: &Value) -> &[Value] {
    let train = run["stages"].as_array().into_iter().flatten().find(|one| one["name"] == "train");
    train.and_then(|stage| stage["tasks"][0]["attempts"].as_array()).map_or(&[], Vec::as_slice)
}

fn log(cluster: &Cluster, target: &str) -> String {
    cluster.cli(cluster.root(), &["logs", target, "--no-follow"]).stdout
}

/// Waits until an attempt has saved a checkpoint, and returns the node of its first worker.
fn wait_for_checkpoint(cluster: &Cluster, run: &str, number: usize) -> String {
    wait_for(&format!("attempt {number} of {run} to save a checkpoint"), OVER, || {
        let now = cluster.run(run)?;
        let is_over = matches!(now["state"].as_str(), Some("failed" | "error" | "succeeded"));
        assert!(!is_over, "{now}\n{}", log(cluster, run));
        match training_attempts(&now).get(number - 1) {
            Some(attempt) if attempt["saved"].is_object() => {
                Ok(attempt["workers"][0]["node"].as_str().unwrap().to_owned())
            }
            _ => Err(now.to_string()),
        }
    })
}

/// Drains the node of the first attempt and kills the host of the second, each after a checkpoint.
/// Returns the logs of the three attempts once the run has succeeded.
fn drain_then_kill(cluster: &mut Cluster, run: &str) -> [String; 3] {
    let node = wait_for_checkpoint(cluster, run, 1);
    cluster.cli(cluster.root(), &["nodes", "drain", &node, "--wait"]).exits(0);
    cluster.cli(cluster.root(), &["nodes", "uncordon", &node]).exits(0);

    let node = wait_for_checkpoint(cluster, run, 2);
    cluster.kill_host(&node);
    cluster.start(&node);

    let over = cluster.wait_over(run, OVER);
    assert_eq!(over["state"], "succeeded", "{over}\n{}", log(cluster, run));
    let [first, second, third] = training_attempts(&over) else { panic!("{over}") };
    assert_eq!(second["from"]["step"], first["saved"]["step"], "{over}");
    assert_eq!(third["from"]["step"], second["saved"]["step"], "{over}");
    [1, 2, 3].map(|number| log(cluster, &format!("{run}/train.{number}")))
}

/// Asserts that the first attempt did not resume, and that the others resumed from ever later
/// steps. The step is the number after `prefix` in the log.
#[track_caller]
fn assert_resumed_in_order(logs: &[String; 3], prefix: &str) {
    let steps = logs.each_ref().map(|log| {
        let (_, rest) = log.split_once(prefix)?;
        rest.split(|c: char| !c.is_ascii_digit()).next()?.parse::<u32>().ok()
    });
    let is_in_order =
        matches!(steps, [None | Some(0), Some(second @ 1..), Some(third)] if second < third);
    assert!(is_in_order, "{steps:?} in {logs:#?}");
}

/// Downloads the model of a run and returns its directory.
fn download_model(cluster: &Cluster, run: &str) -> PathBuf {
    let folder = cluster.folder(run);
    cluster.cli(&folder, &["artifacts", "get", run]).exits(0);
    folder.join("artifacts").join(run).join("train/model")
}

#[test]
#[ignore = "long: installs PyTorch, and downloads and fine-tunes a model"]
fn trainer_resumes_to_the_same_weights_and_is_gated_and_served() {
    if skip_without(&["micromamba"]) {
        return;
    }
    let _host = exclusive_host();
    let mut cluster = start_cluster(1);
    let folder = copy_example(&cluster, "trainer", "runyard.yaml");
    let run = submit(&cluster, &folder, &["-f", "paced.yaml"]);
    let logs = drain_then_kill(&mut cluster, &run);
    assert_resumed_in_order(&logs, "starting from out/checkpoint-");

    let gateway = cluster.gateway().unwrap();
    let (status, body) = http_get(gateway, "/tickets/route?text=my+parcel+is+late");
    assert!(status == 200 && body.contains(r#""team":"shipping""#), "{status} {body}");

    let undisturbed = submit(&cluster, &folder, &["--stage", "train"]);
    assert_eq!(cluster.wait_over(&undisturbed, OVER)["state"], "succeeded");
    let [resumed, undisturbed] = [&run, &undisturbed].map(|run| download_model(&cluster, run));
    let weights = |model: &Path| fs_err::read(model.join("model.safetensors")).unwrap();
    assert!(weights(&resumed) == weights(&undisturbed), "the interruptions changed the weights");
    assert!(!resumed.join("checkpoint-120").exists(), "`exclude:` leaves out the checkpoints");
}

#[test]
#[ignore = "long: runs the Hugging Face Trainer three times"]
fn fixed_trainer_resumes_from_the_crashed_run_to_the_same_weights() {
    const SCRIPT: &str = include_str!("frameworks/tiny_trainer.py");
    const PIPELINE: &str = r#"version: 3
name: t
stages:
  train:
    run: PYTHON train.py
    env: { HF_HUB_OFFLINE: "1", OMP_NUM_THREADS: "1" }
    checkpoint: out/
    outputs: { model: { path: out, type: model, exclude: ["checkpoint-*/", "runs/"] } }
"#;
    let Some(python) = crate::tracking::mlflow_python(3) else { return };
    let cluster = Cluster::builder(BINARY).agents(1).start();
    let folder = cluster.folder("code");
    let pipeline = PIPELINE.replace("PYTHON", &python);
    let with_bug = SCRIPT.replace("BUG_AT_STEP = None", "BUG_AT_STEP = 10");
    write_files(&folder, &[("runyard.yaml", &pipeline), ("train.py", &with_bug)]);
    let crashed = cluster.wait_over(&submit(&cluster, &folder, &[]), OVER);
    assert_eq!(
        crashed["resume_command"],
        "runyard run --resume-from t-1",
        "{}",
        log(&cluster, "t-1")
    );

    write_files(&folder, &[("train.py", SCRIPT)]);
    let runs = [&["--resume-from", "t-1"][..], &[]].map(|args| {
        let run = submit(&cluster, &folder, args);
        assert_eq!(cluster.wait_over(&run, OVER)["state"], "succeeded", "{}", log(&cluster, &run));
        run
    });
    let [resumed_log, undisturbed_log] = runs.each_ref().map(|run| log(&cluster, run));
    assert!(resumed_log.contains("starting from out/checkpoint-8"), "{resumed_log}");
    assert!(undisturbed_log.contains("starting from None"), "{undisturbed_log}");

    let [resumed, undisturbed] = runs
        .each_ref()
        .map(|run| fs_err::read(download_model(&cluster, run).join("model.safetensors")).unwrap());
    assert!(resumed == undisturbed, "the crash changed the weights");
    let [resumed, undisturbed] = runs.each_ref().map(|run| {
        let metrics = cluster.cli(&folder, &["metrics", run, "-o", "json"]).exits(0).json();
        let mut series = metrics["series"].as_array().unwrap().iter();
        let loss = series.find(|series| series["name"] == "train/loss").unwrap();
        let points = loss["points"].as_array().unwrap().iter();
        points.map(|point| (point["step"].clone(), point["value"].clone())).collect::<Vec<_>>()
    });
    assert_eq!((resumed.len(), &resumed), (12, &undisturbed), "the curve continues");
}

#[test]
#[ignore = "long: installs PyTorch, and downloads and fine-tunes a model"]
fn trainer_resumes_on_two_nodes_under_torchrun() {
    if skip_without(&["micromamba"]) {
        return;
    }
    let _host = exclusive_host();
    let mut cluster = start_cluster(2);
    let folder = copy_example(&cluster, "trainer", "two-nodes.yaml");
    let run = submit(&cluster, &folder, &["-f", "paced.yaml"]);
    let logs = drain_then_kill(&mut cluster, &run);
    assert_resumed_in_order(&logs, "starting from out/checkpoint-");
    assert_eq!(logs[2].matches("starting from out/").count(), 2, "both ranks resume: {}", logs[2]);
    // An epoch of 480 tickets has 30 steps only if the two ranks share it.
    assert!(logs[2].contains("'epoch': '4'"), "{}", logs[2]);
    assert!(download_model(&cluster, &run).join("model.safetensors").is_file());
}

#[test]
#[ignore = "long: installs PyTorch and Lightning"]
fn lightning_resumes_from_its_last_checkpoint_link() {
    if skip_without(&["micromamba"]) {
        return;
    }
    let _host = exclusive_host();
    let mut cluster = start_cluster(1);
    let folder = copy_example(&cluster, "lightning", "runyard.yaml");
    let run = submit(&cluster, &folder, &["-f", "paced.yaml"]);
    let logs = drain_then_kill(&mut cluster, &run);
    assert_resumed_in_order(&logs, "starting from step ");
    assert!(logs[2].contains("after 360 steps"), "{}", logs[2]);
    assert!(download_model(&cluster, &run).join("model.pt").is_file());
}
