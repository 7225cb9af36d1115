//! Tests resuming training from a checkpoint: after a host failure, on preemption, at the timeout,
//! when the newest checkpoint is corrupt, and with several workers.

mod resume;

use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::Duration;

use runyard_harness::{Cluster, StageBarrier, wait_for, write_files};
use serde_json::Value;

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const OVER: Duration = Duration::from_secs(120);

/// A script that counts to 12 and saves checkpoints periodically. At step 7 (step 4 for a gang's
/// second worker) it waits until the test releases it or it is asked to stop. Its first attempt
/// also leaves a half-written checkpoint.
const TRAIN: &str = r#"dir=$RUNYARD_CHECKPOINT_DIR
step=0
for one in "$dir"/step-*/step; do
  if [ -e "$one" ] && [ "$(cat "$one")" -gt "$step" ]; then step=$(cat "$one"); fi
done
echo "from $step with $(ls "$dir/step-$step" 2> /dev/null | grep -c part) parts"
case "$RUNYARD_ATTEMPT" in *.1) mkdir "$dir/tmp-1000"; echo 1000 > "$dir/tmp-1000/step" ;; esac
save() {
  mkdir "$dir/.new"
  echo "$step" > "$dir/.new/step"
  { echo "mark-$step-"; head -c 200000 /dev/urandom; } > "$dir/.new/part-$NODE_RANK"
  mv "$dir/.new" "$dir/step-$step"
}
asked=
trap 'asked=yes' USR1
while [ "$step" -lt 12 ]; do
  step=$((step + 1))
  if [ $((step % ${EVERY:-5})) = 0 ]; then save; fi
  while [ "$step" = "$PAUSE" ] && [ ! -e hold/continue ]; do sleep 0.1; done
  while [ "$step" = $((7 - 3 * NODE_RANK)) ] && [ ! -e hold/go ]; do
    if [ -n "$asked" ]; then save; echo "left at $step"; exit 9; fi
    sleep 0.1
  done
done
mkdir -p out
echo "$step" > out/step
"#;

const PIPELINE: &str = r#"version: 3
name: count
stages:
  train:
    run: sh train.sh
    checkpoint: { path: ckpt/, keep: 2, grace: 1m }
    inputs: { hold: { from: "mount:HOLD", at: hold } }
    outputs: { model: out }
"#;

/// Submits the training pipeline, appending the keys in `more` to its stage.
fn submit(cluster: &Cluster, more: &str) -> (String, StageBarrier) {
    let (folder, hold) = (cluster.folder("count"), cluster.hold());
    let pipeline = hold.named_in(PIPELINE) + more;
    write_files(&folder, &[("runyard.yaml", &pipeline), ("train.sh", TRAIN)]);
    (begin(cluster, &folder), hold)
}

fn begin(cluster: &Cluster, folder: &Path) -> String {
    cluster.cli(folder, &["run", "-d"]).exits(0).stdout.trim().to_owned()
}

fn attempts(run: &Value) -> &[Value] {
    run["stages"][0]["tasks"][0]["attempts"].as_array().map_or(&[], Vec::as_slice)
}

/// Waits until an attempt has saved a checkpoint, and returns the node of its first worker.
#[track_caller]
fn wait_saved(cluster: &Cluster, run: &str, number: usize, step: &str) -> String {
    wait_for(&format!("attempt {number} of {run} to save {step}"), OVER, || {
        let now = cluster.run(run)?;
        match attempts(&now).get(number - 1) {
            Some(attempt) if attempt["saved"]["step"] == step => {
                Ok(attempt["workers"][0]["node"].as_str().unwrap_or_default().to_owned())
            }
            _ => Err(now.to_string()),
        }
    })
}

/// Waits for the second attempt. Until then, a process of the first could save another checkpoint.
#[track_caller]
fn wait_retried(cluster: &Cluster, run: &str) {
    wait_for(&format!("{run} to be retried"), OVER, || {
        let now = cluster.run(run)?;
        if attempts(&now).len() > 1 { Ok(()) } else { Err(now.to_string()) }
    });
}

#[track_caller]
fn log(cluster: &Cluster, target: &str) -> String {
    cluster.cli(cluster.root(), &["logs", target, "--no-follow"]).exits(0).stdout
}

