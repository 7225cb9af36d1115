//! Tests the list of pipelines, and the forms that start and repeat runs.

use runyard_harness::{Cluster, skip_without};

use super::audited::assert_audited;
use super::{BINARY, EVIL, RUN_TIMEOUT, WebUi, hostile_repository, user_token};

const PIPELINE: &str = r#"version: 3
name: app
params:
  wrong: { type: int, default: 0, min: 0, help: HELP }
triggers: { pull_request: {}, schedule: [{ cron: "0 3 29 2 *" }] }
defaults: { resources: { cpu: 0.1 } }
stages:
  eval:
    run: (echo id,correct; for i in $(seq 200); do echo "$i,$((i > RUNYARD_PARAM_WRONG))"; done) > rows.csv
    results: rows.csv
  gate: { gate: { results: eval, checks: { accuracy: { metric: correct, min: 0.5 } } } }
"#;

const FIELD: &str = "dialog[open] [name='param:wrong']";

/// Opens the form behind the first button with this text, and starts a run with `wrong`.
fn start_run(ui: &mut WebUi, button: &str, wrong: &str, expected_run: &str) {
    ui.click_text("main button", button);
    ui.wait_for_element(FIELD);
    ui.fill(FIELD, wrong);
    ui.wait_for_text(&format!("-p wrong={wrong}"));
    ui.assert_harmless();
    ui.click("dialog[open] button[type=submit]");
    ui.wait_for_texts("h1", &[expected_run]);
}

fn correct_a_refused_value(ui: &mut WebUi) {
    let error = "dialog[open] [role=alert]";
    ui.go("/pipelines");
    ui.click_text("main button", "Start a run");
    ui.fill(FIELD, "-1");
    ui.wait_for_text("-p wrong=-1");
    ui.click("dialog[open] button[type=submit]");
    ui.wait_for_element(error);
    let shown = ui.texts(error).concat();
    assert!(shown.contains("wrong"), "{shown}");

    ui.fill(FIELD, "20");
    ui.wait_for_text("-p wrong=20");
    assert_eq!(ui.count(error), 0, "the error is about another value");
    ui.click_text("dialog[open] .dialog-buttons button", "Close");
    ui.wait_until("!document.querySelector('dialog[open]')");
}

#[test]
#[ignore = "long: starts another cluster and browser"]
fn pipelines_are_listed_started_at_a_ref_and_repeated() {
    if skip_without(&["git"]) {
        return;
    }
    let cluster = Cluster::builder(BINARY).agents(1).start();
    let Some(mut ui) = WebUi::start(&cluster) else { return };
    let file = PIPELINE.replace("HELP", &serde_json::json!(EVIL).to_string());
    let folder = hostile_repository(&cluster, &[("runyard.yaml", &file)]);
    cluster.cli(&folder, &["repos", "add", &folder.to_string_lossy(), "--name", "ml"]).exits(0);
    cluster.cli(&folder, &["run", "-d", "--name", "other", "--cpus", "0.1", "--", "true"]).exits(0);

    ui.log_in(&user_token(&cluster, "sam", "submitter", "default"));
    ui.go("/pipelines");
    ui.wait_for_texts(".pipeline-card h2", &["app", "other"]);
    ui.wait_for_texts(".pipeline-card .chip", &["pull request", "schedule 0 3 29 2 * (UTC)"]);
    ui.wait_for_texts("[aria-label=Repositories] .state", &["ok"]);
    ui.wait_for_text("Next firing");

    start_run(&mut ui, "Start a run", "10", "app-1");
    start_run(&mut ui, "Repeat", "150", "app-2");
    assert_audited(&cluster, "Pipelines/Start", &["sam ok app-1"]);
    assert_audited(&cluster, "Pipelines/Repeat", &["sam ok app-2"]);
    assert_eq!(cluster.wait_over("app-1", RUN_TIMEOUT)["state"], "succeeded");
    assert_eq!(cluster.wait_over("app-2", RUN_TIMEOUT)["outcome"], "rejected");
    correct_a_refused_value(&mut ui);

    ui.log_in(&user_token(&cluster, "vi", "viewer", "default"));
    ui.go("/pipelines");
    ui.wait_for_texts(".gate-cell b", &["25.00%", "95.00%"]);
    assert_eq!(ui.count(".pipeline-card button"), 0, "a viewer can start nothing");

    ui.click_text(".pipeline-card a", "All runs");
    ui.wait_for_texts(".run-table .run-name", &["app-2", "app-1"]);
    ui.wait_for_texts(".gate-line b", &["25.00%", "95.00%"]);
    ui.assert_harmless();
}
