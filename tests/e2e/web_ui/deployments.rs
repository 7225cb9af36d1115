//! Tests the screens of deployments, rollouts and rollback.

use runyard_harness::{
    Cluster, SERVED, http_get, scored_model_pipeline, scored_model_rows, wait_for,
};
use serde_json::json;

use super::audited::assert_audited;
use super::{BINARY, EVIL, RUN_TIMEOUT, WebUi, hostile_repository, user_token};

/// Selects a column of the table of revisions.
fn column(key: &str) -> String {
    format!("[aria-label=Revisions] td.revision-{key}")
}

#[test]
#[ignore = "long: starts a browser and rolls out two revisions"]
fn operator_approves_a_deploy_stage_and_steers_its_rollout() {
    let cluster = Cluster::builder(BINARY).agents(1).gateway().start();
    let Some(mut ui) = WebUi::start(&cluster) else { return };
    let pipeline = scored_model_pipeline("served", SERVED)
        + "      rollout: { steps: [5%, { weight: 50%, hold: 0s, approval: operator }], hold: 1h }
      watch: { latency: true }
    approval: operator\n";
    let files = [("runyard.yaml", pipeline.as_str()), ("rows.csv", &scored_model_rows())];
    let folder = hostile_repository(&cluster, &files);
    cluster.cli(&folder, &["run", "--detach", "-p", "kind=one"]).exits(0);
    ui.log_in(&user_token(&cluster, "sam", "submitter", "default"));
    ui.go("/runs/served-1");
    let request = json!({ "run": "served-1", "stage": "serve", "approve": true, "reason": "mine" });
    ui.assert_needs_operator("Approve stage", "Runs/DecideStage", &request);

    ui.log_in(&user_token(&cluster, "olga", "operator", "default"));
    ui.go("/runs/served-1");
    ui.perform("Reject stage", Some(EVIL));
    ui.wait_for_text(&format!("rejected by olga: {EVIL}"));
    ui.assert_harmless();
    cluster.cli(&folder, &["retry", "served-1"]).exits(0);
    assert_eq!(
        ui.perform("Approve stage", Some("ok")),
        "runyard approve served-1/serve --reason=ok"
    );
    assert_eq!(cluster.wait_over("served-1", RUN_TIMEOUT)["state"], "succeeded");

    cluster.cli(&folder, &["run", "--detach", "-p", "kind=two"]).exits(0);
    ui.go("/runs/served-2");
    ui.perform("Approve stage", Some("ok"));
    ui.go("/deployments/served?tab=revisions");
    ui.wait_for_texts(&column("traffic"), &["5%", "95%"]);
    ui.wait_for_texts("[aria-label=Watch] td:first-child", &["errors", "latency"]);
    ui.wait_for_texts(".rollout .stats > div:first-child a", &["served@2"]);
    assert_eq!(ui.perform("Pause", None), "runyard deploy pause served");
    ui.wait_for_texts(".rollout .state", &["paused"]);
    ui.perform("Resume", None);
    ui.wait_for_texts(".rollout .state", &[]);
    ui.perform("Promote", None);
    ui.wait_for_texts(".rollout .state", &["waiting approval"]);
    ui.perform("Promote", Some(EVIL));
    ui.wait_for_texts(&column("traffic"), &["100%", "0%"]);
    ui.click_text(".tabs a", "Events");
    ui.wait_for_text(EVIL);
    ui.assert_harmless();
}