#[test]
fn training_resumes_elsewhere_from_last_checkpoint_after_host_death() {
    let mut cluster = Cluster::builder(BINARY).env("RUNYARD_NODE_LOST_AFTER", "5s").start();
    let (run, hold) = submit(&cluster, "");
    let node = wait_saved(&cluster, &run, 1, "step-5");
    cluster.kill_host(&node);
    hold.release();
    let over = cluster.wait_over(&run, OVER);
    assert_eq!(over["state"], "succeeded", "{over}");
    let [first, second] = attempts(&over) else { panic!("{over}") };
    assert_ne!(second["workers"][0]["node"], node.as_str(), "{over}");
    assert_eq!(second["from"]["step"], "step-5", "{over}");
    assert_eq!(second["from"]["attempt"], format!("{run}/train.1"), "{over}");
    let said = log(&cluster, &run);
    assert_eq!(said, "from 5 with 1 parts\n", "what was half written was never there");
    assert!(first["lost_ms"].is_u64(), "{over}");
    let said = cluster.cli(cluster.root(), &["describe", &run]).exits(0).stdout;
    for part in
        ["last checkpoint step-5", "of work lost", &format!("resumed from step-5 of {run}/train.1")]
    {
        assert!(said.contains(part), "`{part}` is missing in {said}");
    }
}

#[test]
#[ignore = "long: the leader's `drain` tests and `containers::preemption` cover it"]
fn drain_lets_training_checkpoint_and_resume_elsewhere() {
    let cluster = Cluster::builder(BINARY).start();
    let (run, _hold) = submit(&cluster, "    retry: 0\n");
    let node = wait_saved(&cluster, &run, 1, "step-5");
    let drain = ["nodes", "drain", &node, "--wait", "--reason", "new fan"];
    let said = cluster.cli(cluster.root(), &drain).exits(0).stderr;
    assert!(said.contains("is drained"), "{said}");
    let over = cluster.wait_over(&run, OVER);
    assert_eq!(over["state"], "succeeded", "it is no retry: {over}");
    let [first, second] = attempts(&over) else { panic!("{over}") };
    assert_eq!(first["reason"], format!("node {node} is being drained (new fan)"), "{over}");
    assert_eq!(first["saved"]["step"], "step-7", "the one that it was asked for: {over}");
    assert_eq!(second["from"]["step"], "step-7", "{over}");
    assert_ne!(second["workers"][0]["node"], node.as_str(), "{over}");
    assert_eq!(log(&cluster, &run), "from 7 with 1 parts\n");
    cluster.cli(cluster.root(), &["nodes", "uncordon", &node]).exits(0);
}

#[test]
#[ignore = "long: the state's `checkpoints` tests and `preempted_stage_is_told_*` cover it"]
fn preempted_training_resumes_from_its_checkpoint() {
    let cluster = Cluster::builder(BINARY).agents(1).start();
    let (run, _hold) = submit(&cluster, "    retry: 0\n    resources: { gpu: 2, cpu: 0.5 }\n");
    wait_saved(&cluster, &run, 1, "step-5");
    let folder = cluster.folder("urgent");
    let text = "version: 3\nname: urgent\nstages:\n  now: { run: 'true', priority: high, resources: { gpu: 1, cpu: 0.5 } }\n";
    write_files(&folder, &[("runyard.yaml", text)]);
    let urgent = begin(&cluster, &folder);
    assert_eq!(
        cluster.wait_over(&urgent, OVER)["state"],
        "succeeded",
        "the training waits for the test"
    );
    let over = cluster.wait_over(&run, OVER);
    assert_eq!(over["state"], "succeeded", "it is no retry: {over}");
    let [first, second] = attempts(&over) else { panic!("{over}") };
    let why = format!("preempted by {urgent}/now, which has a higher priority");
    assert_eq!(first["reason"], why, "{over}");
    assert_eq!(first["saved"]["step"], "step-7", "the one that it was asked for: {over}");
    assert_eq!(second["from"]["step"], "step-7", "{over}");
    let events = cluster.cli(cluster.root(), &["events", &run]).exits(0).stdout;
    assert!(events.contains(&format!("preempted by {urgent}/now")), "{events}");
}

