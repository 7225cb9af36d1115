//! Tests the files that attempts leave besides their outputs, and output paths that are patterns.

use std::path::Path;
use std::time::Duration;

use runyard_harness::{Cluster, wait_for, write_files};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const OVER: Duration = Duration::from_secs(60);

fn read(folder: &Path, path: &str) -> String {
    fs_err::read_to_string(folder.join("artifacts").join(path)).expect("it was downloaded")
}

const CRASH: &str = r#"version: 3
name: crash
stages:
  train:
    run: |
      mkdir out; echo half > out/model.pt; ln -s gone out/last; echo rows > "$RUNYARD_RESULTS/rows.csv"
      sleep 0.05; mkdir -p wandb/offline-run-1-a; echo points > wandb/offline-run-1-a/run-a.wandb
      exit 1
    outputs: { model: out }
  next: { run: 'true', inputs: { model: train.model } }
  many:
    run: mkdir -p runs/a runs/b && echo a > runs/a/best.pt && echo b > runs/b/last.pt
    outputs: { best: "runs/*/best.pt" }
  none: { run: 'true', outputs: { best: "runs/*/best.pt" } }
"#;

#[test]
fn failed_stage_leaves_marked_files_that_nothing_takes_for_outputs() {
    let cluster = Cluster::builder(BINARY).agents(1).start();
    let folder = cluster.folder("crash");
    write_files(&folder, &[("runyard.yaml", CRASH), ("out/committed.pt", "old")]);
    let said = cluster.cli(&folder, &["run"]).exits(1).stderr;
    assert!(said.contains("runyard artifacts "), "{said}");
    let run = cluster.run("crash-1").expect("a run").to_string();
    assert!(run.contains("directory matches `runs/*/best.pt`"), "{run}");

    let refusal = cluster.cli(&folder, &["artifacts", "get", "crash-1/train"]).exits(5).stderr;
    assert!(refusal.contains("--partial") && refusal.contains("--wandb"), "{refusal}");
    let listed =
        cluster.cli(&folder, &["artifacts", "ls", "crash-1", "-o", "json"]).exits(0).json();
    assert_eq!(listed["items"].as_array().map(Vec::len), Some(1), "{listed}");
    assert!(listed["kept"][0]["note"].to_string().contains("out/last"), "{listed}");

    for flags in [&[][..], &["--partial"], &["--wandb"], &["--code"]] {
        cluster.cli(&folder, &[&["artifacts", "get", "crash-1"], flags].concat()).exits(0);
    }
    for (path, text) in [
        ("many/best/a/best.pt", "a\n"),
        ("train/model.partial/model.pt", "half\n"),
        ("train/results.partial/rows.csv", "rows\n"),
        ("train/wandb/offline-run-1-a/run-a.wandb", "points\n"),
        ("code/out/committed.pt", "old"),
    ] {
        assert_eq!(read(&folder, &format!("crash-1/{path}")), text);
    }
    for path in ["many/best/b", "train/model", "train/model.partial/committed.pt"] {
        assert!(!folder.join("artifacts/crash-1").join(path).exists(), "{path}");
    }

    cluster.cli(&folder, &["storage", "gc", "--grace", "0s", "--yes"]).exits(0);
    cluster.cli(&folder, &["artifacts", "get", "crash-1", "--failed", "--force"]).exits(0);
    cluster.cli(&folder, &["storage", "retention", "--partial", "1s", "--yes"]).exits(0);
    wait_for("the partial outputs to expire", OVER, || {
        cluster.cli(&folder, &["storage", "gc", "--grace", "0s", "--yes"]).exits(0);
        let got = cluster.cli(&folder, &["artifacts", "get", "crash-1", "--partial", "--force"]);
        if got.stderr.contains("retention for partial") { Ok(()) } else { Err(got.stderr) }
    });
}

const MISPLACED: &str = r#"version: 3
name: t
defaults: { resources: { cpu: 0.1 } }
stages:
  missing: { run: echo a > model.pt, outputs: { model: out } }
  empty: { run: mkdir out; echo b > model.pt, outputs: { model: out } }
  stamp: { run: "echo c > model.pt; git rev-parse HEAD || { seq 20; exit 1; }", outputs: { model: out } }
  test: { run: echo d > model.pt }
  train: { run: "mkdir out; echo w > out/w; echo f > model.pt; echo x > epoch_1.pt", outputs: { model: out } }
"#;

