//! Tests stages with several workers: what they know of each other, their outputs, and how they end
//! together.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use runyard_harness::{Cluster, scaled_timeout, wait_for, write_files};
use serde_json::Value;

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const OVER: Duration = Duration::from_secs(120);

fn run(cluster: &Cluster, folder: &Path) -> Value {
    let run = cluster.cli(folder, &["run", "-d"]).exits(0).stdout.trim().to_owned();
    cluster.wait_over(&run, OVER)
}

fn log(cluster: &Cluster, run: &Value) -> String {
    let name = run["name"].as_str().expect("a name");
    cluster.cli(cluster.root(), &["logs", name, "--no-follow"]).exits(0).stdout
}

const PARTS: &str = r#"version: 3
name: parts
stages:
  train:
    nodes: 2
    run: |
      mkdir out shards
      [ "$NODE_RANK" = 0 ] && echo whole > out/model
      echo "part $NODE_RANK" > shards/PART
      echo "{\"id\": $NODE_RANK, \"correct\": 1}" > rows-$NODE_RANK.jsonl
      [ "$NODE_RANK" = 0 ] || [ ALONE = no ] || rm rows-*
    outputs: { model: out/model, shards: { path: shards, from: all } }
    results: rows-*.jsonl
  read:
    run: cat "$RUNYARD_INPUT_SHARDS"/*
    cache: false
    inputs: { shards: train.shards }
"#;

#[test]
fn gang_outputs_are_merged_and_conflicting_file_is_reported() {
    let cluster = Cluster::builder(BINARY).start();
    let folder = cluster.folder("parts");
    let submit = |part: &str, alone: &str| {
        let pipeline = PARTS.replace("PART", part).replace("ALONE", alone);
        write_files(&folder, &[("runyard.yaml", &pipeline)]);
        run(&cluster, &folder)
    };
    for (alone, rows) in [("no", 2), ("yes", 1)] {
        let over = submit("$NODE_RANK", alone);
        assert_eq!(over["state"], "succeeded", "{over}");
        let outputs = over["stages"][0]["tasks"][0]["outputs"].as_array().expect("a list");
        let found: Vec<_> = outputs.iter().map(|one| (&one["name"], &one["files"])).collect();
        let [model, results, shards] = ["model", "results", "shards"].map(Value::from);
        let [one, rows, two] = [1, rows, 2].map(Value::from);
        assert_eq!(found, [(&model, &one), (&results, &rows), (&shards, &two)]);
        let said = log(&cluster, &over);
        assert!(said.contains("part 0") && said.contains("part 1"), "{said}");
    }

    let over = submit("same", "no");
    let task = &over["stages"][0]["tasks"][0];
    let reason = task["reason"].as_str().unwrap_or_default();
    assert_eq!((&over["state"], &task["outputs"]), (&"failed".into(), &Value::Array(vec![])));
    assert!(reason.contains("output shards: workers 0 and 1 both wrote `same`"), "{over}");
}

const SHARDED: &str = r#"version: 3
name: sharded
stages:
  train:
    nodes: 2
    run: mkdir out; echo "$NODE_RANK" | tee "out/shard-$NODE_RANK" > out/index; echo same > out/config
    outputs: { model: out }
"#;

#[test]
fn gang_output_has_every_nodes_files_and_keeps_differing_copies() {
    let cluster = Cluster::builder(BINARY).start();
    let folder = cluster.folder("sharded");
    write_files(&folder, &[("runyard.yaml", SHARDED)]);
    let over = run(&cluster, &folder);
    let warning = over["stages"][0]["tasks"][0]["warning"].as_str().unwrap_or_default();
    assert!(warning.contains("different copies of `index`:"), "{over}");

    cluster.cli(&folder, &["artifacts", "get", "sharded-1", "--into", "got"]).exits(0);
    let files = ["model/shard-0", "model/shard-1", "model/index", "_model.copies/rank-1/index"]
        .map(|path| fs_err::read_to_string(folder.join("got/train").join(path)).expect("a file"));
    assert_eq!(files.concat(), "0\n1\n0\n1\n");
}

/// A fake `check_torchrun_stage` that implements these flags and rejects all others.
const TORCHRUN: &str = r#"#!/bin/sh
while :; do
  case $1 in
    --nnodes=2 | --master_addr=127.0.0.1 | --master_port=[1-9]*) ;;
    --node_rank=*) node=${1#*=} ;;
    --nproc_per_node=*) processes=${1#*=} ;;
    --no_python) shift; break ;;
    *) echo "what is $1?"; exit 2 ;;
  esac
  shift
done
local=0
while [ "$local" -lt "$processes" ]; do
  LOCAL_RANK=$local RANK=$((node * processes + local)) "$@" || exit
  local=$((local + 1))
done
"#;

const LAUNCHED: &str = r#"version: 3
name: launched
stages:
  train:
    nodes: 2
    launch: torchrun
    resources: { gpu: 2 }
    env: { PATH: "bin:/usr/bin:/bin" }
    run: |
      said="rank $RANK"
      echo "$said by $GLOO_SOCKET_IFNAME $NCCL_SOCKET_IFNAME"
"#;

#[test]
fn torchrun_gets_gang_settings_and_each_process_its_network_interface() {
    let cluster = Cluster::builder(BINARY).start();
    let folder = cluster.folder("launched");
    write_files(&folder, &[("runyard.yaml", LAUNCHED), ("bin/torchrun", TORCHRUN)]);
    let program = std::fs::Permissions::from_mode(0o755);
    fs_err::set_permissions(folder.join("bin/torchrun"), program).expect("it is ours");
    let over = run(&cluster, &folder);
    let said = log(&cluster, &over);
    assert_eq!(over["state"], "succeeded", "{said}");
    for rank in 0..4 {
        // All test nodes are on this host and reach each other over loopback.
        assert!(said.contains(&format!("rank {rank} by lo =lo")), "{said}");
    }
}

/// One worker fails and the other ignores SIGTERM. Both print the time in milliseconds.
const DEAF: &str = r#"version: 3
name: deaf
stages:
  train:
    nodes: 2
    run: |
      trap '' TERM
      if [ "$NODE_RANK" = 0 ]; then
        while [ ! -e hold/go ]; do sleep 0.1; done
        echo "failed $(date +%s%3N)"; exit 1
      fi
      while :; do echo "alive $(date +%s%3N)"; sleep 0.1; done
    inputs: { hold: { from: "mount:HOLD", at: hold } }
"#;

#[test]
fn f43_failed_gang_workers_ignoring_sigterm_are_killed_within_seconds() {
    let cluster = Cluster::builder(BINARY).start();
    let folder = cluster.folder("deaf");
    write_files(&folder, &[("runyard.yaml", &cluster.hold().named_in(DEAF))]);
    cluster.cli(&folder, &["run", "-d"]).exits(0);
    wait_for("the second worker to ignore SIGTERM", OVER, || {
        let log = cluster.cli(&folder, &["logs", "deaf-1", "--no-follow"]).stdout;
        if log.contains("alive") { Ok(()) } else { Err(log) }
    });

    cluster.hold().release();
    let over = cluster.wait_over("deaf-1", OVER);
    let said = log(&cluster, &over);
    let last = |word: &str| {
        let times = said.split(word).skip(1).filter_map(|rest| rest.split_whitespace().next());
        times.filter_map(|time| time.parse::<u64>().ok()).max().map(Duration::from_millis)
    };
    let [alive, failed] = ["alive ", "failed "].map(|word| last(word).expect("a time"));
    let outlived = alive.checked_sub(failed).expect("the deaf one ends last");
    // Five seconds of grace, plus slack for a machine busy with other tests. A cancelled stage gets
    // ten.
    assert!(outlived < scaled_timeout(Duration::from_secs(8)), "{outlived:?}: {over}");
}
