//! Tests how a stage starts: its shell, its snapshot, and the settings and caches of its libraries.

use std::time::Duration;

use runyard_harness::{Cluster, write_files};
use serde_json::Value;

use crate::containers::podman::{IMAGE, Podman};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const OVER: Duration = Duration::from_secs(120);

/// Runs a pipeline to its end, and returns the run and its log.
fn run(cluster: &Cluster, files: &[(&str, &str)]) -> (Value, String) {
    let folder = cluster.folder("repository");
    write_files(&folder, files);
    let name = cluster.cli(&folder, &["run", "-d"]).exits(0).stdout.trim().to_owned();
    let over = cluster.wait_over(&name, OVER);
    (over, cluster.cli(cluster.root(), &["logs", &name, "--no-follow"]).exits(0).stdout)
}

#[track_caller]
fn assert_logged(log: &str, lines: &[&str]) {
    for line in lines {
        assert!(log.contains(line), "`{line}` is missing:\n{log}");
    }
}

const PROCESSES: &str = r#"version: 3
name: start
stages:
  fresh:
    run: |
      echo "found" $(find . -type f ! -name runyard.yaml | sort) "and $(cat data/a.csv)"
      echo "passed $NCCL_DEBUG ${HF_TOKEN-no token}"
      mkdir out && echo new > out/model
      mkdir -p "$HF_HOME" && echo cached > "$HF_HOME/model"
    inputs: { data: { from: "file:data", at: data } }
    outputs: { model: out }
  python:
    inputs: { model: fresh.model }
    run: |
      #!/usr/bin/env python3
      import os, helper
      print("python read", open(os.environ["HF_HOME"] + "/model").read())
  piped:
    needs: python
    run: |
      sh -c 'exit 3' | cat
      echo "too late"
"#;

#[test]
fn stage_starts_fresh_keeps_its_caches_and_fails_early() {
    let builder = Cluster::builder(BINARY).agents(1).env("HF_HOME", "").env("HF_HUB_CACHE", "");
    let cluster = builder.env("NCCL_DEBUG", "WARN").env("HF_TOKEN", "the-operators").start();
    let files =
        [("runyard.yaml", PROCESSES), ("helper.py", ""), ("data/a.csv", "1,2"), ("out/old", "old")];
    let (over, log) = run(&cluster, &files);
    let lines = [
        "runyard: the stage starts without the snapshot's `out/old`",
        "found ./data/a.csv ./helper.py and 1,2",
        "passed WARN no token",
        "python read cached",
    ];
    assert_logged(&log, &lines);
    assert!(over["state"] == "failed" && over.to_string().contains("exit status 3"), "{over}");
    assert!(!log.contains("too late"), "{log}");

    let cache = cluster.cli(cluster.root(), &["cache", "ls", "-o", "json"]).exits(0).json();
    let items = cache["items"][0]["items"].as_array().expect("a list");
    let is_ours = |item: &Value| item["kind"] == "frameworks" && item["name"] == "default";
    assert!(items.iter().any(is_ours), "{cache}");
}

const CONTAINERS: &str = r#"version: 3
name: start
stages:
  fill:
    image: IMAGE
    run: mkdir -p "$TRITON_CACHE_DIR" && echo kernel > "$TRITON_CACHE_DIR/a"
  read:
    image: IMAGE
    needs: fill
    run: |
      echo "found $(cat "$TRITON_CACHE_DIR/a") and $HF_HOME"
      false
      echo "too late"
"#;

#[test]
fn container_without_bash_warns_stops_at_a_failure_and_keeps_its_caches() {
    let Some(podman) = Podman::here() else { return };
    podman.import_with(IMAGE, "with models", &["ENV HF_HOME=/models"]);
    let cluster = podman.cluster(1);
    let (over, log) = run(&cluster, &[("runyard.yaml", &CONTAINERS.replace("IMAGE", IMAGE))]);
    assert_logged(&log, &["warning: bash was not found", "found kernel and /models"]);
    assert!(over["state"] == "failed" && !log.contains("too late"), "{log}");
}
