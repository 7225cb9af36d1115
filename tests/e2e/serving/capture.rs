//! Requests through a real gateway become a dataset, which takes labels.

use std::sync::Arc;

use runyard_harness::{scaled_timeout, wait_for};

use super::fixture::{Shop, TIMEOUT};
use super::traffic::{post_body, predict};

#[test]
fn requests_become_rows_that_take_labels() {
    let shop = Shop::start(&["capture: { to: traffic, every: 1s, drop: email }"]);
    shop.deploy("one");
    shop.wait_for_mode("one");
    predict(shop.gateway(), "first", r#"{"age": 31, "email": "ada@example.org"}"#)
        .expect("an answer");
    predict(shop.gateway(), "second", r#"{"age": 45, "email": "bob@example.org"}"#)
        .expect("an answer");

    shop.write(&[("labels.csv", "request_id,label\nfirst,yes\nsecond,no\nthird,no\n")]);
    wait_for("both rows to match", TIMEOUT, || {
        let added = shop.cli(&["deploy", "labels", "shop", "labels.csv", "-o", "json"]);
        let has_matched = added.code == Some(0) && added.json()["matched"] == 2;
        if has_matched { Ok(()) } else { Err(added.to_string()) }
    });

    shop.cli(&["datasets", "pull", "traffic", "--into", "rows"]).exits(0);
    let mut tables = String::new();
    for entry in fs_err::read_dir(shop.folder.join("rows")).expect("a folder") {
        let path = entry.expect("an entry").path();
        let bytes = fs_err::read(&path).expect("it reads");
        assert!(!String::from_utf8_lossy(&bytes).contains("example.org"), "{path:?}");

        if path.extension().is_some_and(|extension| extension == "parquet") {
            let preview = runyard_tables::preview("rows.parquet", Arc::new(bytes));
            tables += &format!("{:?}", preview.expect("a table"));
        }
    }
    for cell in ["\"first\"", "\"yes\"", "\"second\"", "\"no\"", "\"age\""] {
        assert!(tables.contains(cell), "{cell} is missing in {tables}");
    }
    assert!(!tables.contains("email"), "{tables}");

    wait_for("the audit record of the download", TIMEOUT, || {
        let audit = shop.cli(&["audit", "--about", "dataset:traffic@", "-o", "json"]).stdout;
        if audit.contains("Blobs/") { Ok(()) } else { Err(audit) }
    });
    shop.stop();
}

#[test]
fn uploads_and_large_requests_get_rows_that_take_labels() {
    let shop = Shop::start(&["capture: { to: traffic, every: 1s, drop: email }"]);
    shop.deploy("one");
    shop.wait_for_mode("one");
    let large = format!("[{}0]", "0,".repeat(200_000));
    for (id, body) in [("photo", "--boundary\r\n\r\nJFIF\r\n--boundary--"), ("large", &large)] {
        predict(shop.gateway(), id, body).expect("an answer");
    }
    shop.wait_until("the rows", |it| it["capture"]["rows"] == 2);

    shop.write(&[("labels.csv", "request_id,label\nphoto,cat\nlarge,dog\n")]);
    let added = shop.cli(&["deploy", "labels", "shop", "labels.csv", "-o", "json"]).exits(0);
    assert_eq!(added.json()["matched"], 2);
    shop.stop();
}

#[test]
#[ignore = "long: starts a cluster for one step"]
fn stopping_gateway_uploads_its_spool() {
    let mut shop = Shop::start(&["capture: { to: traffic }"]);
    shop.deploy("one");
    shop.wait_for_mode("one");
    predict(shop.gateway(), "last", r#"{"age": 31}"#).expect("an answer");

    shop.cluster.terminate("node-1");
    shop.wait_until("the upload", |it| it["capture"]["pending_records"] == 1);

    shop.cluster.start("node-1");
    shop.write(&[("labels.csv", "request_id,label\nlast,yes\n")]);
    let added = shop.cli(&["deploy", "labels", "shop", "labels.csv", "-o", "json"]).exits(0);
    assert_eq!(added.json()["matched"], 1);
    shop.stop();
}

#[test]
#[ignore = "long: starts a cluster for one step"]
fn drift_check_of_whole_versions_compares_only_the_requests() {
    let shop = Shop::start(&["capture: { to: traffic, every: 1s }"]);
    shop.deploy("one");
    shop.wait_for_mode("one");
    predict(shop.gateway(), "first", r#"{"age": 31}"#).expect("an answer");
    shop.wait_until("the row", |it| it["capture"]["rows"] == 1);

    let input = r#"{ from: "dataset://own", checks: [{ drift: "dataset://traffic@1" }] }"#;
    shop.write(&[("rows/rows.csv", "age,label\n31,\n")]);
    shop.cli(&["datasets", "add", "own", "rows"]).exits(0);
    let pipeline = format!(
        "version: 3\nname: p\nstages:\n  a: {{ run: 'true', inputs: {{ rows: {input} }} }}\n"
    );
    shop.write(&[("check.yaml", &pipeline)]);
    shop.cli(&["run", "-f", "check.yaml"]).exits(0);
    shop.stop();
}

const RETRAINING: &str = r#"version: 3
name: retrain
stages:
  eval:
    inputs: { test: { from: dataset://traffic, rows: labelled } }
    evaluates: { model: model://shop@1 }
    examples: { from: inputs/test, id: request_id, label: label, files: { photo: inputs/test }, metric: accuracy }
    run: python3 "$RUNYARD_EXAMPLES" predict.py
    resources: { cpu: 0.1 }
"#;

const SIZES: &str = r#"version: 3
name: sizes
stages:
  check:
    inputs: { photos: { from: dataset://traffic, rows: labelled } }
    run: test "$(cat inputs/photos/_files/*/*)" = GIF89a2222222222
    resources: { cpu: 0.1 }
"#;

const PREDICT: &str = r#"
def predict(example):
    content = open(example["photo"], "rb").read()
    print("saw", example["shop"], content[:7].decode(), len(content), example["photo"].rsplit(".")[-1])
    return "cat"
"#;

#[test]
fn kept_uploads_are_test_data_as_they_are() {
    let shop = Shop::start(&[
        "capture: { to: traffic, every: 1s, drop: email, files: { max-size: 4MB } }",
    ]);
    shop.deploy("one");
    shop.wait_for_mode("one");
    // The first makes way for the third, and the last is too large.
    for (number, bytes) in [(1, 2_500_000), (2, 10), (3, 2_500_000), (4, 3_500_000)] {
        let part = |parameters: &str, content: &str| {
            format!("--b\r\ncontent-disposition: form-data; {parameters}\r\n\r\n{content}\r\n")
        };
        let photo = part(
            "name=photo; filename=a.html",
            &format!("GIF89a{}", number.to_string().repeat(bytes)),
        );
        let form =
            [photo, part("name=shop", "north"), part("name=email", "ada@example.org")].concat();
        let headers =
            format!("x-request-id: r{number}\r\ncontent-type: multipart/form-data; boundary=b\r\n");
        post_body(shop.gateway(), "predict", &headers, &(form + "--b--"), scaled_timeout(TIMEOUT))
            .expect("an answer");
        shop.wait_until("its row", |it| it["capture"]["rows"] == number);
    }
    let skipped =
        shop.wait_until("the counts", |it| it["capture"]["skipped"]["file_not_kept"] == 1);
    assert_eq!(skipped["capture"]["skipped"]["file_evicted"], 1);

    // Of the two kept uploads, a stage gets only the selected one.
    shop.write(&[("labels.csv", "request_id,label\nr2,cat\n"), ("sizes.yaml", SIZES)]);
    shop.cli(&["deploy", "labels", "shop", "labels.csv"]).exits(0);
    shop.cli(&["run", "--wait", "-f", "sizes.yaml"]).exits(0);

    let labels = "request_id,label\nr1,cat\nr2,cat\nr3,dog\nr4,cat\n";
    shop.write(&[("labels.csv", labels), ("retrain.yaml", RETRAINING), ("predict.py", PREDICT)]);
    shop.cli(&["deploy", "labels", "shop", "labels.csv"]).exits(0);
    shop.cli(&["run", "--wait", "-f", "retrain.yaml"]).exits(0);
    let log = shop.cli(&["logs", "--no-follow", "retrain-1/eval"]).stdout;
    let seen: Vec<_> = log.lines().filter_map(|line| Some(line.split_once("saw ")?.1)).collect();
    assert_eq!(seen, ["north GIF89a2 16 gif", "north GIF89a3 2500006 gif"], "{log}");
    shop.stop();
}
