//! Tests that new data starts the head of a repository's default branch.

use std::time::Duration;

use runyard_harness::{Cluster, skip_without, wait_for, write_files};

use super::git_repo::{GitRepo, ended, runs, task};
use super::shared_cluster;

const PIPELINE: &str = r#"version: 3
name: tune
triggers: { model: [base@stable] }
stages:
  work:
    resources: { cpu: 0.1 }
    inputs: { base: "model://base@stable" }
    run: echo "seen=$KIND $(cat "$RUNYARD_INPUT_BASE/weights")" >> "$RUNYARD_OUTPUT"
    env: { KIND: "${{ trigger.kind }}" }
"#;

fn add_base(cluster: &Cluster, weights: &str) {
    let folder = cluster.folder("base");
    write_files(&folder, &[("weights", weights)]);
    cluster.cli(&folder, &["models", "add", "base", ".", "--alias", "stable"]).exits(0);
}

#[test]
fn moved_alias_runs_the_default_branch_or_says_why_not() {
    if skip_without(&["git"]) {
        return;
    }
    let cluster = shared_cluster();
    let repo = GitRepo::new(&cluster, "tune");
    repo.commit("first", &[("runyard.yaml", PIPELINE)]);
    repo.push("main");
    repo.add(&cluster, &[]);
    let head = repo.commit("second", &[("notes.txt", "not polled yet")]);
    repo.push("main");
    // No poll is requested, so the firing itself must wake the poller.
    add_base(&cluster, "one");
    wait_for("the run", Duration::from_secs(60), || cluster.run("tune-1"));
    let run = ended(&cluster, "tune-1", "succeeded");
    assert_eq!(run["git"]["commit"], head);
    assert_eq!(task(&run, "work")["values"]["seen"], "model one");

    repo.publish(&cluster, "main", &[("runyard.yaml", "version: [")]);
    add_base(&cluster, "two");
    repo.poll(&cluster).assert_no_run("model://base@stable (version 2)");
    let listed = cluster.cli(cluster.root(), &["triggers", "ls", "-o", "json"]).exits(0).json();
    assert_eq!(listed["items"][0]["firings"][1]["state"], "refused", "{listed}");
    assert_eq!(runs(&cluster).len(), 1);
}
