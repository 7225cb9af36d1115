//! Imported files and parameters that choose a dataset's version, by hand and in a pull request.

use std::time::Duration;

use runyard_harness::{skip_without, wait_for, write_files};
use runyard_test_forge::{MockKind, MockPullRequest};
use serde_json::json;

use super::mock_forge::{FILE, Repository, assert_contains};
use super::shared_cluster;

const MAIN_FILE: &str = r#"version: 3
name: shared
import: ci/stages.yaml
defaults: { resources: { cpu: 0.1 } }
"#;

#[test]
fn pull_request_that_changes_only_an_imported_gate_runs_and_needs_approval() {
    // Half of the examples are correct, so `min: 0.5` is inconclusive.
    const STAGES: &str = r#"stages:
  eval:
    run: (echo example_id,correct; for i in $(seq 40); do echo "e$i,$((i % 2))"; done) > rows.csv
    results: rows.csv
  gate: { gate: { results: eval, checks: { correct: { metric: correct, min: 0.5 } } } }
"#;
    if skip_without(&["git"]) {
        return;
    }
    let cluster = shared_cluster();
    let main = format!("{MAIN_FILE}triggers: {{ pull_request: {{ paths: 'src/**' }} }}\n");
    let files = [(FILE, main.as_str()), ("ci/stages.yaml", STAGES)];
    let repository = Repository::connect(&cluster, MockKind::GitHub, "shared", &files);

    let lenient = STAGES.replace("checks:", "inconclusive: allow, checks:");
    let pull = repository.open(MockPullRequest::new("lenient"), &[("ci/stages.yaml", &lenient)]);
    let body = repository.wait_comment(pull, "succeeded, waiting for approval");
    assert_contains(body.lines().nth(1).expect("a body"), "not merge yet: the gates changed");
    repository.wait_status(pull, "pending", "");
    let statuses = repository.forge.statuses(&repository.forge.head(pull));
    assert!(statuses.iter().all(|status| status.state != "success"), "{statuses:?}");
    let run = repository.run_of(pull);
    repository.cli(&["approve", &run]).exits(0);
    repository.wait_status(pull, "success", &run);

    let broken = STAGES.replace("results: rows", "resluts: rows");
    let pull = repository.open(MockPullRequest::new("broken"), &[("ci/stages.yaml", &broken)]);
    assert_contains(&repository.wait_comment(pull, "resluts"), "ci/stages.yaml:4");
}

#[test]
fn chosen_version_is_pinned_and_changes_neither_the_trigger_nor_other_stages() {
    const STAGES: &str = r#"stages:
  work: { run: 'true', inputs: { data: "dataset://raw@${{ params.v }}" } }
  other: { run: echo, cache: true }
"#;
    let cluster = shared_cluster();
    let (code, data) = (cluster.folder("code"), cluster.folder("raw"));
    let main = format!("{MAIN_FILE}params: {{ v: latest }}\ntriggers: {{ dataset: raw }}\n");
    write_files(&code, &[(FILE, main.as_str()), ("ci/stages.yaml", STAGES)]);
    let add_version = |rows: &str| {
        write_files(&data, &[("rows.csv", rows)]);
        cluster.cli(&data, &["datasets", "add", "raw", "."]).exits(0);
    };
    add_version("a\n");
    cluster.cli(&code, &["run", "--wait"]).exits(0);

    write_files(
        &code,
        &[("ci/stages.yaml", format!("# A comment is no code.\n{STAGES}").as_str())],
    );
    let output = cluster.cli(&code, &["run", "--wait", "-p", "v=1"]).exits(0);
    assert_contains(&output.stderr, "neither sets nor changes that trigger");
    let patience = Duration::from_secs(60);
    let chosen = cluster.wait_over("shared-2", patience);
    assert_eq!(chosen["pinned"], json!({ "dataset://raw@1": 1 }));
    let stages = chosen["stages"].as_array().expect("stages");
    let other = stages.iter().find(|stage| stage["name"] == "other").expect("the stage");
    assert_eq!(other["tasks"][0]["cached"], true);

    add_version("b\n");
    wait_for("the triggered run", patience, || cluster.run("shared-3"));
    let triggered = cluster.wait_over("shared-3", patience);
    assert_eq!(triggered["pinned"], json!({ "dataset://raw@latest": 2 }));
}