/// Saves once, and exits with status 0 when it is asked to stop. The next attempt finishes.
const STOPS_FOR_TIMEOUT: &str = r#"version: 3
name: fit
stages:
  train:
    resources: { cpu: 0.1 }
    timeout: 20s
    retry: { max: 1, on: failure, backoff: 100ms }
    checkpoint: out/ckpt
    outputs: { model: out }
    run: |
      if [ -e out/ckpt/step-1 ]; then
        [ "$(cat out/ckpt/step-1/path)" = "$PWD" ] || [ -z "${RUNYARD_HOST_WORK_DIR-}" ]
        echo "resumed with $(cat out/latest)"
        exit
      fi
      trap 'exit 0' USR1
      echo best > out/best.bin && ln -s "$PWD/out/best.bin" out/latest
      mkdir out/ckpt/.new && echo state > out/ckpt/.new/state.bin && pwd > out/ckpt/.new/path
      mv out/ckpt/.new out/ckpt/step-1
      while sleep 0.1; do :; done
"#;

#[test]
fn stage_that_stops_for_its_timeout_fails_and_resumes_with_its_outputs_and_path() {
    let cluster = Cluster::shared(BINARY);
    let folder = cluster.folder("fit");
    write_files(&folder, &[("runyard.yaml", STOPS_FOR_TIMEOUT)]);
    let run = begin(&cluster, &folder);
    let over = cluster.wait_over(&run, OVER);
    assert_eq!(over["state"], "succeeded", "{over}");

    let why = attempts(&over)[0]["reason"].as_str().unwrap_or_default();
    assert!(why.contains("`allow: timeout`"), "{over}");
    let log = log(&cluster, &format!("{run}/train.2"));
    assert!(log.contains("resumed with best"), "{log}");
}

#[test]
fn training_checkpoints_before_timeout_and_resumes_on_retry() {
    let cluster = Cluster::shared(BINARY);
    let more = "    timeout: 20s\n    retry: { max: 3, on: failure, backoff: 100ms }\n";
    let (run, _hold) = submit(&cluster, more);
    let over = cluster.wait_over(&run, OVER);
    assert_eq!(over["state"], "succeeded", "{over}");
    let (first, second) = (&attempts(&over)[0], &attempts(&over)[1]);
    assert_eq!(first["outcome"], "failure", "{over}");
    let why = first["reason"].as_str().unwrap_or_default();
    assert!(why.contains("before the timeout of 20s") && why.contains("exit status 9"), "{why}");
    assert_eq!(second["from"]["step"], "step-7", "{over}");
}

#[test]
fn f41_corrupt_checkpoint_falls_back_to_the_previous_one() {
    let cluster = Cluster::builder(BINARY).agents(1).start();
    // Without the pause, both saves could become one checkpoint.
    let (run, hold) = submit(&cluster, "    env: { EVERY: 3, PAUSE: 3 }\n");
    wait_saved(&cluster, &run, 1, "step-3");
    fs_err::write(hold.named_in("HOLD/continue"), "").expect("written");
    wait_saved(&cluster, &run, 1, "step-6");
    assert_eq!(rot(&cluster.coordinator_dir(), b"mark-6-"), 1, "it lies there as it is");
    cluster.kill_shim("node-1").expect("it runs");
    wait_retried(&cluster, &run);
    hold.release();
    let over = cluster.wait_over(&run, OVER);
    assert_eq!(over["state"], "succeeded", "{over}");
    let [_, second, third] = attempts(&over) else { panic!("{over}") };
    let why = second["reason"].as_str().unwrap_or_default();
    assert!(why.contains("failed to fetch checkpoint step-6"), "{over}");
    assert_eq!(third["from"]["step"], "step-3", "{over}");
    assert_eq!(log(&cluster, &run), "from 3 with 1 parts\n");
}

/// Corrupts one byte of every occurrence of `bytes` in the files under `folder`. Returns the number
/// of occurrences.
fn rot(folder: &Path, bytes: &[u8]) -> usize {
    let mut rotten = 0;
    for entry in fs_err::read_dir(folder).expect("a folder").flatten() {
        let path = entry.path();
        if path.is_dir() {
            rotten += rot(&path, bytes);
            continue;
        }
        let held = fs_err::read(&path).unwrap_or_default();
        for at in memchr::memmem::find_iter(&held, bytes) {
            let file = fs_err::OpenOptions::new().write(true).open(&path).expect("ours");
            file.file().write_all_at(b"M", at as u64).expect("written");
            rotten += 1;
        }
    }
    rotten
}

