//! Tests stages in containers, using a real Podman.

mod agent;
pub(crate) mod docker;
mod exec;
mod faults;
pub(crate) mod images;
mod isolation;
pub(crate) mod podman;
mod preemption;
mod project_users;
mod root_squash;
mod rootless;
mod serving;
mod tracking;

use std::time::Duration;

use podman::{IMAGE, Podman};
use runyard_harness::{Cluster, wait_for, write_files};
use serde_json::Value;

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const OVER: Duration = Duration::from_secs(120);

/// Submits a pipeline after substituting `IMAGE` and `HOLD`.
#[track_caller]
fn submit(cluster: &Cluster, name: &str, stages: &str) -> String {
    let folder = cluster.folder(&format!("repository-{name}"));
    let text = format!("version: 3\nname: {name}\nstages:\n{stages}").replace("IMAGE", IMAGE);
    let files = [("runyard.yaml", &*cluster.hold().named_in(&text)), ("data.txt", "some data\n")];
    write_files(&folder, &files);
    cluster.cli(&folder, &["run", "-d"]).exits(0).stdout.trim().to_owned()
}

/// Returns the first task of a stage.
fn task<'r>(run: &'r Value, stage: &str) -> &'r Value {
    let stages = run["stages"].as_array().expect("stages");
    &stages.iter().find(|one| one["name"] == stage).expect("the stage")["tasks"][0]
}

/// Waits until the run's log contains `words`.
#[track_caller]
fn wait_said(cluster: &Cluster, run: &str, words: &str) {
    wait_for(&format!("`{words}` in the log of {run}"), OVER, || {
        let logs = cluster.cli(cluster.root(), &["logs", run, "--no-follow"]);
        if logs.stdout.contains(words) { Ok(()) } else { Err(logs.to_string()) }
    });
}

const SAME: &str = r#"
      echo "in $(pwd | sed 's,.*/,,') with $(cat data.txt) as $(id -u)"
      echo "to err" >&2
      echo '{"loss": 0.5, "step": 1}' >> "$RUNYARD_METRICS"
      echo "best=7" >> "$RUNYARD_OUTPUT"
      echo "$WORDS" > "$RUNYARD_SUMMARY"
      mkdir -p out/deep; cat "$RUNYARD_INPUT_ROWS/data.txt" "$RUNYARD_INPUT_HELD/given" > out/deep/rows
      printf '%s' "$WORDS" > out/words; chmod +x out/words
      touch /tmp/of-this-stage && echo "it writes to /tmp"
"#;

#[test]
fn stage_behaves_the_same_in_a_container_and_as_a_process() {
    let Some(podman) = Podman::here() else {
        return;
    };
    let cluster = podman.cluster(1);
    fs_err::write(cluster.root().join("hold/given"), "held\n").expect("written");
    let stage = |name: &str, image: &str| {
        format!(
            "  {name}:\n    run: |{}    {image}\n    env: {{ WORDS: \"it's \\\"two\\\"\\n$lines\" }}\n    \
             inputs: {{ rows: \"file:data.txt\", held: \"mount:HOLD\" }}\n    outputs: {{ out: out }}\n    \
             resources: {{ cpu: 0.5, memory: 200MB }}\n",
            SAME
        )
    };
    let stages =
        stage("process", "cache: true") + &stage("container", "image: IMAGE\n    shell: sh");
    let name = submit(&cluster, "same", &stages);
    let run = cluster.wait_over(&name, OVER);
    assert_eq!(run["state"], "succeeded", "{run}");
    let (process, container) = (task(&run, "process"), task(&run, "container"));
    for what in ["outputs", "metrics", "values", "summary"] {
        assert!(!process[what].is_null(), "{what}: {process}");
        assert_eq!(process[what], container[what], "{what}");
    }
    let log = |stage: &str| {
        let said = cluster.cli(cluster.root(), &["logs", &format!("{name}/{stage}")]).exits(0);
        let mut lines: Vec<String> = said.stdout.lines().map(str::to_owned).collect();
        lines.sort();
        lines
    };
    assert_eq!(log("process"), log("container"));
    assert!(log("container").iter().any(|line| line.contains("it writes to /tmp")));
    assert!(!std::path::Path::new("/tmp/of-this-stage").exists(), "that is its own");
    assert_eq!(podman.containers(), [""; 0]);
    let again = submit(&cluster, "same", &stages);
    let again = cluster.wait_over(&again, OVER);
    assert_eq!(task(&again, "container")["cached"], true, "{again}");
}
