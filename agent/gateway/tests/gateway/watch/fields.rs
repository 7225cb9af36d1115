//! Reading fields from responses.

use bytes::Bytes;
use http::Response;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;

use super::{CAT, alone, send, start, watch_field};
use crate::common::Backend;

type Header = (&'static str, &'static str);
const JSON: Header = ("content-type", "application/json");

/// Returns the detail of the field's signal after `requests` responses, each in several chunks.
async fn detail(path: &str, (name, value): Header, body: &str, requests: u32) -> String {
    let chunks = body.as_bytes().chunks(body.len().div_ceil(5));
    let chunks: Vec<Bytes> = chunks.map(Bytes::copy_from_slice).collect();
    let backend = Backend::start(move |_, _| {
        let frames = futures::stream::iter(chunks.clone().into_iter().map(Frame::data).map(Ok));
        let body = StreamBody::new(frames).boxed_unsync();
        async move { Response::builder().header(name, value).body(body).expect("a response") }
    });
    let env = start(&alone(1, &backend.await, watch_field(path))).await;
    assert_eq!(env.get("/digits/").await.body, body);
    send(&env, requests - 1).await;
    env.until(1, "idle", |report| report.in_flight == 0).await.signals.remove(1).detail
}

#[tokio::test]
async fn fields_are_found_in_objects_arrays_and_streams() {
    let events = ": ping\r\n\r\ndata: {\"c\":[{\"end\":null}]}\r\n\r\n\
                  data: {\"c\":[{\"end\":\"stop\"}]}\n\ndata: {\"c\":[]}\n\ndata: [DONE]\n\n";
    for (path, header, body, value) in [
        ("scores.1", JSON, "{\n\"scores\": [0.25, 0.75]\n}", "0.75"),
        ("label", JSON, r#"[[{"label":true},{"label":true}]]"#, "\"true\""),
        ("by.0", JSON, r#"{"by":{"0":"a\u001b\n"}}"#, r#""a\u{1b}\n""#),
        ("predictions", JSON, r#"{"predictions":[]}"#, "missing"),
        ("label.deeper", JSON, CAT, "missing"),
        ("c.0.end", ("content-type", "text/event-stream"), events, "\"stop\""),
        ("n", ("content-type", "application/x-ndjson"), "{\"n\":1}\n{\"n\":2}", "2"),
    ] {
        let expected = format!("{value} in 100 %; collecting a baseline");
        assert_eq!(detail(path, header, body, 1).await, expected, "{body}");
    }
}

#[tokio::test]
async fn array_of_predictions_is_sampled_beyond_its_ends() {
    let detail = detail("p", JSON, r#"{"p":[1,7,7,7,7,7,7,2]}"#, 90).await;
    assert!(detail.starts_with("7 in ") && !detail.contains("100 %"), "{detail}");
}

#[tokio::test]
async fn unreadable_responses_pass_through_and_are_reported() {
    let large = format!("{CAT}{}", " ".repeat(300_000));
    for (header, body, start, cause) in [
        (
            ("content-encoding", "gzip"),
            CAT,
            "no samples yet",
            "damaged, or too large to decompress",
        ),
        (JSON, &large, "no samples yet", "larger than 256 KiB"),
        (JSON, &"[".repeat(10_000), "missing in 100 %; collecting a baseline", "not JSON"),
    ] {
        let expected = format!("{start}; unreadable responses: 2 ({cause})");
        assert_eq!(detail("label", header, body, 2).await, expected);
    }
}
