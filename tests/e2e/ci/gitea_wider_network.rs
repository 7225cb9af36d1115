//! A pull request on a real Gitea widens a PyTorch network, whose code then cannot load the
//! champion's weights.

use runyard_harness::{wait_for, write_files};
use runyard_testkit::{skip, skip_without};
use serde_json::json;

use super::gitea_project::{PATIENCE, Project};
use super::gitea_server::PROGRAMS;
use super::mock_forge::assert_contains;

const NETWORK: &str = include_str!("gitea_wider_network/network.py");
const DATA: &str = include_str!("gitea_wider_network/data.py");
const PIPELINE: &str = r#"version: 3
name: circle
triggers: { push: { branches: [main] }, pull_request: {} }
defaults: { python: { venv: VENV } }
stages:
  train:
    run: python network.py
    outputs: { model: { path: out, type: model } }
  eval:
    evaluates: { model: train.model }
    test: { files: [data.py] }
    # So that the champion's own code really runs.
    cache: false
    run: python network.py "$RUNYARD_INPUT_MODEL/weights.pt"
    results: rows.csv
  gate:
    gate:
      results: eval
      against: { model: circle@champion, if-none: absolute }
      checks: { accuracy: { metric: correct, min: 0.5, margin: 1pt } }
      promote: { model: train.model, to: circle@champion }
"#;

#[test]
#[ignore = "long: needs PyTorch"]
fn wider_network_is_judged_and_released_without_a_person() {
    let Ok(python) = std::env::var("RUNYARD_TEST_MLFLOW3_PYTHON") else {
        return skip("RUNYARD_TEST_MLFLOW3_PYTHON names no environment with PyTorch");
    };
    if skip_without(&PROGRAMS) {
        return;
    }
    let pipeline = PIPELINE.replace("VENV", python.trim_end_matches("/bin/python"));
    let project = Project::start_with(
        1,
        &[("runyard.yaml", &pipeline), ("network.py", NETWORK), ("data.py", DATA)],
    );
    project.connect(&["--poll", "1s"]);
    let first = project.commit_and_push("main", "Add a narrow network");
    project.wait_status(&first, "runyard/circle (push)", "success");
    project.require_status("runyard/circle");

    write_files(&project.folder, &[("network.py", &NETWORK.replace("WIDTH = 2", "WIDTH = 32"))]);
    let head = project.commit_and_push("wider", "Widen the network");
    let fields = json!({ "head": "wider", "base": "main", "title": "Widen the network" });
    wait_for("Gitea to see the branch", PATIENCE, || project.gitea.post("pulls", &fields));
    project.wait_status(&head, "runyard/circle", "success");
    let (_, comment) = project.wait_comment(1, "Ready to merge: better");
    println!("{comment}");
    assert_contains(&comment, "the weights, file network");

    project.merge(1).expect("the required check has passed");
    let main = project.gitea.get("branches/main").expect("the branch");
    let merged = main["commit"]["id"].as_str().expect("a commit");
    project.wait_status(merged, "runyard/circle (push)", "success");
    assert_eq!(project.champion_commit("circle"), merged);
}
