//! Tests what the gateway captures, and labels on the feedback route.

use std::collections::BTreeMap;
use std::io::Write as _;

use bytes::Bytes;
use flate2::write::GzEncoder;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use runyard_capture::record::{BODY_BYTES_MAX, Outcome, Record, RequestRecord, read_segment};
use runyard_gateway::{GatewayOptions, Route, RouteKey, RouteRevision, UploadResult};
use runyard_types::{ByteSize, CaptureSettings, Digest, DurationMs, FileSettings};
use serde_json::json;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;

use crate::common::holding::wait_for;
use crate::common::{Backend, Env, SOON, dead_address, revision, route, text, with_status};

const FEEDBACK: &str = "/digits/-/feedback";

#[derive(Debug, Default)]
struct Captured {
    requests: Vec<RequestRecord>,
    labels: usize,
    ratings: Vec<serde_json::Value>,
    skipped: BTreeMap<String, u64>,
}

fn settings() -> CaptureSettings {
    CaptureSettings {
        // Segments are due at once.
        every: DurationMs(0),
        key: Some("id".into()),
        drop: vec!["email".into()],
        ..CaptureSettings::new("traffic".parse().expect("a name"))
    }
}

fn capturing(backend: &Backend) -> Route {
    let spec = RouteRevision { model: "digits@3".into(), ..revision(1, 1_000, &[backend.address]) };
    Route { capture: Some(settings()), ..route(1, vec![spec]) }
}