#[test]
fn stage_keeps_its_undeclared_files_and_why_explains_them() {
    let cluster = Cluster::shared(BINARY);
    let folder = cluster.folder("code");
    write_files(&folder, &[("runyard.yaml", MISPLACED)]);
    cluster.cli(&folder, &["run"]).exits(1);
    let ad_hoc = ["run", "--name", "u", "--", "sh", "-c", "echo e > model.pt"];
    let said = cluster.cli(&folder, &ad_hoc).exits(0).stderr;
    assert!(said.contains("runyard artifacts ls u-1") && !said.contains("warning: u-1"), "{said}");

    // In the second run, `train` is cached.
    cluster.cli(&folder, &["run"]).exits(1);
    for args in [&["t-1"][..], &["t-1", "--partial"], &["t-2/train"], &["u-1"]] {
        cluster.cli(&folder, &[&["artifacts", "get"][..], args].concat()).exits(0);
    }
    assert_eq!(read(&folder, "t-1/missing/_undeclared.partial/model.pt"), "a\n");
    let models = ["t-1/empty", "t-1/test", "u-1/main", "t-1/train", "t-2/train"]
        .map(|task| read(&folder, &format!("{task}/_undeclared/model.pt")));
    assert_eq!(models.concat(), "b\nd\ne\nf\nf\n");
    let left_out = ["stamp", "train/_undeclared/epoch_1.pt"];
    assert!(left_out.iter().all(|it| !folder.join("artifacts/t-1").join(it).exists()));

    for (task, advice) in
        [("t-1/missing", "--partial"), ("t-1/stamp", "git.commit"), ("t-1/train", "`epoch_1.pt`")]
    {
        let why = cluster.cli(&folder, &["why", task]).exits(0).stdout;
        assert!(why.contains(advice), "{why}");
    }
}

const LONG: &str = r#"version: 3
name: long
stages:
  train:
    run: |
      trap 'echo saved > ckpt/.new; mv ckpt/.new ckpt/step-9; exit 1' TERM
      mkdir out; echo half > out/model.pt; echo started
      while true; do sleep 0.1; done
    checkpoint: ckpt
    outputs: { model: out }
"#;

#[test]
fn cancelled_stage_keeps_its_files_and_last_checkpoint_after_its_agent_restarted() {
    let mut cluster = Cluster::builder(BINARY).agents(1).start();
    let folder = cluster.folder("long");
    write_files(&folder, &[("runyard.yaml", LONG)]);
    cluster.cli(&folder, &["run", "-d"]).exits(0);
    wait_for("the stage to start", OVER, || {
        let log = cluster.cli(&folder, &["logs", "long-1", "--no-follow"]).stdout;
        if log.contains("started") { Ok(()) } else { Err(log) }
    });
    let run = cluster.run("long-1").expect("a run");
    let node = run["stages"][0]["tasks"][0]["attempts"][0]["workers"][0]["node"].as_str();
    let node = node.expect("it is placed");
    cluster.kill(node);
    cluster.start(node);

    cluster.cli(&folder, &["cancel", "long-1"]).exits(0);
    for flag in ["--partial", "--checkpoint"] {
        cluster.cli(&folder, &["artifacts", "get", "long-1", flag]).exits(0);
    }
    assert_eq!(read(&folder, "long-1/train/model.partial/model.pt"), "half\n");
    assert_eq!(read(&folder, "long-1/train/step-9.checkpoint/step-9"), "saved\n");
}

const LARGE: &str = r#"version: 3
name: large
stages:
  train:
    run: mkdir out && head -c 500000000 /dev/urandom > out/model.pt && exit 1
    outputs: { model: out }
"#;

#[test]
#[ignore = "long: uploads and downloads 500 MB"]
fn upload_follows_the_release_and_survives_a_crash_of_the_agent_and_the_coordinator() {
    let mut cluster = Cluster::builder(BINARY).agents(1).start();
    let folder = cluster.folder("large");
    write_files(&folder, &[("runyard.yaml", LARGE)]);
    cluster.cli(&folder, &["run", "-d"]).exits(0);
    let run = cluster.wait_over("large-1", OVER);
    let task = &run["stages"][0]["tasks"][0];
    assert_eq!(task["attempts"][0]["released"], true, "{run}");

    let node = task["attempts"][0]["workers"][0]["node"].as_str().expect("it was placed");
    [node, "coordinator"].into_iter().for_each(|process| cluster.kill(process));
    ["coordinator", node].into_iter().for_each(|process| cluster.start(process));
    cluster.wait_nodes("ready", 1);
    cluster.cli(&folder, &["artifacts", "get", "large-1", "--partial"]).exits(0);
    let model = folder.join("artifacts/large-1/train/model.partial/model.pt");
    assert_eq!(fs_err::metadata(model).expect("it was downloaded").len(), 500_000_000);
}
