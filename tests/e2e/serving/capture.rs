//! Requests through a real gateway become a dataset, which takes labels.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::sync::Arc;

use runyard_harness::wait_for;

use super::fixture::{Shop, TIMEOUT};

/// Sends a JSON request with this ID.
fn post(shop: &Shop, id: &str, body: &str) {
    let mut stream = TcpStream::connect(shop.gateway()).expect("the gateway accepts");
    stream.set_read_timeout(Some(TIMEOUT * 3)).expect("a timeout");
    let request = format!(
        "POST /shop/predict HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\nx-request-id: {id}\r\n\
         content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes()).expect("the request is sent");

    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response");
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
}

#[test]
fn requests_become_rows_that_take_labels() {
    let shop = Shop::start(&["capture: { to: traffic, every: 1s, drop: email }"]);
    shop.deploy("one");
    shop.wait_for_mode("one");
    post(&shop, "first", r#"{"age": 31, "email": "ada@example.org"}"#);
    post(&shop, "second", r#"{"age": 45, "email": "bob@example.org"}"#);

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
    shop.stop();
}

#[test]
#[ignore = "long: starts a cluster for one step"]
fn stopping_gateway_uploads_its_spool() {
    let mut shop = Shop::start(&["capture: { to: traffic }"]);
    shop.deploy("one");
    shop.wait_for_mode("one");
    post(&shop, "last", r#"{"age": 31}"#);

    shop.cluster.terminate("node-1");
    shop.write(&[("labels.csv", "request_id,label\nlast,yes\n")]);
    let added = shop.cli(&["deploy", "labels", "shop", "labels.csv", "-o", "json"]).exits(0);
    assert_eq!(added.json()["matched"], 1);
    shop.cluster.start("node-1");
    shop.stop();
}

#[test]
#[ignore = "long: starts a cluster for one step"]
fn drift_check_of_whole_versions_compares_only_the_requests() {
    let shop = Shop::start(&["capture: { to: traffic, every: 1s }"]);
    shop.deploy("one");
    shop.wait_for_mode("one");
    post(&shop, "first", r#"{"age": 31}"#);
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
