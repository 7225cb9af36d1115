//! Captured requests are replayed before a rollout.

use runyard_harness::scaled_timeout;
use serde_json::json;

use super::fixture::{Shop, TIMEOUT};
use super::traffic::{post_body, predict};

#[test]
fn replay_stops_a_revision_that_fails_captured_requests_and_reports_changed_answers() {
    let shop = Shop::start(&[
        "capture: { to: traffic, every: 1s, drop: [secret] }",
        "rollout: { replay: 10 }",
    ]);
    shop.write(&[("server.py", include_str!("replay_server.py"))]);
    shop.deploy("one");

    // The gateway may get the revision's route after the run has ended. This request has no body,
    // so it is not captured.
    shop.wait_for_mode("one");
    for x in 1..=3 {
        let body = json!({ "x": x }).to_string();
        predict(shop.gateway(), &format!("r{x}"), &body).expect("an answer");
    }
    shop.wait_until("the captured requests", |it| {
        it["revisions"][0]["requests"] == 4 && it["capture"]["rows"] == 3
    });

    let failed = shop.cli(&["run", "--wait", "-p", "mode=broken"]);
    assert!(failed.code != Some(0), "{failed}");
    assert!(failed.to_string().contains("replay failed: 1 of 3 requests"), "{failed}");

    shop.cli(&["unpin", "shop"]).exits(0);
    shop.deploy("two");
    let shown = shop.wait_until("the reports", |it| it["serving_revision"] == 3);
    let [old, broken, new] = [0, 1, 2].map(|index| &shown["revisions"][index]);
    assert_eq!((&old["requests"], &broken["state"]), (&json!(4), &json!("rolled_back")), "{shown}");
    assert_eq!(broken["replay"]["details"]["failures"][0]["request_id"], "r2", "{shown}");

    let report = &new["replay"];
    assert_eq!((&report["outcome"], &report["retried"]), (&json!("passed"), &json!(1)), "{shown}");
    let fields = &report["details"]["fields"];
    assert_eq!(fields.as_array().map(Vec::len), Some(1), "`secret` is left out: {shown}");
    assert_eq!((&fields[0]["name"], &fields[0]["changed"]), (&json!("large"), &json!(1)));
    assert_eq!(fields[0]["examples"][0]["request_id"], "r2");
    shop.stop();
}

#[test]
fn max_changed_passes_equal_chats_and_stops_garbled_ones() {
    let shop = Shop::start(&[
        "capture: { to: traffic, every: 1s }",
        "rollout: { replay: 10, max-changed: 0% }",
    ]);
    shop.write(&[("server.py", include_str!("replay_chat_server.py"))]);
    shop.deploy("one");
    shop.wait_for_mode("one");

    for stream in [true, false] {
        let body = json!({ "messages": [{ "role": "user", "content": "Hi" }], "stream": stream });
        let (body, timeout) = (body.to_string(), scaled_timeout(TIMEOUT));
        post_body(shop.gateway(), "v1/chat/completions", "", &body, timeout).expect("an answer");
    }
    shop.wait_until("the captured chats and their tokens", |it| {
        it["capture"]["rows"] == 2 && it["revisions"][0]["tokens"]["prompt_tokens"] == 14
    });
    let shown = shop.cli(&["deploy", "get", "shop"]).to_string();
    assert!(shown.contains("FIRST TOKEN"), "{shown}");

    shop.deploy("two");
    let failed = shop.cli(&["run", "--wait", "-p", "mode=broken"]);
    assert!(failed.to_string().contains("replay failed: 2 of 2 answers changed"), "{failed}");

    let shown = shop.wait_until("the rollback", |it| it["revisions"][2]["state"] == "rolled_back");
    let [equal, garbled] = [1, 2].map(|index| &shown["revisions"][index]["replay"]);
    assert_eq!(equal["summary"], "replay passed: 2 requests, 0 changed answers");
    assert_eq!(garbled["details"]["fields"][0]["name"], "content", "{shown}");
    shop.stop();
}
