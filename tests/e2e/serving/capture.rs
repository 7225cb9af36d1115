//! Requests through a real gateway become a dataset, which takes labels.

use std::sync::Arc;

use runyard_harness::wait_for;

use super::fixture::{Shop, TIMEOUT};
use super::traffic::predict;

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
        "version: 2\nname: p\nstages:\n  a: {{ run: 'true', inputs: {{ rows: {input} }} }}\n"
    );
    shop.write(&[("check.yaml", &pipeline)]);
    shop.cli(&["run", "-f", "check.yaml"]).exits(0);
    shop.stop();
}
