//! Canary steps, blue-green and shadow rollouts, and draining.

use runyard_harness::{COORDINATOR, wait_for};

use super::fixture::{HEADER, Shop, TIMEOUT, predict};

const GET: &[&str] = &["deploy", "get", "shop"];

#[test]
fn canary_steps_wait_for_their_hold_an_approval_and_a_resume() {
    let mut shop = Shop::start(&[
        "rollout: { steps: [5%, { weight: 30%, approval: operator }, 70%], hold: 1s, sticky: x-user }",
    ]);
    shop.deploy("one");
    shop.submit("two");
    let waiting = shop.wait_until("the approval", |it| it["rollout"]["awaits_approval"] == true);
    assert_eq!(waiting["revisions"][1]["weight_permille"], 300);
    shop.assert_prints(&["ps"], "waiting for approval");
    shop.assert_prints(&["why", "shop-2"], "runyard approve shop-2/serve --step 2 --reason");
    let gateway = shop.gateway();
    let canary_users = || -> Vec<u32> {
        let mode = |user| predict(gateway, "", &[&format!("x-user: {user}")]).1["mode"].clone();
        (0..100).filter(|user| mode(*user) == "two").collect()
    };
    let first = canary_users();
    assert!((10..50).contains(&first.len()), "{first:?}");
    assert_eq!(first, canary_users());

    shop.cli(&["deploy", "pause", "shop"]).exits(0);
    shop.assert_prints(&["deploy", "promote", "shop"], "needs a reason");
    shop.assert_prints(&["approve", "shop-2", "--step=1", "--reason=late"], "has moved on");
    let approve = ["approve", "shop-2", "--step=2", "--reason=the charts look fine"];
    shop.cli(&approve).exits(0);
    shop.cli(&approve).exits(6);
    let promote = ["deploy", "promote", "shop", "--revision=2", "--step=2", "--reason=again"];
    shop.assert_prints(&promote, "has moved on");
    shop.cluster.kill(COORDINATOR);
    shop.cluster.start(COORDINATOR);
    shop.wait_until("the end of the hold", |it| it["rollout"]["hold_left_ms"] == 0);
    let later = wait_for("the new weight", TIMEOUT, || {
        Some(canary_users()).filter(|later| later.len() > 50).ok_or_else(String::new)
    });
    assert!(later.len() < 100 && first.iter().all(|user| later.contains(user)), "{later:?}");
    shop.assert_prints(GET, "step 3 of 3, 70% of the traffic; paused");

    shop.cli(&["deploy", "resume", "shop"]).exits(0);
    assert_eq!(shop.cluster.wait_over("shop-2", TIMEOUT)["state"], "succeeded");
    shop.assert_prints(&["events", "shop"], "the charts look fine");
    shop.assert_prints(&["deploy", "pause", "shop"], "no rollout in progress");
    shop.stop();
}

#[test]
fn blue_green_revision_is_previewed_and_the_old_one_finishes_its_requests() {
    let shop =
        Shop::start(&["rollout: { strategy: blue-green, approval: operator }", "keep-warm: 0s"]);
    let gateway = shop.gateway();
    shop.deploy("blue");
    shop.submit("green");
    shop.wait_until("the approval", |it| it["rollout"]["awaits_approval"] == true);
    assert!((0..20).all(|_| predict(gateway, "", &[]).1["mode"] == "blue"));
    assert_eq!(predict(gateway, "", &["x-runyard-revision: 2"]).1["mode"], "green");

    // The server dies on SIGTERM, so this request fails unless the stop waits for it.
    shop.wait_until("the counts", |it| it["revisions"][0]["requests"] == 20);
    let slow = std::thread::spawn(move || predict(gateway, "hold=1", &[]));
    let held = shop.wait_until("the request", |it| it["revisions"][0]["requests"] == 21);
    shop.cli(&["deploy", "promote", "shop", "--reason", "previewed"]).exits(0);
    shop.wait_until("the retirement", |it| it["revisions"][0]["state"] == "retired");
    assert_eq!(predict(gateway, "sleep=1", &[]).1["mode"], "green");
    let replica = held["revisions"][0]["replicas"][0]["address"].as_str().expect("an address");
    predict(replica.parse().expect("an address"), "release=1", &[]);
    let (status, body) = slow.join().expect("an answer");
    assert!(status == 200 && body["mode"] == "blue", "{status} {body}");
    shop.wait_until("the stop", |it| it["revisions"][0]["replicas"][0]["state"] == "cancelled");
    shop.stop();
}

#[test]
fn broken_shadow_revision_is_rolled_back_without_failing_a_request() {
    let shop = Shop::start(&["rollout: { strategy: shadow, hold: 1h }"]);
    shop.deploy("one");
    shop.submit("broken");
    shop.send_until("", GET, "revision 2 was rolled back");
    shop.assert_prints(&["events", "shop"], "to revision 1 by the gateway's watch: ");
    shop.stop();
}

#[test]
#[ignore = "long: takes more than 20 seconds"]
fn slow_canary_that_answers_200_is_rolled_back() {
    let shop = Shop::start(&[
        "rollout: { steps: [50%], hold: 1h }",
        "watch: { latency: { quantile: 50% } }",
    ]);
    shop.deploy("one");
    shop.submit("slow");
    shop.send_until("", GET, "revision 2 was rolled back");
    assert_eq!(shop.cluster.wait_over("shop-2", TIMEOUT)["state"], "failed");
    shop.assert_prints(&["why", "shop-2"], "latency");
    shop.stop();
}

#[test]
fn rollout_that_needs_approval_does_not_stop_the_old_revision_for_capacity() {
    let shop = Shop::with_gpus(1, &["rollout: { steps: [10%], approval: operator }"]);
    shop.deploy("one");
    shop.assert_prints(&["run", "--wait", "-p", "mode=two"], "stage serve will fail");
    shop.assert_prints(&["why", "shop-2"], "not enough capacity for two revisions");
    assert_eq!(predict(shop.gateway(), "", &[]).1["mode"], "one");
    shop.stop();
}

#[test]
fn moved_alias_takes_the_steps_even_after_a_cold_rollback() {
    let shop = Shop::start(&[]);
    let stage = "  serve:\n    deploy: { name: shop, model: shop@live, run: exec python3 -S server.py, keep-warm: 0s, \
        rollout: { strategy: blue-green, approval: operator } }\n";
    shop.write(&[("runyard.yaml", &format!("{HEADER}{stage}"))]);
    let release = |weights| {
        shop.add_live_model(weights);
        shop.wait_until("the approval", |it| it["rollout"]["awaits_approval"] == true);
    };
    shop.add_live_model("1");
    shop.deploy("one");
    release("2");
    shop.cli(&["deploy", "promote", "shop", "--reason", "previewed"]).exits(0);
    shop.wait_until("the retirement", |it| it["revisions"][0]["state"] == "retired");
    shop.cli(&["rollback", "shop"]).exits(0);
    shop.wait_until("the restart", |it| it["serving_revision"] == 3);
    shop.cli(&["unpin", "shop"]).exits(0);
    release("3");
    shop.stop();
}