#[test]
#[ignore = "long: starts a browser and rolls out two revisions"]
fn deployment_shows_each_revisions_traffic_and_only_an_operator_rolls_it_back() {
    let cluster = Cluster::builder(BINARY).agents(1).gateway().start();
    let Some(mut ui) = WebUi::start(&cluster) else { return };
    ui.log_in(&user_token(&cluster, "vera", "viewer", "default"));
    ui.go("/deployments");
    ui.wait_for_text("No deployments yet");

    let pipeline = scored_model_pipeline("served", SERVED) + "      keep-warm: 1h\n";
    let files = [("runyard.yaml", pipeline.as_str()), ("rows.csv", &scored_model_rows())];
    let folder = hostile_repository(&cluster, &files);
    let gateway = cluster.gateway().expect("a gateway");
    let wait_for_answer = |kind: &str| {
        wait_for("the model's answer", RUN_TIMEOUT, || match http_get(gateway, "/served/kind") {
            (200, body) if body.trim() == kind => Ok(()),
            other => Err(format!("{other:?}")),
        });
    };
    cluster.cli(&folder, &["run", "--wait", "-p", "kind=one"]).exits(0);
    ui.wait_for_text("served@1");
    ui.click("tbody a");
    ui.click_text(".tabs a", "Revisions");
    // Without requests, the error rate and the latency are unknown, not zero.
    ui.wait_for_texts(&column("errors"), &["–"]);
    ui.wait_for_texts(&column("success"), &["–"]);
    ui.wait_for_texts(&column("p95"), &["–"]);
    ui.click_text(".tabs a", "Overview");
    wait_for("the last day's charts", RUN_TIMEOUT, || {
        wait_for_answer("one");
        if ui.count(".live-traffic canvas") == 3 { Ok(()) } else { Err(ui.text()) }
    });
    ui.click_text(".tabs a", "Revisions");
    ui.wait_for_texts(&column("errors"), &["0%"]);
    ui.wait_for_texts(&column("success"), &["100%"]);
    ui.wait_until(&format!(
        "/\\d m?s$/.test(document.querySelector({}).innerText)",
        json!(column("p95"))
    ));

    cluster.cli(&folder, &["run", "--wait", "-p", "kind=two"]).exits(0);
    wait_for_answer("two");
    ui.wait_for_texts(&column("state"), &["serving", "warm"]);
    ui.wait_for_texts(&column("traffic"), &["100%", "0%"]);
    ui.assert_needs_operator("Roll back", "Models/Rollback", &json!({ "deployment": "served" }));

    ui.log_in(&user_token(&cluster, "olga", "operator", "default"));
    ui.go("/deployments/served?tab=revisions");
    let command = ui.perform("Roll back", Some(EVIL));
    assert!(command.starts_with("runyard rollback served '--reason=<img"), "{command}");
    ui.wait_for_texts(&column("state"), &["rolled back", "serving"]);
    wait_for_answer("one");
    ui.click_text(".tabs a", "Overview");
    ui.wait_for_texts(".release-trend .point-note", &["live", "rolled back"]);
    assert_eq!(ui.texts(".release-trend .point-value"), ["0.9", "0.9"]);
    assert_eq!(ui.text().matches(EVIL).count(), 1, "the overview gives the reason once");
    ui.click_text(".tabs a", "Events");
    ui.wait_for_text("rolled back from revision 2 to revision 1 by olga");
    ui.assert_harmless();

    // A row's button names its revision. The address is one of release 0.3.0.
    ui.go("/deployments/served?revision=1");
    cluster.cli(&folder, &["unpin", "served"]).exits(0);
    cluster.cli(&folder, &["run", "--wait", "-p", "kind=three"]).exits(0);
    ui.wait_for_texts(&column("state"), &["serving", "rolled back", "warm"]);
    ui.wait_until(
        "document.querySelector('.row-action button')?.getBoundingClientRect().right < 800",
    );
    assert_eq!(ui.perform("Roll back to this", None), "runyard rollback served --to 1");
    wait_for_answer("one");
    let entries = ["vera refused served", "olga ok served", "olga ok served"];
    assert_audited(&cluster, "Rollback", &entries);
    ui.go("/models/served");
    ui.wait_for_texts("[aria-label=Versions] .state", &["rolled back", "rolled back", "live"]);
    ui.assert_harmless();
}

#[test]
#[ignore = "long: starts a browser and rolls out two revisions"]
fn rollback_under_way_is_undone_only_on_request() {
    let cluster = Cluster::builder(BINARY).agents(1).gateway().start();
    let Some(mut ui) = WebUi::start(&cluster) else { return };
    let serve = SERVED
        .replace("run: exec", "run: case $RUNYARD_TASK in served@3*) exec sleep 600;; esac; exec")
        .replace("within: 1m", "within: 10m");
    let pipeline = scored_model_pipeline("served", &serve) + "      keep-warm: 0s\n";
    let files = [("runyard.yaml", pipeline.as_str()), ("rows.csv", &scored_model_rows())];
    let folder = hostile_repository(&cluster, &files);
    for kind in ["kind=one", "kind=two"] {
        cluster.cli(&folder, &["run", "--wait", "-p", kind]).exits(0);
    }
    ui.log_in(&user_token(&cluster, "olga", "operator", "default"));
    ui.go("/deployments/served?tab=revisions");
    ui.wait_for_texts(&column("state"), &["serving", "retired"]);

    ui.perform("Roll back", None);
    let second = cluster.cli(&folder, &["rollback", "served"]);
    assert!(second.stderr.contains("already being rolled back from revision 2"), "{second}");
    ui.wait_for_texts(&column("state"), &["starting", "serving", "retired"]);
    let shown = cluster.cli(&folder, &["deploy", "get", "served", "-o", "json"]).json();
    assert_eq!(shown["revisions"][2]["run"], "served-1", "a restart keeps its release's run");

    let command = ui.perform("Undo rollback", Some("mistake"));
    assert_eq!(command, "runyard rollback served --to 2 --reason=mistake");
    ui.wait_for_texts(&column("state"), &["failed", "serving", "retired"]);
}
