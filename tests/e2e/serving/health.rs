//! A deployment whose only replica cannot start again.

use runyard_harness::wait_for;
use runyard_test_forge::WebhookReceiver;

use super::fixture::{Shop, TIMEOUT, predict};

/// Deploys a server that starts only with the right password, changes that, and crashes the server.
fn dead_shop(receiver: &WebhookReceiver) -> Shop {
    let shop = Shop::start(&[]);
    shop.configure(&["run: test $PASSWORD = right-password && exec python3 -S server.py
    secrets: [PASSWORD]
secrets: [PASSWORD]
notify: { url: HOOK }"]);
    shop.cluster.set_secret("PASSWORD", "right-password");
    shop.cluster.set_secret("HOOK", &receiver.url());
    shop.deploy("one");
    shop.wait_for_mode("one");
    shop.wait_until("good health", |shown| shown["health"] == "healthy");

    shop.cluster.set_secret("PASSWORD", "wrong-password");
    predict(shop.gateway(), "crash=1", &[]);
    shop
}

#[test]
fn dead_deployment_is_shown_as_down() {
    let receiver = WebhookReceiver::start();
    let shop = dead_shop(&receiver);
    shop.wait_until("a counted 503", |shown| {
        predict(shop.gateway(), "", &[]).0 == 503
            && shown["revisions"][0]["outcomes"]["unavailable"].as_u64() > Some(0)
    });

    for command in [&["deploy", "ls"][..], &["deploy", "get", "shop"], &["why", "shop"]] {
        let shown = shop.cli(command).exits(0).stdout;
        assert!(shown.contains("down") && !shown.contains('✓'), "{shown}");
    }
    assert!(!shop.cli(&["deploy", "ls"]).stdout.contains("100%"));
    let doctor = shop.cli(&["doctor"]).exits(1);
    assert!(doctor.stdout.contains("shop is down: 0/1 replicas ready"), "{doctor}");
    shop.stop();
}

#[test]
#[ignore = "long: the leader's `health` tests cover the reports"]
fn outage_and_recovery_notify() {
    let receiver = WebhookReceiver::start();
    let shop = dead_shop(&receiver);
    for (count, title) in [(1, "Deployment is down"), (2, "Deployment recovered")] {
        wait_for(title, 2 * TIMEOUT, || {
            let sent: Vec<_> =
                receiver.deliveries().iter().map(|it| it.json().to_string()).collect();
            let has_arrived = sent.len() == count && sent[count - 1].contains(title);
            has_arrived.then_some(()).ok_or_else(|| sent.join("\n"))
        });
        shop.cluster.set_secret("PASSWORD", "right-password");
    }
    shop.stop();
}
