//! Replicas that follow the load.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use runyard_harness::scaled_timeout;

use super::fixture::{Shop, TIMEOUT, predict};

/// Keeps three requests in flight for long enough that the leader hears of them.
fn send_burst(shop: &Shop) {
    let gateway = shop.gateway();
    std::thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| predict(gateway, "sleep=4", &[]));
        }
    });
}

#[test]
fn replicas_scale_from_zero_to_the_maximum_and_back_without_failing_a_request() {
    let shop =
        Shop::start(&["replicas: { min: 0, max: 2, target-concurrency: 2, scale-down-after: 2s }"]);
    let gateway = shop.gateway();
    let wait_for_zero = || {
        shop.wait_until("zero replicas", |it| {
            it["revisions"][0]["replicas"] == serde_json::json!([])
        })
    };
    shop.deploy("one");
    wait_for_zero();

    let (second_answered, start) = (AtomicBool::new(false), Instant::now());
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| {
                while !second_answered.load(Ordering::Relaxed) {
                    let (status, body) = predict(gateway, "sleep=0.3", &[]);
                    assert!(
                        status == 200 && start.elapsed() < scaled_timeout(TIMEOUT),
                        "{status} {body}"
                    );
                    second_answered.fetch_or(body["replica"] == "1", Ordering::Relaxed);
                }
            });
        }
    });
    shop.assert_prints(&["events", "shop"], " to 2 at a concurrency of");
    wait_for_zero();

    // An idle deployment is up to date, and a request wakes it again.
    shop.deploy("one");
    assert_eq!(predict(gateway, "", &[]).0, 200);
    assert_eq!(wait_for_zero()["serving_revision"], 1);
    shop.deploy("two");
    shop.wait_for_mode("two");
    shop.stop();
}

#[test]
fn idle_revision_gets_no_canary_share_if_its_successor_took_the_only_gpu() {
    let shop = Shop::with_gpus(
        1,
        &[
            "replicas: { min: 0, max: 1, target-concurrency: 1, scale-down-after: 1s }",
            "rollout: { steps: [5%], hold: 1h }",
        ],
    );
    shop.deploy("one");
    shop.wait_until("zero replicas", |it| it["revisions"][0]["replicas"] == serde_json::json!([]));
    shop.cli(&["run", "--wait", "-p", "mode=two"]).exits(8);
    shop.assert_prints(&["why", "shop-2"], "without its steps");
    shop.cli(&["approve", "shop-2", "--reason", "there is only one GPU"]).exits(0);
    shop.wait_until("the replacement", |it| it["serving_revision"] == 2);
    shop.wait_for_mode("two");
    shop.stop();
}

#[test]
#[ignore = "long: the leader's `rolling` tests cover the rule"]
fn revision_that_has_grown_to_fill_the_fleet_can_be_replaced() {
    let shop =
        Shop::with_gpus(2, &["replicas: { max: 2, target-concurrency: 1, scale-down-after: 1h }"]);
    shop.deploy("one");
    send_burst(&shop);
    shop.wait_until("two replicas", |it| it["revisions"][0]["replicas"][1]["ready"] == true);
    shop.submit("two");
    shop.wait_until("the replacement", |it| it["serving_revision"] == 2);
    shop.stop();
}

#[test]
#[ignore = "long: takes more than 20 seconds"]
fn added_replica_that_never_passes_its_check_is_restarted() {
    let shop = Shop::start(&[
        "replicas: { max: 2, target-concurrency: 1, scale-down-after: 1h }",
        "ready: { exec: test $RUNYARD_REPLICA = 0, within: 15s }",
    ]);
    shop.deploy("one");
    send_burst(&shop);
    shop.send_until("sleep=0.05", &["why", "shop@1/replica[1]"], "not ready within 15s");
    shop.stop();
}
