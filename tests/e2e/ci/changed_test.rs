//! What a pull request's report says about its differences from the champion, and about its test.

use runyard_harness::skip_without;
use runyard_test_forge::{MockKind, MockPullRequest};

use super::mock_forge::{FILE, MAIN, Repository, assert_contains};
use super::shared_cluster;

const PIPELINE: &str = "version: 3
name: fair
triggers: { push: { branches: [main] }, pull_request: {} }
defaults: { resources: { cpu: 0.1 } }
params: { epochs: { type: int, default: 20 } }
stages:
  train:
    run: mkdir out && cp skill.txt out/ && echo $RUNYARD_PARAM_EPOCHS > out/epochs
    outputs: { model: { path: out, type: model } }
  eval:
    evaluates: { model: train.model }
    run: sh eval.sh
    results: rows.csv
  gate:
    gate:
      results: eval
      against: { model: fair@champion, if-none: absolute }
      checks: { accuracy: { metric: correct, min: 0.5, margin: 10pt } }
      promote: { model: train.model, to: fair@champion }
";

/// Returns a script that tests the first `count` examples. A model is right on those below its skill.
fn evaluation(count: u32) -> String {
    format!(
        "skill=$(cat \"$RUNYARD_INPUT_MODEL\"/s*)\n\
         (echo id,correct; for i in $(seq {count}); do echo e$i,$((i <= skill)); done) > rows.csv\n"
    )
}

#[test]
fn weakened_test_waits_for_an_operator_and_a_merged_one_is_not_blamed_on_later_pull_requests() {
    if skip_without(&["git"]) {
        return;
    }
    let cluster = shared_cluster();
    let [whole, half, more] = [200, 100, 110].map(evaluation);
    let files = [(FILE, PIPELINE), ("eval.sh", &whole), ("skill.txt", "160")];
    let repository = Repository::connect(&cluster, MockKind::GitHub, "fair", &files);
    repository.poll();
    repository.wait_run("fair-1", "succeeded");

    let weakening = [("eval.sh", half.as_str()), ("skill.txt", "110"), ("README.md", "text")];
    let pull = repository.open(MockPullRequest::new("weaker"), &weakening);
    let run = repository.run_of(pull);
    repository.wait_status(pull, "pending", "succeeded with a changed test");
    let body = repository.wait_comment(pull, "succeeded, waiting for approval");
    assert_contains(&body, "## ⏳ Do not merge yet: the test changed\n");
    assert_contains(&body, "* Code: skill.txt\n* Parameters: no change\n");
    assert_contains(&body, "against fair-1: 100 of 200 examples dropped; changed: eval.sh;");
    assert_contains(&body, "* Other files: README.md\n");
    repository.cli(&["approve", &run]).exits(0);
    repository.wait_status(pull, "success", &run);

    // The gate rejects this commit's model, so the champion was last judged by the whole test.
    let short = PIPELINE.replace("pull_request: {}", "pull_request: { params: { epochs: 2 } }");
    let commit = repository.push(MAIN, &[(FILE, &short), ("eval.sh", &half), ("skill.txt", "10")]);
    repository.poll();
    repository.wait_run(&repository.runs_of(&commit)[0], "failed");

    let adding = [("eval.sh", more.as_str()), ("skill.txt", "160")];
    let pull = repository.open(MockPullRequest::new("later"), &adding);
    repository.wait_status(pull, "success", "succeeded");
    let body = repository.wait_comment(pull, "not comparable with the champion");
    assert_contains(&body, "(epochs 2, not 20)");
    assert_contains(&body, "the test was edited");
    assert_contains(&body, "* Parameters: epochs (20 → 2)\n");
    assert_contains(&body, "the same 100 examples, 10 added");
}