/// Only the first worker saves. The second one writes an output, and fails when it is released.
const ONE_WORKER_SAVES: &str = r#"version: 3
name: rows
stages:
  train:
    nodes: 2
    retry: { max: 1, on: failure, backoff: 100ms }
    checkpoint: ckpt
    inputs: { hold: { from: "mount:HOLD", at: hold } }
    outputs: { rows: out }
    run: |
      if [ -e ckpt/step-1 ]; then echo "resumed with $(cat out/*)"; exit; fi
      mkdir out && echo "rows of $NODE_RANK" > "out/$NODE_RANK"
      if [ "$NODE_RANK" = 0 ]; then
        mkdir ckpt/.new && echo state > ckpt/.new/state.bin && mv ckpt/.new ckpt/step-1
      fi
      until [ "$NODE_RANK" = 1 ] && [ -e hold/go ]; do sleep 0.1; done
      exit 1
"#;

#[test]
fn gang_worker_that_saves_no_checkpoint_resumes_with_its_outputs() {
    resumes_with_every_workers_outputs(ONE_WORKER_SAVES);
}

#[test]
fn gang_with_checkpoints_from_the_first_worker_resumes_with_all_outputs() {
    // The outputs are in the checkpoint directory, and the second worker's own save would never be paired.
    let pipeline = ONE_WORKER_SAVES
        .replace("checkpoint: ckpt", "checkpoint: { path: ckpt, from: first }")
        .replace("rows: out", "rows: ckpt")
        .replace("cat out/*", "cat ckpt/preds_$NODE_RANK.*")
        .replace("mkdir out && ", "")
        .replace("out/$NODE_RANK", "ckpt/preds_$NODE_RANK.csv")
        .replace("      fi\n", "      else mv ckpt/preds_1.csv ckpt/preds_1.npy; fi\n");
    resumes_with_every_workers_outputs(&pipeline);
}

fn resumes_with_every_workers_outputs(pipeline: &str) {
    let cluster = Cluster::builder(BINARY).start();
    let (folder, hold) = (cluster.folder("rows"), cluster.hold());
    write_files(&folder, &[("runyard.yaml", &hold.named_in(pipeline))]);
    let run = begin(&cluster, &folder);
    wait_saved(&cluster, &run, 1, "step-1");
    hold.release();
    let over = cluster.wait_over(&run, OVER);
    assert_eq!(over["state"], "succeeded", "{over}");

    let said = log(&cluster, &run);
    for rank in 0..2 {
        assert!(said.contains(&format!("resumed with rows of {rank}")), "{said}");
    }
}

#[test]
fn f43_gang_resumes_from_a_step_that_all_workers_saved() {
    let cluster = Cluster::builder(BINARY).start();
    let (run, hold) = submit(&cluster, "    nodes: 2\n    env: { EVERY: 3, PAUSE: 3 }\n");
    let node = wait_saved(&cluster, &run, 1, "step-3");
    fs_err::write(hold.named_in("HOLD/continue"), "").expect("written");
    // The first worker is ahead, and its part of the later checkpoint is in the store.
    wait_for("its first worker to be further", OVER, || {
        let said = cluster.cli(cluster.root(), &["logs", "--system", &node, "--no-follow"]);
        if said.stdout.contains("step-6") { Ok(()) } else { Err(said.to_string()) }
    });
    cluster.kill_shim(&node).expect("it runs");
    wait_retried(&cluster, &run);
    hold.release();
    let over = cluster.wait_over(&run, OVER);
    assert_eq!(over["state"], "succeeded", "{over}");
    let [_, second] = attempts(&over) else { panic!("{over}") };
    assert_eq!(second["from"]["step"], "step-3", "{over}");
    // Each worker sees the parts saved by all workers, as on a shared file system.
    let said = log(&cluster, &run);
    assert_eq!(said.matches("from 3 with 2 parts").count(), 2, "{said}");
}
