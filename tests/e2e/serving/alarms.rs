//! Alarms after the old revision has gone cold.

use runyard_harness::wait_for;
use runyard_test_forge::WebhookReceiver;

use super::fixture::{HEADER, Shop, TIMEOUT, predict};

const EVENTS: &[&str] = &["events", "shop"];

/// Gives the serving revision a baseline in which every label is the same.
fn send_baseline(shop: &Shop, label: &str) {
    assert!((0..300).all(|_| predict(shop.gateway(), &format!("label={label}"), &[]).0 == 200));
}

#[test]
fn drift_notifies_and_restarts_the_last_good_revision() {
    let shop = Shop::start(&[
        "keep-warm: 0s",
        "watch: { fields: [label], on-alarm: rollback }\nnotify: { url: HOOK, events: [alarm] }",
    ]);
    let receiver = WebhookReceiver::start();
    shop.cluster.set_secret("HOOK", &receiver.url());
    shop.deploy("one");
    send_baseline(&shop, "cat");
    shop.deploy("two");
    shop.wait_until("the retirement", |it| it["revisions"][0]["state"] == "retired");
    shop.send_until("label=dog", EVENTS, "rolling back");
    shop.wait_until("the restart", |it| it["serving_revision"] == 3);
    shop.wait_for_mode("one");
    let sent = wait_for("the notification", TIMEOUT, || {
        receiver.deliveries().pop().ok_or_else(String::new)
    });
    let text = sent.json().to_string();
    assert!(text.contains("Deployment alarm") && text.contains("label"), "{text}");
    shop.stop();
}

/// Sends drifting traffic until its alarm has started a run, and that run has deployed.
fn redeploy_on_drift() -> Shop {
    let shop = Shop::start(&[]);
    let stages = r#"  serve:
    env: { CAUSE: "${{ trigger.kind }}" }
    deploy:
      name: shop
      model: shop@1
      run: exec python3 -S server.py
      keep-warm: 0s
      watch: { fields: [label], on-alarm: run, cool-down: 1h }
"#;
    shop.write(&[("runyard.yaml", &format!("{HEADER}{stages}"))]);
    shop.deploy("one");
    shop.assert_prints(&["triggers", "ls"], "alarm of shop");
    send_baseline(&shop, "cat");
    shop.send_until("label=dog", EVENTS, "starting pipeline shop");
    shop.wait_until("the new revision", |it| it["revisions"][0]["state"] == "retired");
    shop.assert_prints(&["describe", "shop-2"], "alarm of shop, revision 1");
    shop
}

#[test]
fn drift_starts_the_pipeline() {
    redeploy_on_drift().stop();
}

#[test]
#[ignore = "long: the state's `serving::live` tests cover the cool-down"]
fn drift_starts_the_pipeline_once_per_cool_down() {
    let shop = redeploy_on_drift();
    send_baseline(&shop, "dog");
    shop.send_until("label=fish", EVENTS, "no run starts during the cool-down");
    assert!(shop.cluster.run("shop-3").is_err());
    shop.stop();
}
