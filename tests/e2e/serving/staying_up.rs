//! Everyday changes under steady requests, and a rollback after the old revision has gone cold.

use serde_json::Value;

use super::fixture::{Shop, predict};
use super::traffic::{SteadyTraffic, invoke};

const RUN_ON_ONE_GPU: &str = "run: exec python3 -S server.py\n    resources: { gpu: 1 }";

/// Returns the addresses of the serving revision's ready replicas.
pub(super) fn ready_replicas(deployment: &Value) -> Vec<String> {
    let revisions = deployment["revisions"].as_array().into_iter().flatten();
    let replicas = revisions
        .filter(|revision| revision["state"] == "serving")
        .flat_map(|revision| revision["replicas"].as_array().into_iter().flatten());
    replicas
        .filter(|replica| replica["ready"] == true)
        .map(|replica| replica["address"].to_string())
        .collect()
}

#[test]
fn scaling_a_restart_and_a_rollout_with_one_spare_gpu_fail_no_request() {
    let rollout = "rollout: { steps: [25%], hold: 1s, min-requests: 10 }";
    let shop = Shop::with_gpus(3, &["replicas: 1", rollout]);
    shop.deploy("one");
    let traffic = SteadyTraffic::start(shop.gateway(), invoke);

    shop.configure(&["replicas: 2", rollout, RUN_ON_ONE_GPU]);
    shop.deploy("one");
    let scaled = shop.wait_until("two replicas", |shown| ready_replicas(shown).len() == 2);
    assert_eq!(scaled["serving_revision"], 1);

    shop.cli(&["deploy", "restart", "shop"]).exits(0);
    shop.wait_until("two other replicas", |shown| {
        let ready = ready_replicas(shown);
        ready.len() == 2 && ready.iter().all(|address| !ready_replicas(&scaled).contains(address))
    });
    shop.assert_prints(&["events", "shop"], "restarted by");

    shop.deploy("two");
    shop.assert_prints(&["events", "shop"], "step 1 of 1, 25% of the traffic");
    let proven = shop.wait_until("the proof", |shown| {
        ready_replicas(shown).len() == 2 && shown["revisions"][1]["unproven"] == false
    });
    assert!(proven["revisions"][1]["outcomes"]["success"].as_u64() >= Some(100), "{proven}");
    traffic.assert_none_failed("the changes");

    let too_many = shop.cli(&["deploy", "scale", "shop", "5"]).to_string();
    for text in ["until `replicas` changes", "warning: there is no capacity for all 5"] {
        assert!(too_many.contains(text), "{too_many}");
    }
    shop.stop();
}

#[test]
#[ignore = "long: the leader's `evidence` tests and `alarms` cover the cold rollback"]
fn revision_without_traffic_is_unproven_and_rolled_back_after_the_old_one_has_stopped() {
    let shop = Shop::start(&["rollout: { steps: [50%], hold: 1s }", "keep-warm: 0s"]);
    shop.deploy("one");
    shop.deploy("broken");
    let cold =
        shop.wait_until("the retirement", |shown| shown["revisions"][0]["state"] == "retired");
    assert_eq!(cold["revisions"][1]["unproven"], true);
    shop.assert_prints(&["deploy", "get", "shop"], "any alarm rolls it back");

    shop.wait_for_mode("one");
    shop.assert_prints(&["events", "shop"], "rolling back");
    shop.stop();
}

#[test]
fn signal_without_samples_holds_the_rollout_until_it_is_promoted() {
    let shop = Shop::start(&[
        "rollout: { steps: [50%], hold: 1s, min-requests: 30 }",
        "watch: { fields: [misspelled] }",
    ]);
    shop.deploy("one");
    shop.submit("two");
    shop.send_until("", &["deploy", "get", "shop"], "the watch gets no sample of field misspelled");
    shop.assert_prints(&["why", "shop-2"], "held because");
    shop.assert_prints(&["ps", "-o", "json"], "held because");

    shop.cli(&["deploy", "promote", "shop"]).exits(0);
    shop.wait_for_mode("two");
    shop.stop();
}

#[test]
fn same_name_in_another_project_gets_its_own_url() {
    let shop = Shop::start(&[]);
    shop.deploy("production");

    shop.cli(&["--project", "sandbox", "models", "add", "shop", "model"]).exits(0);
    let sandbox = ["--project", "sandbox", "run", "--wait", "-p", "mode=sandbox"];
    shop.assert_prints(&sandbox, "URL ends in /shop@sandbox/");
    assert_eq!(predict(shop.gateway(), "", &[]).1["mode"], "production");
    assert_eq!(predict(shop.gateway(), "", &["x-runyard-project: sandbox"]).1["mode"], "sandbox");

    shop.cli(&["deploy", "rm", "shop"]).exits(0);
    shop.assert_prints(&["--project", "sandbox", "deploy", "get", "shop"], "/shop@sandbox/");
    shop.stop();
}
