//! Scaling and restarting a deployment by hand, and what users see of its requests.

use serde_json::Value;

use super::fixture::{Shop, predict};

const GET: &[&str] = &["deploy", "get", "shop"];

fn ready_replicas(deployment: &Value, revision: usize) -> usize {
    let replicas = deployment["revisions"][revision]["replicas"].as_array().into_iter().flatten();
    replicas.filter(|it| it["ready"] == true).count()
}

#[test]
#[ignore = "long: the leader's `scaling` and `restarts` tests cover the rules"]
fn manual_scale_lasts_over_a_restart_and_a_new_revision() {
    let shop = Shop::with_gpus(4, &["keep-warm: 0s"]);
    shop.deploy("one");
    shop.assert_prints(&["deploy", "scale", "shop", "0"], "runyard deploy rm shop");
    shop.assert_prints(&["deploy", "scale", "shop", "2"], "until `replicas` changes");
    shop.wait_until("two replicas", |it| ready_replicas(it, 0) == 2);

    let restarted = shop.cli(&["deploy", "restart", "shop", "-o", "json"]).exits(0).json();
    assert_eq!(restarted["warnings"], serde_json::json!([]));
    shop.wait_until("the restart", |it| {
        let answer = predict(shop.gateway(), "", &[]);
        assert_eq!(answer.0, 200, "{answer:?}");
        it["revisions"][0]["replicas_to_restart"] == 0 && ready_replicas(it, 0) == 2
    });
    shop.assert_prints(&["events", "shop"], "restarted by");

    shop.deploy("two");
    shop.wait_until("two new replicas", |it| ready_replicas(it, 1) == 2);
    shop.assert_prints(
        &["deploy", "scale", "shop", "5"],
        "warning: there is no capacity for all 5",
    );
    shop.stop();
}

#[test]
#[ignore = "long: the leader's `evidence` tests and `staying_up` cover the rules"]
fn revision_is_unproven_until_it_has_answered_and_a_held_rollout_says_why() {
    let shop = Shop::start(&["rollout: { steps: [50%], hold: 1s, min-requests: 5 }"]);
    shop.deploy("one");
    shop.wait_until("the first revision", |it| it["revisions"][0]["unproven"] == true);

    shop.submit("two");
    shop.wait_until("the hold", |it| {
        it["rollout"]["held_reason"].as_str().is_some_and(|reason| !reason.is_empty())
    });
    shop.assert_prints(&["deploy", "ls"], "waits for evidence");
    for command in [GET, &["why", "shop-2"], &["ps", "-o", "json"]] {
        shop.assert_prints(command, "held because");
    }

    shop.send_until("", &["events", "shop"], "revision.proven");
    let proven = shop.wait_until("the proof", |it| it["revisions"][1]["unproven"] == false);
    assert!(proven["revisions"][1]["outcomes"]["success"].as_u64() >= Some(100), "{proven}");
    shop.stop();
}
