//! Tests that a pipeline trains and tests on selected rows of captured traffic, once it has enough labels.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use runyard_harness::wait_for;
use serde_json::Value;

use super::fixture::{Shop, TIMEOUT};

const FILE: &str = "retrain.runyard.yaml";
const RETRAIN: &str = r#"version: 3
name: retrain
ignore-warnings: [RY0515]
triggers: { dataset: [{ name: traffic, min-new-labels: 12 }] }
stages:
  train:
    resources: { cpu: 0.1 }
    inputs:
      old: { from: "dataset://traffic", rows: { skip-last: 4 }, optional: true, checks: { min-rows: 8 } }
    outputs: { model: out }
    run: mkdir out; ls "$RUNYARD_INPUT_OLD" > out/weights
  eval:
    resources: { cpu: 0.1 }
    evaluates: { model: train.model }
    inputs: { test: { from: "dataset://traffic", rows: { last: 4 }, optional: true } }
    results: rows.csv
    allow: unused-model
    run: (echo id,correct; seq -f %g,1 100) > rows.csv
  gate:
    gate:
      results: eval
      against: { model: churn@champion, if-none: absolute }
      checks: { accuracy: { metric: correct, min: 0.5, margin: 0.1 } }
      promote: { model: train.model, to: churn@champion }
"#;

fn send(shop: &Shop, customer: u32) {
    let body = format!(r#"{{"customer": {customer}}}"#);
    let mut stream = TcpStream::connect(shop.gateway()).expect("the gateway accepts");
    let head = "POST /shop/predict HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\
                content-type: application/json";
    write!(stream, "{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len()).expect("it is sent");
    stream.read_to_end(&mut Vec::new()).expect("a response");
}

fn add_labels(shop: &Shop, customers: std::ops::Range<u32>) {
    let rows = Vec::from_iter(customers.map(|customer| format!("{customer},cat\n"))).concat();
    shop.write(&[("labels.csv", &format!("customer,label\n{rows}"))]);
    shop.cli(&["deploy", "labels", "shop", "labels.csv"]).exits(0);
}

#[track_caller]
fn succeeded(shop: &Shop, run: &str) -> String {
    wait_for("the run to exist", TIMEOUT, || shop.cluster.run(run));
    let run: Value = shop.cluster.wait_over(run, TIMEOUT);
    assert_eq!(run["state"], "succeeded", "{run}");
    run.to_string()
}

#[test]
fn pipeline_starts_without_traffic_and_retrains_on_it_once_enough_rows_have_labels() {
    let shop = Shop::start(&["capture: { to: traffic, every: 1s, key: customer }"]);
    shop.write(&[(FILE, RETRAIN)]);
    shop.assert_prints(&["run", "-f", FILE, "--detach"], "no deployment captures to `traffic`");
    assert!(succeeded(&shop, "retrain-1").contains("is an empty folder"));

    shop.deploy("one");
    // The gateway may get the route after the run has ended.
    shop.wait_for_mode("one");
    (0..12).for_each(|customer| send(&shop, customer));
    shop.wait_until("the rows", |deployment| deployment["capture"]["rows"] == 12);
    add_labels(&shop, 0..5);
    shop.assert_prints(&["triggers", "ls", "-o", "json"], "waiting for 12 new labels (has 5)");
    add_labels(&shop, 5..12);

    assert!(!succeeded(&shop, "retrain-2").contains("is tested on"));
    for command in [&["gate", "show", "retrain-2"][..], &["validate", "--strict", "-f", FILE]] {
        shop.assert_prints(command, "consistently");
    }
    shop.cli(&["validate", "--strict", "-f", FILE]).exits(0);
    shop.assert_prints(&["plan", "-f", FILE], "stage gate: the model is trained on captured rows");
    for selection in ["rows: { skip-last: 4 } (8 rows from", "rows: { last: 4 } (4 rows from"] {
        shop.assert_prints(&["describe", "retrain-2", "-o", "json"], selection);
        shop.assert_prints(&["lineage", "churn@champion"], selection);
    }

    shop.write(&[(FILE, &RETRAIN.replace("{ last: 4 }", "{ last: 12 }"))]);
    let asked = shop.cli(&["run", "-f", FILE, "--wait", "--no-promote"]).exits(8).stdout;
    assert!(asked.contains("The model is tested on rows from the time"), "{asked}");
    shop.cli(&["approve", "retrain-3", "--reason", "a trial"]).exits(0);
    let run = succeeded(&shop, "retrain-3");
    assert!(run.contains("the champion churn@2 is tested on rows from the time"), "{run}");
    shop.stop();
}