/// Starts a backend that reads each request, and answers according to its path.
async fn model() -> Backend {
    Backend::start(|_, request| async move {
        let (head, body) = request.into_parts();
        let body = body.collect().await.expect("a whole body").to_bytes();
        let response = Response::builder();
        let response = match head.uri.path() {
            "/invalid" => response.status(422).body(text(r#"{"input": "a@b.example"}"#)),
            "/crash" => response.status(500).body(text("{}")),
            "/moved" => response.status(307).header("location", "/").body(text("")),
            "/stream" => response.body(text("data: {\"email\": \"a@b.example\"}\n\n")),
            "/chat" => {
                response.header("content-type", "text/event-stream").body(text(chat_stream()))
            }
            "/large" => response.body(text(large_body())),
            "/gzip" => response.header("content-encoding", "gzip").body(text(body)),
            _ => response.body(text(r#"{"y": 1, "Email": "a@b.example"}"#)),
        };
        response.expect("a response")
    })
    .await
}

/// Returns a short answer in events that exceed the limit of a body. They split the name `email`.
fn chat_stream() -> String {
    let call = |part| json!({ "tool_calls": [{ "index": 0, "function": { "arguments": part } }] });
    let calls = [r#"{"n": 1, "em"#, r#"ail": "a@b.example"}"#].map(call);
    let deltas = calls.into_iter().chain(["a", "b", "c"].map(|text| json!({ "content": text })));

    let padding = " ".repeat(BODY_BYTES_MAX / 4);
    let chunks = deltas.map(|delta| json!({ "choices": [{ "delta": delta }], "padding": padding }));
    Vec::from_iter(chunks.map(|chunk| format!("data: {chunk}\n\n"))).concat() + "data: [DONE]\n\n"
}

fn large_body() -> String {
    format!("\"{}\"", "a".repeat(BODY_BYTES_MAX))
}

async fn post_with(env: &Env, path: &str, header: (&str, &str), body: impl Into<Bytes>) -> u16 {
    let request = Request::post(env.uri(path))
        .header("content-type", "application/json")
        .header(header.0, header.1);
    env.send(request.body(Full::new(body.into())).expect("a request")).await.status
}

/// Returns all that is in the spools now.
fn take_spooled(env: &Env) -> Captured {
    let (spools, mut captured) = (env.gateway.capture_spools(), Captured::default());
    for name in spools.names() {
        while let Some(upload) = spools.next_upload(&name) {
            for record in read_segment(&upload.segment) {
                match record.expect("a record") {
                    Record::Request(request) => captured.requests.push(request),
                    Record::Label(it) if it.rating().is_some() => captured.ratings.push(it.label),
                    Record::Label(_) => captured.labels += 1,
                }
            }
            for (reason, count) in &upload.skipped {
                *captured.skipped.entry(reason.clone()).or_default() += count;
            }
            spools.finish_upload(&upload, UploadResult::Accepted);
        }
    }
    captured
}

/// Stops the gateway, which ends all requests and empties its queue, and returns its records.
async fn stop(env: &Env) -> Captured {
    env.gateway.shutdown(SOON).await;
    take_spooled(env)
}

#[tokio::test]
async fn record_has_both_bodies_without_dropped_fields_headers_or_query() {
    let env = Env::serving(vec![capturing(&model().await)]).await;
    let body = r#"{"id": 7, "user": {"EMAIL": "a@b.example"}}"#;
    post_with(&env, "/digits/predict?token=secret", ("x-request-id", "mine"), body).await;

    let mut requests = stop(&env).await.requests;
    let record = requests.pop().expect("a record");
    let expected = RequestRecord {
        request_id: "mine".into(),
        revision: 1,
        model: "digits@3".into(),
        method: "POST".into(),
        path: "/predict".into(),
        outcome: Outcome::Success,
        status: 200,
        request: r#"{"id":7,"user":{}}"#.into(),
        answer: Some(r#"{"y":1}"#.into()),
        has_dropped_fields: true,
        fingerprint: None,
        files: Vec::new(),
        time: record.time,
        latency_ms: record.latency_ms,
    };
    assert_eq!((record, requests), (expected, Vec::new()));
}

#[tokio::test]
async fn unreadable_bodies_and_error_answers_are_never_recorded() {
    let env = Env::serving(vec![capturing(&model().await)]).await;
    for path in ["invalid", "crash", "moved", "stream", "large"] {
        env.post(&format!("/digits/{path}"), "{}").await;
    }
    let mut gzip = GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(br#"{"a": 1, "email": "a@b.example"}"#).expect("memory");
    let gzip = gzip.finish().expect("memory");
    post_with(&env, "/digits/gzip", ("content-encoding", "gzip"), gzip).await;
    post_with(&env, "/digits/", ("content-encoding", "br"), "{}").await;
    for body in ["email=a@b.example", large_body().as_str()] {
        assert_eq!(env.post("/digits/", body).await.status, 200);
    }
    env.get("/digits/health").await;
    assert_eq!(post_with(&env, "/digits/", ("x-runyard-revision", "1"), "{}").await, 200);
    env.get("/digits/?email=a@b.example").await;

    let Captured { mut requests, skipped, .. } = stop(&env).await;
    let uploads = Vec::from_iter(requests.extract_if(.., |it| !it.has_request()));
    assert!(uploads.len() == 3 && uploads.iter().all(|it| it.status == 200), "{uploads:?}");
    assert!(!format!("{uploads:?}").contains("a@b.example"));
    requests.sort_by(|a, b| a.path.cmp(&b.path));
    let recorded = requests.iter().map(|it| (it.path.as_str(), it.outcome, it.answer.as_deref()));
    let expected = [
        ("/crash", Outcome::ServerError, None),
        ("/gzip", Outcome::Success, Some(r#"{"a":1}"#)),
        ("/invalid", Outcome::ClientError, None),
        ("/large", Outcome::Success, None),
        ("/stream", Outcome::Success, None),
    ];
    assert_eq!(recorded.collect::<Vec<_>>(), expected);
    assert_eq!(
        json!(skipped),
        json!({
            "answer_not_json": 1, "answer_oversized": 1, "no_body": 1, "request_not_json": 2,
            "request_oversized": 1
        })
    );
}

#[tokio::test]
#[ignore = "long: uploads 420 MB at once, and needs 3 GB of free disk space"]
async fn burst_of_400_mb_loses_no_upload() {
    const UPLOADS: usize = 140;
    let files =
        FileSettings { sample_ppm: CaptureSettings::SAMPLE_ALL, max_size: ByteSize(1 << 30) };
    let capture = Some(CaptureSettings { files: Some(files), ..settings() });
    let env = Env::serving(vec![Route { capture, ..capturing(&model().await) }]).await;

    let photo = Bytes::from([&b"\x89PNG\r\n\x1a\n"[..], &vec![0xff_u8; 3_000_000][..]].concat());
    let uploads = (0..UPLOADS).map(|_| {
        let request = Request::post(env.uri("/digits/predict")).header("content-type", "image/png");
        env.send(request.body(Full::new(photo.clone())).expect("a request"))
    });
    assert!(futures::future::join_all(uploads).await.iter().all(|answer| answer.status == 200));

    let captured = stop(&env).await;
    let files = captured.requests.iter().flat_map(|request| &request.files);
    let kept = files.filter(|file| file.bytes == photo).count();
    assert_eq!((kept, captured.skipped), (UPLOADS, BTreeMap::new()));
}

#[tokio::test]
async fn retried_request_is_one_record() {
    let (tries, mut backends) = (std::sync::Arc::new(Semaphore::new(1)), Vec::new());
    for _ in 0..2 {
        let tries = tries.clone();
        let backend = Backend::start(move |_, request| {
            let is_first = tries.try_acquire().map(|permit| permit.forget()).is_ok();
            async move {
                request.into_body().collect().await.expect("a whole body");
                with_status(if is_first { 503 } else { 200 }, "[1]")
            }
        });
        backends.push(backend.await);
    }
    let mut spec = revision(1, 1_000, &[backends[0].address, backends[1].address]);
    spec.traffic.retry_post = true;
    let env = Env::serving(vec![Route { capture: Some(settings()), ..route(1, vec![spec]) }]).await;
    env.until(1, "fully ready", |report| report.ready_replicas == 2).await;

    assert_eq!(env.post("/digits/", "{}").await.status, 200);
    let requests = stop(&env).await.requests;
    assert_eq!(backends[0].count() + backends[1].count(), 2);
    assert_eq!(requests.iter().map(|record| record.status).collect::<Vec<_>>(), [200]);
}

#[tokio::test]
async fn abandoned_request_is_recorded_without_a_status() {
    static RECEIVED: Semaphore = Semaphore::const_new(0);
    let silent = Backend::start(|_, request| async move {
        request.into_body().collect().await.expect("a whole body");
        RECEIVED.add_permits(1);
        std::future::pending().await
    });
    let env = Env::serving(vec![capturing(&silent.await)]).await;

    let mut client = TcpStream::connect(env.gateway.address()).await.expect("a connection");
    let request = b"POST /digits/ HTTP/1.1\r\nhost: a\r\ncontent-length: 2\r\n\r\n{}";
    client.write_all(request).await.expect("a connection");
    wait_for("the request", || RECEIVED.available_permits() == 1).await;
    drop(client);

    let requests = stop(&env).await.requests;
    let recorded: Vec<_> = requests.iter().map(|it| (it.revision, it.outcome, it.status)).collect();
    assert_eq!(recorded, [(1, Outcome::Abandoned, 0)]);
}

#[tokio::test]
async fn sample_takes_some_requests() {
    let capture = Some(CaptureSettings { sample_ppm: 500_000, ..settings() });
    let env = Env::serving(vec![Route { capture, ..capturing(&model().await) }]).await;
    for _ in 0..60 {
        env.post("/digits/", "{}").await;
    }

    // Fails by chance once in 2⁵⁹ runs.
    assert!((1..60).contains(&stop(&env).await.requests.len()));
}

#[tokio::test]
async fn restarted_gateway_captures_without_a_coordinator_and_keeps_labels_when_capture_is_removed()
{
    let backend = model().await;
    let start = |folder| Env::start_with(folder, |it| GatewayOptions { boot_id: "1".into(), ..it });
    let first = start(tempfile::tempdir().expect("a folder")).await;
    first.gateway.set_routes(vec![capturing(&backend)]);
    first.until_ready(1).await;
    first.post("/digits/", "[1]").await;
    first.gateway.shutdown(SOON).await;

    let second = start(first.folder).await;
    second.until_ready(1).await;
    second.post("/digits/", "[2]").await;
    let bodies: Vec<_> = stop(&second).await.requests.into_iter().map(|it| it.request).collect();
    assert_eq!(bodies, ["[1]", "[2]"]);

    let third = start(second.folder).await;
    assert_eq!(third.post(FEEDBACK, r#"{"key": 7, "label": 1}"#).await.status, 200);
    third.gateway.set_routes(vec![Route { capture: None, ..capturing(&backend) }]);
    assert_eq!(third.post(FEEDBACK, r#"{"key": 8, "label": 1}"#).await.status, 400);
    assert_eq!(stop(&third).await.labels, 1);
}

#[tokio::test]
async fn label_needs_only_a_key_and_is_spooled_before_its_answer() {
    let (_socket, address) = dead_address();
    let key = RouteKey {
        name: "web".into(),
        digest: Digest::of(b"secret"),
        rate: None,
        covers_project: false,
    };
    let unready = route(1, vec![revision(1, 1_000, &[address])]);
    let env = Env::start().await;
    let capture = Some(settings());
    env.gateway.set_routes(vec![Route { capture, requires_key: true, keys: vec![key], ..unready }]);

    for (api_key, body, status, labels) in [
        ("wrong", r#"{"request_id": "weeks-old", "label": 1}"#, 401, 0),
        ("secret", r#"{"request_id": "weeks-old", "label": 1}"#, 200, 1),
        ("secret", r#"{"request_id": "weeks-old", "label": 1, "score": 1}"#, 200, 1),
        ("secret", r#"{"request_id": "weeks-old", "label": {}, "score": 1}"#, 404, 0),
        ("secret", r#"{"request_id": "weeks-old", "label": {}}"#, 400, 0),
    ] {
        assert_eq!(post_with(&env, FEEDBACK, ("x-api-key", api_key), body).await, status, "{body}");
        assert_eq!(take_spooled(&env).labels, labels, "{body}");
    }
}

#[tokio::test]
async fn label_without_capture_is_reported_and_a_score_keeps_its_status() {
    let env = Env::serving(vec![Route { capture: None, ..capturing(&model().await) }]).await;
    post_with(&env, "/digits/", ("x-request-id", "a"), "{}").await;

    for (body, status) in [
        (r#"{"request_id": "a", "label": 1}"#, 400),
        (r#"{"request_id": "a", "score": 1, "label": {"any": 1}, "time": 5}"#, 200),
        (r#"{"request_id": "a", "score": 1, "label": 1}"#, 404),
    ] {
        let answer = env.post(FEEDBACK, body).await;
        assert_eq!(answer.status, status, "{body}");
        assert!(answer.body.contains("has no `capture`"), "{}", answer.body);
    }
}

#[tokio::test]
async fn streamed_chat_is_assembled_before_fields_are_dropped() {
    let env = Env::serving(vec![capturing(&model().await)]).await;
    assert!(env.post("/digits/chat", "{}").await.body == chat_stream());

    let answer = stop(&env).await.requests.remove(0).answer.expect("an answer");
    let answer: serde_json::Value = serde_json::from_str(&answer).expect("JSON");
    let message = &answer["choices"][0]["message"];
    assert_eq!(message["content"], "abc");
    assert_eq!(message["tool_calls"][0]["function"]["arguments"], r#"{"n":1}"#);
}

#[tokio::test]
async fn rating_is_spooled_without_dropped_fields_and_can_be_changed() {
    let backend = model().await;
    let env = Env::serving(vec![capturing(&backend)]).await;
    post_with(&env, "/digits/", ("x-request-id", "a"), "{}").await;

    for (dropped, status, expected) in [
        ("email", 200, Some(json!({ "score": 0.5, "comment": "Good" }))),
        ("Comment", 200, Some(json!({ "score": 0.5 }))),
        ("score", 404, None),
    ] {
        let capture = Some(CaptureSettings { drop: vec![dropped.into()], ..settings() });
        env.gateway.set_routes(vec![Route { capture, ..capturing(&backend) }]);
        let answer =
            env.post(FEEDBACK, r#"{"request_id": "a", "score": 0.5, "comment": "Good"}"#).await;

        let body: serde_json::Value = serde_json::from_str(&answer.body).expect("JSON");
        assert_eq!((answer.status, &body["score_stored"]), (status, &json!(expected.is_some())));
        assert_eq!(take_spooled(&env).ratings.pop(), expected);
    }
}
