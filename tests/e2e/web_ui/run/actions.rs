//! Cancelling, retrying and approving a run, and who may do so.

use runyard_harness::{Cluster, skip_without, write_files};
use runyard_test_forge::{MockKind, MockPullRequest};

use super::submit;
use crate::ci::mock_forge::{FILE, Repository, pipeline};
use crate::ci::start_cluster;
use crate::web_ui::{EVIL, RUN_TIMEOUT, WebUi, admin_token, user_token};

/// A stage that no node can run, so that it waits until it is cancelled.
const TOO_LARGE: &str =
    "version: 3\nname: large\nstages:\n  train: { run: 'true', resources: { gpu: 8 } }\n";

const GATED: &str = r#"  train:
    run: mkdir out && echo weights > out/model
    outputs: { model: { path: out, type: model } }
  eval:
    evaluates: { model: train.model }
    run: (echo example_id,correct; for i in $(seq 40); do echo "e$i,$((i % 2))"; done) > rows.csv
    results: rows.csv
  gate:
    gate:
      results: eval
      checks: { correct: { metric: correct, min: 0.5 } }
"#;

#[track_caller]
fn assert_disabled(ui: &mut WebUi, label: &str, role: &str) {
    ui.wait_for_texts(&format!("main button:disabled[title*='the {role} role']"), &[label]);
}

/// Leaves the admin logged in.
pub(super) fn check_cancel_and_retry(cluster: &Cluster, ui: &mut WebUi) {
    let folder = cluster.folder("large");
    write_files(&folder, &[("runyard.yaml", TOO_LARGE)]);
    let run = submit(cluster, &folder, &[]);
    let route = format!("/runs/{run}");
    let (viewer, admin) = (user_token(cluster, "vera", "viewer", "default"), admin_token(cluster));
    ui.log_in(&viewer);
    ui.go(&route);
    ui.wait_for_texts(".run-finding h2", &["train is queued"]);
    ui.wait_for_text("the only node cannot run it");
    assert_disabled(ui, "Cancel run", "submitter");

    ui.log_in(&admin);
    ui.go(&route);
    let command = ui.perform("Cancel run", Some(EVIL));
    assert!(command.starts_with(&format!("runyard cancel {run} '--reason=<img")), "{command}");
    let cancelled = cluster.wait_over(&run, RUN_TIMEOUT);
    assert_eq!(cancelled["state"], "cancelled");
    ui.wait_for_text("This run was cancelled.");
    ui.wait_for_text(EVIL);
    ui.assert_harmless();

    ui.log_in(&viewer);
    ui.go(&route);
    assert_disabled(ui, "Retry", "submitter");
    ui.log_in(&admin);
    ui.go(&route);
    assert_eq!(ui.perform("Retry", None), format!("runyard retry {run}"));
    ui.wait_for_texts(".run-finding h2", &["train is queued"]);
}

#[test]
#[ignore = "long: runs a pull request from a mock forge in a browser"]
fn operator_approves_a_forks_run_and_then_its_changed_gate() {
    if skip_without(&["git"]) {
        return;
    }
    let cluster = start_cluster();
    let Some(mut ui) = WebUi::start(&cluster) else { return };
    let strict = pipeline("hub", "", GATED);
    let repository = Repository::connect(&cluster, MockKind::GitHub, "hub", &[(FILE, &strict)]);
    let lenient = format!("{strict}      inconclusive: allow\n");
    let pull = repository.open(MockPullRequest::from_fork("outsider", "fix"), &[(FILE, &lenient)]);
    let run = repository.run_of(pull);
    let route = format!("/runs/{run}");

    ui.log_in(&user_token(&cluster, "sam", "submitter", "default"));
    ui.go(&route);
    ui.wait_for_text(&format!("pull request #{pull} into main, from a fork"));
    assert_disabled(&mut ui, "Approve run", "operator");

    ui.log_in(&user_token(&cluster, "olga", "operator", "default"));
    ui.go(&route);
    assert_eq!(ui.perform("Approve run", None), format!("runyard approve {run}"));
    let ended = cluster.wait_over(&run, RUN_TIMEOUT);
    assert_eq!(ended["trigger"]["approver"], "olga", "{ended}");
    assert_eq!(ended["trigger"]["awaits_gate_approval"], true, "{ended}");
    ui.wait_for_text("This pull request changes gates: gate");
    ui.wait_for_element(".gate-summary");
    // The home page has the request too, although the run has finished.
    ui.go("/");
    ui.perform("Approve gate changes", None);
    repository.wait_status(pull, "success", &run);
    ui.wait_until("!document.body.innerText.includes('changes gates')");
    ui.assert_harmless();
}

#[test]
#[ignore = "long: retries a stage in a browser"]
fn retrying_a_stage_leaves_other_failed_stages_alone() {
    let cluster = start_cluster();
    let folder = cluster.folder("two");
    let stages = "  first: { run: 'exit 1' }\n  second: { run: 'exit 2' }\n";
    write_files(&folder, &[("runyard.yaml", &format!("version: 3\nname: two\nstages:\n{stages}"))]);
    let run = submit(&cluster, &folder, &[]);
    let Some(mut ui) = WebUi::as_admin(&cluster) else { return };
    cluster.wait_over(&run, RUN_TIMEOUT);

    ui.go(&format!("/runs/{run}"));
    let command = ui.perform("Retry stage", None);
    let ended = cluster.wait_over(&run, RUN_TIMEOUT);
    for stage in ended["stages"].as_array().expect("stages") {
        let name = stage["name"].as_str().expect("a name");
        let was_retried = command == format!("runyard retry {run}/{name}");
        let attempts = stage["tasks"][0]["attempts"].as_array().map(Vec::len);
        assert_eq!(attempts, Some(1 + usize::from(was_retried)), "{command}: {stage}");
    }
    ui.go(&format!("/runs/{run}?tab=timeline"));
    ui.wait_until("document.querySelectorAll('.timeline-track .running.tone-bad').length === 3");
}
