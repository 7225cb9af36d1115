//! Tests the home page: what is live, what waits for whom, and its actions.

use runyard_harness::{Cluster, SERVED, scored_model_pipeline, scored_model_rows};
use serde_json::json;

use super::{BINARY, EVIL, RUN_TIMEOUT, WebUi, hostile_repository, user_token};

const LIVE_MODELS: &str = ".live-model a";
const WAITING_FOR_ME: &str = "[aria-label='Waiting for you'] h3 a";

#[test]
#[ignore = "long: starts a browser and rolls out two revisions"]
fn operator_approves_pins_and_rolls_back_from_the_home_page() {
    let cluster = Cluster::builder(BINARY).agents(1).gateway().start();
    let Some(mut ui) = WebUi::start(&cluster) else { return };
    ui.log_in(&user_token(&cluster, "vera", "viewer", "default"));
    ui.wait_for_text("Starting a run needs the submitter role");

    let pipeline = scored_model_pipeline("served", SERVED) + "    approval: operator\n";
    let files = [("runyard.yaml", pipeline.as_str()), ("rows.csv", &scored_model_rows())];
    let folder = hostile_repository(&cluster, &files);
    cluster.cli(&folder, &["run", "--detach", "-p", "kind=one"]).exits(0);
    ui.wait_for_texts("[aria-label='Waiting for others'] h3 a", &["served-1/serve"]);
    ui.wait_for_text("Nothing waits for you");
    ui.wait_for_text("Nothing is running");

    cluster.cli(&folder, &["approve", "served-1/serve", "--reason", "ok"]).exits(0);
    assert_eq!(cluster.wait_over("served-1", RUN_TIMEOUT)["state"], "succeeded");
    ui.wait_for_texts(".home-live .state", &["healthy"]);
    ui.wait_for_texts(".live-metric dd", &["0.9"]);
    ui.assert_needs_operator("Pin", "Models/Pin", &json!({ "name": "served", "reason": "mine" }));

    ui.log_in(&user_token(&cluster, "olga", "operator", "default"));
    cluster.cli(&folder, &["run", "--detach", "-p", "kind=two"]).exits(0);
    ui.wait_for_texts(WAITING_FOR_ME, &["served-2/serve"]);
    ui.wait_for_text("served-2 passes");
    ui.perform("Approve stage", Some("ok"));
    ui.wait_for_texts(LIVE_MODELS, &["served@2"]);
    ui.wait_for_texts("[aria-label=Finished] .run-name", &["served-2", "served-1"]);

    assert_eq!(ui.perform("Pin", Some("freeze")), "runyard pin served --reason=freeze");
    ui.wait_for_text("freeze");
    ui.perform("Unpin", None);
    ui.wait_until("!document.body.innerText.includes('freeze')");
    ui.perform("Roll back", Some(EVIL));
    ui.wait_for_texts(LIVE_MODELS, &["served@1"]);
    assert!(!ui.text().contains(", term "), "Raft's term is not shown");
    ui.assert_harmless();
}

#[test]
#[ignore = "long: starts a browser and promotes two models"]
fn champion_without_a_deployment_is_live_on_the_home_page() {
    let cluster = Cluster::builder(BINARY).agents(1).start();
    let Some(mut ui) = WebUi::as_admin(&cluster) else { return };
    let pipeline = scored_model_pipeline("batch", "");
    let files = [("runyard.yaml", pipeline.as_str()), ("rows.csv", &scored_model_rows())];
    let folder = hostile_repository(&cluster, &files);
    cluster.cli(&folder, &["run", "--wait", "-p", "kind=one"]).exits(0);
    ui.wait_for_texts(LIVE_MODELS, &["batch@1"]);

    // The pin makes the next gate wait.
    ui.perform("Pin", Some(EVIL));
    cluster.cli(&folder, &["run", "--detach", "-p", "kind=two"]).exits(0);
    ui.wait_for_texts(WAITING_FOR_ME, &["batch-2/gate"]);
    assert!(!ui.text().contains("Roll back"), "there is no earlier release");
    for width in [390, 1280] {
        ui.resize(width, 1000);
        ui.wait_until(
            "[...document.querySelectorAll('.home :is(button, h3, dd)')]
                .every((it) => it.getBoundingClientRect().right <= innerWidth)",
        );
    }
    assert_eq!(ui.perform("Approve", Some("ok")), "runyard approve batch-2/gate --reason=ok");
    ui.wait_for_texts(LIVE_MODELS, &["batch@2"]);

    assert_eq!(ui.perform("Roll back", None), "runyard rollback batch@champion");
    ui.wait_for_texts(LIVE_MODELS, &["batch@1"]);
    ui.go("/models/batch");
    ui.wait_for_texts("[aria-label=Versions] .state", &["rolled back", "live"]);
    ui.assert_harmless();
}
