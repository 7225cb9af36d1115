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
