//! Tests the release history, and how the screens show a release that waits.

use runyard_harness::{Cluster, SERVED, scored_model_pipeline, scored_model_rows};

use super::{BINARY, EVIL, RUN_TIMEOUT, WebUi, hostile_repository};

/// Selects a column of the table of releases.
fn column(key: &str) -> String {
    format!("[aria-label=Releases] td.release-{key}")
}

#[test]
#[ignore = "long: starts a browser and rolls out two revisions"]
fn model_and_deployment_show_their_releases_and_what_waits() {
    let cluster = Cluster::builder(BINARY).agents(1).gateway().start();
    let Some(mut ui) = WebUi::as_admin(&cluster) else { return };
    let pipeline = scored_model_pipeline("served", SERVED) + "    approval: operator\n";
    let files = [("runyard.yaml", pipeline.as_str()), ("rows.csv", &scored_model_rows())];
    let folder = hostile_repository(&cluster, &files);
    let cli = |args: &[&str]| cluster.cli(&folder, args).exits(0);

    cli(&["run", "--detach", "-p", "kind=one"]);
    ui.go("/runs/served-1");
    ui.perform("Approve stage", Some("ok"));
    assert_eq!(cluster.wait_over("served-1", RUN_TIMEOUT)["state"], "succeeded");

    cli(&["run", "--detach", "-p", "kind=two"]);
    ui.go("/models/served");
    ui.wait_for_texts(&column("outcome"), &["waiting", "live"]);
    ui.wait_for_text("→ 2 (pending)");
    ui.wait_for_text("champion is owned by pipeline served");

    cli(&["reject", "served-2", "--reason", EVIL]);
    ui.go("/runs");
    ui.wait_for_texts("tbody .state", &["rejected", "succeeded"]);
    for page in ["/models/served", "/deployments/served?tab=releases"] {
        ui.go(page);
        ui.wait_for_texts(&column("outcome"), &["rejected", "live"]);
        assert_eq!(ui.texts(&column("model")), ["served@2", "served@1"]);
        assert_eq!(ui.texts(&column("verdict")), ["pass", "pass"]);
        assert_eq!(ui.texts(&column("metric"))[1], "0.9");
        assert_eq!(ui.texts(&column("approver")), ["", "admin"]);
        assert!(ui.texts(&column("reason"))[0].contains(EVIL));
        let decisions = ui.texts(".release-decision").join("; ");
        assert!(decisions.contains("rejected by admin; "), "{decisions}");
        assert!(decisions.ends_with("approved by admin: ok"), "{decisions}");
        ui.assert_harmless();
    }

    cli(&["models", "alias", "served@champion", "2", "--override-reason", "after all"]);
    let command = ui.perform("Approve release", Some("ok"));
    assert_eq!(command, "runyard deploy promote served --model-version=2 --reason=ok");
    ui.wait_for_texts(&column("outcome"), &["live", "rejected", "replaced"]);

    cli(&["rollback", "served", "--reason", EVIL]);
    cli(&["run", "--detach", "-p", "kind=two"]);
    ui.go("/runs/served-3");
    ui.wait_for_element(".verdict-objection");
    assert!(ui.texts(".verdict-objection").concat().contains("rolled back"));
    ui.assert_harmless();
}
