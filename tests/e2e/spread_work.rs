//! Runs real models on simulated GPUs, in a task for each shard and in a trainer's private server,
//! and interrupts them.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use runyard_harness::{CliOutput, Cluster, exclusive_host, processes_of, wait_for, write_files};
use serde_json::Value;

use crate::tracking::mlflow_python;

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
/// Includes the download of a model.
const OVER: Duration = Duration::from_secs(600);

/// The shards from 150 on keep their GPUs until the file `go` exists.
const SHARDS: &str = r#"version: 3
name: shards
defaults: { resources: { cpu: 0.1 } }
stages:
  embed:
    inputs:
      images: dataset://photos
      model: { from: "hf://timm/resnet18.a1_in1k@main", include: model.safetensors }
    for-each: images
    env: { OMP_NUM_THREADS: "1" }
    resources: { gpu: 1, cpu: 0.1 }
    run: |
      mkdir out; '<python>' embed.py > out/vectors
      echo embedded
      until [ "$RUNYARD_MATRIX_SHARD" -lt 150 ] || [ -e '<signs>/go' ]; do sleep 0.1; done
    outputs: { vectors: out }
  index:
    inputs: { vectors: embed.vectors }
    run: mkdir out; cat "$RUNYARD_INPUT_VECTORS"/*/vectors > out/vectors
    outputs: { all: out }
"#;

const ONE_PROCESS: &str = r#"version: 3
name: whole
stages:
  index:
    inputs:
      images: dataset://photos
      model: { from: "hf://timm/resnet18.a1_in1k@main", include: model.safetensors }
    env: { OMP_NUM_THREADS: "1" }
    run: mkdir out; '<python>' embed.py > out/vectors
    outputs: { all: out }
"#;

const TRAINING: &str = r#"version: 3
name: student
stages:
  train:
    inputs:
      base:
        from: hf://distilbert/distilgpt2@main
        include: [config.json, tokenizer.json, model.safetensors]
    env: { OMP_NUM_THREADS: "1" }
    run: "'<python>' -u train.py '<signs>/may-save'"
    resources: { gpu: 1, cpu: 0.1 }
    checkpoint: ckpt
    retry: 0
    cache: false
    server:
      run: "'<python>' -u serve.py"
      ready: /health
      resources: { gpu: 1, cpu: 0.1 }
"#;

/// It leaves one of the two GPUs free, which would be enough for the server alone.
const URGENT: &str = r#"version: 3
name: urgent
stages:
  now:
    priority: high
    resources: { gpu: 1, cpu: 0.1 }
    run: echo "has a GPU"; until [ -e '<signs>/go' ]; do sleep 0.1; done
"#;

/// Completes a pipeline. `signs` is the directory of the files that its stages wait for.
fn pipeline(text: &str, python: &str, signs: &Path) -> String {
    text.replace("<python>", python).replace("<signs>", &signs.display().to_string())
}

/// Starts a cluster outside `/tmp`, so that stages can see the test's files. Each agent has two GPUs.
fn start_cluster(agents: u32) -> Cluster {
    Cluster::builder(BINARY)
        .agents(agents)
        .gpus(2)
        .environments_in(crate::target_tmpdir())
        .env("RUNYARD_NODE_LOST_AFTER", "10m")
        .start()
}

fn submit(cluster: &Cluster, folder: &Path, file: &str) -> String {
    cluster.cli(folder, &["run", "-d", "-f", file]).exits(0).stdout.trim().to_owned()
}

fn log(cluster: &Cluster, target: &str) -> String {
    cluster.cli(cluster.root(), &["logs", target, "--no-follow"]).stdout
}

#[track_caller]
fn wait_succeeded(cluster: &Cluster, run: &str) -> Value {
    let over = cluster.wait_over(run, OVER);
    assert_eq!(over["state"], "succeeded", "{over}\n{}", log(cluster, run));
    over
}

/// Waits for something that must happen before `run` ends.
#[track_caller]
fn wait_during(cluster: &Cluster, run: &str, what: &str, has_happened: impl Fn() -> bool) {
    wait_for(what, OVER, || {
        let now = cluster.run(run)?;
        let is_over = matches!(now["state"].as_str(), Some("failed" | "error" | "succeeded"));
        assert!(!is_over, "it ended before {what}: {now}\n{}", log(cluster, run));
        has_happened().then_some(()).ok_or_else(|| now.to_string())
    });
}

fn tasks<'a>(run: &'a Value, stage: &str) -> &'a [Value] {
    let mut stages = run["stages"].as_array().expect("stages").iter();
    let tasks = stages.find(|it| it["name"] == stage).and_then(|it| it["tasks"].as_array());
    tasks.map_or(&[], Vec::as_slice)
}

fn attempts(task: &Value) -> &[Value] {
    task["attempts"].as_array().map_or(&[], Vec::as_slice)
}

/// Adds folders of images, and makes a new version of the dataset.
fn add_photos(cluster: &Cluster, python: &str, shards: &[u32]) {
    let photos = cluster.folder("photos");
    let mut command = Command::new(python);
    command.args(["-c", include_str!("spread_work/photos.py")]).current_dir(&photos);
    let output = command.args(shards.iter().map(u32::to_string)).output().expect("Python starts");
    CliOutput::new("photos.py".to_owned(), output).exits(0);
    cluster.cli(&photos, &["datasets", "add", "photos", "."]).exits(0);
}

/// Returns the shards that did not come from the cache, once for each attempt.
fn computed(run: &Value) -> Vec<u32> {
    let ran = tasks(run, "embed").iter().filter(|task| task["cached"] != true);
    ran.flat_map(|task| attempts(task).iter().map(|_| shard(task))).collect()
}

/// Returns the shards that have written their vectors and wait for `go`, each with its node.
fn waiting_shards(cluster: &Cluster, run: &str) -> Vec<(u32, Value)> {
    let now = cluster.run(run).expect("the run");
    let waiting = tasks(&now, "embed").iter().enumerate().filter_map(|(index, task)| {
        let node = &attempts(task).first()?["workers"][0]["node"];
        let target = format!("{run}/embed[{index}]");
        let waits = shard(task) >= 150 && log(cluster, &target).contains("embedded");
        waits.then(|| (shard(task), node.clone()))
    });
    waiting.collect()
}

fn shard(task: &Value) -> u32 {
    task["label"].as_str().and_then(|label| label.parse().ok()).expect("a shard")
}

#[track_caller]
fn assert_equals_one_process(cluster: &Cluster, folder: &Path, run: &str, images: usize) {
    let whole = submit(cluster, folder, "whole.yaml");
    wait_succeeded(cluster, &whole);
    let [joined, expected] = [run, &whole].map(|run| {
        let downloads = cluster.folder("downloads");
        cluster.cli(&downloads, &["artifacts", "get", &format!("{run}/index")]).exits(0);
        let path = downloads.join("artifacts").join(run).join("index/all/vectors");
        fs_err::read_to_string(path).expect("the output")
    });

    let vectors = expected.lines().map(|line| line.split_once(' ').expect("a name").1);
    assert_eq!(BTreeSet::from_iter(vectors).len(), images, "each image has its own vector");
    assert_eq!(joined.lines().count(), images);
    for (joined, expected) in joined.lines().zip(expected.lines()) {
        assert_eq!(joined, expected);
    }
}

#[test]
#[ignore = "long: downloads an image model, and runs it in more than fifty tasks"]
fn shards_equal_one_process_despite_killed_agents_and_only_a_new_folder_runs() {
    let Some(python) = mlflow_python(3) else { return };
    let _host = exclusive_host();
    let mut cluster = start_cluster(2);
    let (folder, signs) = (cluster.folder("code"), cluster.folder("signs"));
    write_files(
        &folder,
        &[
            ("shards.yaml", &pipeline(SHARDS, &python, &signs)),
            ("whole.yaml", &pipeline(ONE_PROCESS, &python, &signs)),
            ("embed.py", include_str!("spread_work/embed.py")),
        ],
    );
    let shards = Vec::from_iter((100..200).step_by(2));
    add_photos(&cluster, &python, &shards);

    let first = submit(&cluster, &folder, "shards.yaml");
    wait_during(&cluster, &first, "a waiting shard on each GPU", || {
        waiting_shards(&cluster, &first).len() == 4
    });
    let waiting = waiting_shards(&cluster, &first);
    let lost = Vec::from_iter(waiting.iter().filter(|(_, node)| node == "node-1").map(|it| it.0));
    assert_eq!(lost.len(), 2, "{waiting:?}");

    // The first agent's workers die with it. Those of the second are free to finish without it.
    cluster.kill_host("node-1");
    cluster.kill("node-2");
    write_files(&signs, &[("go", "")]);
    cluster.start("node-1");
    cluster.start("node-2");
    let over = wait_succeeded(&cluster, &first);
    let mut expected = [shards, lost].concat();
    expected.sort_unstable();
    assert_eq!(computed(&over), expected, "only the lost shards run twice: {over}");
    assert_equals_one_process(&cluster, &folder, &first, 150);

    add_photos(&cluster, &python, &[149]);
    let second = submit(&cluster, &folder, "shards.yaml");
    let over = wait_succeeded(&cluster, &second);
    assert_eq!(computed(&over), [149], "{over}");
    let cached = tasks(&over, "embed").iter().filter(|task| task["cached"] == true);
    assert_eq!(cached.count(), 50, "{over}");
    assert_equals_one_process(&cluster, &folder, &second, 153);
    cluster.stop();
}

/// Returns the rest of each line that starts with `prefix`.
fn lines_after<'a>(log: &'a str, prefix: &str) -> Vec<&'a str> {
    log.lines().filter_map(|line| line.strip_prefix(prefix)).collect()
}

#[track_caller]
fn line_after<'a>(log: &'a str, prefix: &str) -> &'a str {
    let [rest] = lines_after(log, prefix)[..] else { panic!("not one `{prefix}` in:\n{log}") };
    rest
}

/// Returns the command lines of the processes that run `serve.py`.
fn servers(cluster: &Cluster) -> Vec<String> {
    let processes = processes_of(cluster.root()).into_iter();
    processes.filter(|line| line.contains("serve.py")).collect()
}

#[test]
#[ignore = "long: downloads a language model, and serves it three times"]
fn preempted_trainer_saves_beside_its_server_and_resumes_with_a_new_one() {
    let Some(python) = mlflow_python(3) else { return };
    let _host = exclusive_host();
    let mut cluster = start_cluster(1);
    let (folder, signs) = (cluster.folder("code"), cluster.folder("signs"));
    write_files(
        &folder,
        &[
            ("train.yaml", &pipeline(TRAINING, &python, &signs)),
            ("urgent.yaml", &pipeline(URGENT, &python, &signs)),
            ("train.py", include_str!("spread_work/train.py")),
            ("serve.py", include_str!("spread_work/serve.py")),
        ],
    );
    let wait_for_log = |run: &str, text: &str| {
        wait_during(&cluster, run, &format!("`{text}`"), || log(&cluster, run).contains(text));
    };

    let run = submit(&cluster, &folder, "train.yaml");
    wait_for_log(&run, "step 5 from");
    let urgent = submit(&cluster, &folder, "urgent.yaml");
    wait_for_log(&run, "asked to save");
    assert!(!servers(&cluster).is_empty(), "the server outlasts the request to save");
    assert!(!log(&cluster, &urgent).contains("has a GPU"), "both GPUs are still in use");

    write_files(&signs, &[("may-save", "")]);
    wait_for_log(&urgent, "has a GPU");
    let waiting = cluster.run(&run).expect("the run");
    assert_eq!(attempts(&tasks(&waiting, "train")[0]).len(), 1, "{waiting}");
    assert_eq!(servers(&cluster), [""; 0], "a waiting task has no server: {waiting}");

    write_files(&signs, &[("go", "")]);
    wait_succeeded(&cluster, &urgent);
    let over = wait_succeeded(&cluster, &run);
    assert_eq!(servers(&cluster), [""; 0], "the server ends with its task");
    let [preempted, resumed] = attempts(&tasks(&over, "train")[0]) else { panic!("{over}") };
    let why = format!("preempted by {urgent}/now, which has a higher priority");
    assert_eq!(preempted["reason"], why, "{over}");
    assert!(resumed["from"].is_object(), "{over}");

    // The last regular save was at step 3, so steps 4 and 5 depend on the one at the preemption.
    let [first, second] = [(1, 1..=5), (2, 6..=10)].map(|(attempt, steps)| {
        let log = log(&cluster, &format!("{run}/train.{attempt}"));
        let server = line_after(&log, "server | instance ");
        let steps = Vec::from_iter(steps.map(|step| format!("{step} from {server}")));
        assert_eq!(lines_after(&log, "step "), steps, "{log}");
        let gpus = ["devices ", "server | devices "].map(|prefix| line_after(&log, prefix));
        let have_one_each = gpus.iter().all(|it| it.starts_with("SIM-") && !it.contains(','));
        assert!(have_one_each && gpus[0] != gpus[1], "{log}");
        log
    });
    let old_server = line_after(&first, "server | instance ");
    assert_eq!(line_after(&first, "after the save, a sample from "), old_server);
    assert_ne!(line_after(&second, "server | instance "), old_server);

    let undisturbed = submit(&cluster, &folder, "train.yaml");
    wait_succeeded(&cluster, &undisturbed);
    let undisturbed = log(&cluster, &format!("{undisturbed}/train.1"));
    assert_eq!(lines_after(&undisturbed, "step ").len(), 10, "{undisturbed}");
    assert_eq!(line_after(&second, "weights "), line_after(&undisturbed, "weights "));
    cluster.stop();
}
