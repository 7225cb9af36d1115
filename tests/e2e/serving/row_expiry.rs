//! Captured rows expire without traffic, and what needs them says so.

use runyard_harness::wait_for;

use super::fixture::{Shop, TIMEOUT};
use super::traffic::predict;

const TRAIN: &str = r#"version: 3
name: retrain
stages:
  train:
    resources: { cpu: 0.1 }
    inputs: { old: { from: "dataset://traffic", rows: labelled } }
    outputs: { model: { path: out, type: model, register: churn } }
    run: mkdir out; echo weights > out/weights
"#;

fn wait_for_text(shop: &Shop, command: &[&str], text: &str) {
    wait_for(text, TIMEOUT, || {
        let output = shop.cli(command).to_string();
        if output.contains(text) { Ok(()) } else { Err(output) }
    });
}

#[test]
fn alias_postpones_expiry_and_the_lineage_then_shows_it() {
    let shop = Shop::start(&["capture: { to: traffic, every: 1s, key: customer }"]);
    shop.deploy("one");
    shop.wait_for_mode("one");
    wait_for("a row", TIMEOUT, || {
        predict(shop.gateway(), "any", r#"{"customer": 7}"#)?;
        let found = shop.cli(&["datasets", "get", "traffic"]);
        if found.code == Some(0) { Ok(()) } else { Err(found.to_string()) }
    });

    shop.write(&[("labels.csv", "customer,label\n7,cat\n")]);
    shop.cli(&["deploy", "labels", "shop", "labels.csv"]).exits(0);
    shop.cli(&["datasets", "alias", "traffic@audit", "latest"]).exits(0);
    shop.write(&[("train.yaml", &TRAIN.replace("//traffic", "//traffic@audit"))]);
    shop.cli(&["run", "-f", "train.yaml"]).exits(0);

    let shortened = "capture: { to: traffic, every: 1s, keep: 1s, key: customer }";
    shop.configure(&["run: exec python3 -S server.py", shortened]);
    // Only a row that is older than `keep` raises the question.
    std::thread::sleep(std::time::Duration::from_secs(1));
    shop.cli(&["run", "--wait"]).exits(8);
    shop.assert_prints(&["why", "shop-2"], "`keep`");
    shop.cli(&["approve", "shop-2", "--reason", "the rows must go"]).exits(0);
    shop.cli(&["watch", "shop-2"]).exits(0);
    shop.cli(&["deploy", "rm", "shop", "--yes"]).exits(0);
    wait_for_text(&shop, &["datasets", "get", "traffic", "-o", "json"], "the alias `audit`");

    shop.cli(&["datasets", "alias", "traffic@audit", "--remove"]).exits(0);
    wait_for_text(&shop, &["lineage", "churn@1"], "expired at");
    let refused = shop.cli(&["reproduce", "churn@1"]);
    assert!(refused.code != Some(0) && refused.to_string().contains("expired"), "{refused}");

    shop.cli(&["storage", "gc", "--grace", "0s"]).exits(0);
    shop.cli(&["storage", "check"]).exits(0);
    shop.stop();
}
