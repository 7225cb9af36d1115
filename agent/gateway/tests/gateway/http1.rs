//! Tests HTTP/1 between the gateway and a replica, at the level of bytes and connections.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use runyard_gateway::RouteRevision;
use runyard_transport::task;
use runyard_types::DurationMs;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::common::holding::blocked;
use crate::common::{Backend, Env, revision};

const HELLO: &str = "HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nhello";

/// Starts a replica that answers the first head of each connection with `response`, and then calls
/// `then`. It handles one connection at a time.
async fn scripted<F>(
    response: &'static str,
    then: impl Fn(TcpStream) -> F + Send + 'static,
) -> RouteRevision
where
    F: Future<Output = ()> + Send,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let mut spec = revision(1, 1_000, &[listener.local_addr().expect("an address")]);
    spec.readiness_probe.checked_by_agent = true;
    task::spawn("backend", async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            if read_until(&mut stream, "\r\n\r\n").await.is_some() {
                let _ = stream.write_all(response.as_bytes()).await;
                then(stream).await;
            }
        }
    });
    spec
}

async fn read_until(stream: &mut TcpStream, end: &str) -> Option<String> {
    let mut text = String::new();
    while !text.ends_with(end) {
        text.push(stream.read_u8().await.ok()?.into());
    }
    Some(text)
}

async fn close(_: TcpStream) {}

async fn stay_open(mut stream: TcpStream) {
    let _ = stream.read_to_end(&mut Vec::new()).await;
}

async fn send_raw(env: &Env, request: &str) -> TcpStream {
    let mut stream = TcpStream::connect(env.gateway.address()).await.expect("a connection");
    stream.write_all(request.as_bytes()).await.expect("sent");
    stream
}

async fn gets_complete_success(env: &Env) -> bool {
    match env.client.get(env.uri("/digits/").parse().expect("a URI")).await {
        Ok(response) => response.status().is_success() && response.collect().await.is_ok(),
        Err(_) => false,
    }
}

#[tokio::test]
async fn every_framing_of_a_response_is_understood() {
    for response in [
        "HTTP/1.0 200 OK\r\n\r\nhello",
        "HTTP/1.1 200 OK\r\ncontent-length : 5\r\n\r\nhello",
        "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200\r\ncontent-length: 5\r\n\r\nhello",
        "HTTP/1.1 200 OK\r\ncontent-length: 5\r\ncontent-length: 5, 5\r\n\r\nhello",
        "HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nhelloHTTP/1.1 500 Surplus\r\n\r\n",
        "HTTP/1.1 200 OK\r\ncontent-length: 1\r\nTransfer-Encoding: Chunked\r\n\r\n\
         2\r\nhe\r\n3\r\nllo\r\n0\r\nx-sum: 1\r\n\r\n",
    ] {
        let env = Env::serving_one(scripted(response, close).await).await;
        for _ in 0..2 {
            assert_eq!(env.get("/digits/").await.body, "hello", "{response}");
        }
    }
}

#[tokio::test]
async fn malformed_or_truncated_response_is_an_error() {
    for response in [
        "hello\r\n\r\n",
        "HTTP/1.1 200 OK\r\ntransfer-encoding: gzip, chunked\r\n\r\n2\r\nhe\r\n0\r\n\r\n",
        "HTTP/1.1 101 Switching Protocols\r\n\r\n",
        "HTTP/1.1 200 OK\r\ncontent-length: 4\r\ncontent-length: 5\r\n\r\nhello",
        "HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nhello",
        "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n5\r\nhello\r\n",
        "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\nhello\r\n0\r\n\r\n",
    ] {
        let env = Env::serving_one(scripted(response, close).await).await;
        assert!(!gets_complete_success(&env).await, "{response}");
        assert_eq!(env.report(1).errors, 1, "{response}");
    }
}

#[tokio::test]
async fn http_1_1_request_needs_exactly_one_host() {
    let backend = Backend::saying("hello").await;
    let env = Env::serving_one(revision(1, 1_000, &[backend.address])).await;
    for (head, status) in [
        ("GET /digits/ HTTP/1.1", " 400 "),
        ("GET /digits/ HTTP/1.1\r\nhost: a\r\nhost: b", " 400 "),
        ("GET /digits/ HTTP/1.0", " 200 "),
        ("GET /-/health HTTP/1.1", " 200 "),
    ] {
        let mut stream = send_raw(&env, &format!("{head}\r\n\r\n")).await;
        let status_line = read_until(&mut stream, "\r\n").await.expect("a response");
        assert!(status_line.contains(status), "{head}: {status_line}");
    }
    assert_eq!(backend.count(), 1);
}

#[tokio::test]
async fn response_to_head_keeps_its_length_and_has_no_body() {
    let env = Env::serving_one(scripted(HELLO.trim_end_matches("hello"), stay_open).await).await;
    let request = Request::head(env.uri("/digits/")).body(Full::default()).expect("a request");
    assert_eq!(env.send(request).await.headers["content-length"], "5");
    assert_eq!(env.report(1).in_flight, 0);
}

#[tokio::test]
async fn both_bodies_stream_at_once() {
    let echo = Backend::start(|_, request| async {
        Response::new(request.into_body().map_err(|error| panic!("{error}")).boxed_unsync())
    });
    let env = Env::serving_one(revision(1, 1_000, &[echo.await.address])).await;
    let head = "POST /digits/ HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n";
    let mut stream = send_raw(&env, head).await;
    for chunk in ["3\r\none\r\n", "3\r\ntwo\r\n", "0\r\n\r\n"] {
        stream.write_all(chunk.as_bytes()).await.expect("sent");
        read_until(&mut stream, chunk).await.expect("an echo");
    }
    let long = "0123456".repeat(3_000_000);
    assert!(env.post("/digits/", &long).await.body == long);
}

#[tokio::test]
async fn connection_with_an_unfinished_request_is_not_reused() {
    let env = Env::serving_one(scripted(HELLO, stay_open).await).await;
    let half = "POST /digits/ HTTP/1.1\r\nhost: x\r\ncontent-length: 900\r\n\r\nhalf";
    read_until(&mut send_raw(&env, half).await, "hello").await.expect("an early response");
    assert_eq!(env.get("/digits/").await.body, "hello");
}

#[tokio::test]
async fn response_that_breaks_off_at_once_is_never_an_empty_reply() {
    for response in [HELLO.trim_end_matches("hello"), HELLO.trim_end_matches("llo")] {
        let env = Env::serving_one(scripted(response, close).await).await;
        for _ in 0..10 {
            let mut stream = send_raw(&env, "GET /digits/ HTTP/1.1\r\nhost: x\r\n\r\n").await;
            read_until(&mut stream, "\r\n\r\n").await.expect("a head");
        }
    }
}

#[tokio::test]
async fn request_with_an_unsupported_transfer_coding_is_refused() {
    let env = Env::serving_one(scripted(HELLO, close).await).await;
    let head = "POST /digits/ HTTP/1.1\r\nhost: x\r\ntransfer-encoding: gzip, chunked\r\n\r\n";
    let status = read_until(&mut send_raw(&env, head).await, "\r\n").await;
    assert_eq!(status.expect("a status"), "HTTP/1.1 501 Not Implemented\r\n");
}

#[tokio::test]
async fn server_decides_on_an_upload_that_expects_its_consent() {
    let head =
        "POST /digits/ HTTP/1.1\r\nhost: x\r\nexpect: 100-continue\r\ncontent-length: 2\r\n\r\n";
    let refusal = "HTTP/1.1 413 Too Large\r\ncontent-length: 0\r\n\r\n";
    let env = Env::serving_one(scripted(refusal, stay_open).await).await;
    let status = read_until(&mut send_raw(&env, head).await, "\r\n").await.expect("a status");
    assert!(status.starts_with("HTTP/1.1 413"), "{status}");

    let answer_upload = |mut stream: TcpStream| async move {
        read_until(&mut stream, "{}").await.expect("a body");
        stream.write_all(HELLO.as_bytes()).await.expect("sent");
    };
    for consent in ["HTTP/1.1 100 Continue\r\n\r\n", ""] {
        let env = Env::serving_one(scripted(consent, answer_upload).await).await;
        let mut stream = send_raw(&env, head).await;
        read_until(&mut stream, "100 Continue").await.expect("consent");
        stream.write_all(b"{}").await.expect("sent");
        read_until(&mut stream, "hello").await.expect("a response");
    }
}

#[tokio::test]
async fn post_avoids_a_connection_that_is_closed_or_has_had_an_exception() {
    let exception = "HTTP/1.1 500 Error\r\ncontent-length: 5\r\n\r\nhello";
    let close_unread = |stream: TcpStream| async move { drop(stream.peek(&mut [0]).await) };
    for spec in [scripted(HELLO, close).await, scripted(exception, close_unread).await] {
        let env = Env::serving_one(spec).await;
        for _ in 0..5 {
            assert_eq!(env.post("/digits/", "").await.body, "hello");
        }
    }
}

#[tokio::test]
async fn post_is_not_sent_again_if_the_server_read_it() {
    let lost = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&lost);
    let crash = move |mut stream: TcpStream| {
        let counter = Arc::clone(&counter);
        async move {
            let request = read_until(&mut stream, "\r\n\r\n").await;
            counter.fetch_add(request.is_some().into(), Ordering::Relaxed);
            // A reset does not show that the request was unread.
            socket2::SockRef::from(&stream).set_linger(Some(Duration::ZERO)).expect("a socket");
        }
    };
    let env = Env::serving_one(scripted(HELLO, crash).await).await;
    let mut failed = 0;
    for _ in 0..4 {
        failed += u64::from(env.post("/digits/", "").await.status == 502);
    }
    assert!(failed > 0 && failed == lost.load(Ordering::Relaxed), "{failed} of {lost:?}");
}

#[tokio::test]
async fn request_is_sent_three_times_including_those_on_a_new_connection() {
    let (lost, mut addresses) = (Arc::new(AtomicU64::new(0)), Vec::new());
    for _ in 0..3 {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        addresses.push(listener.local_addr().expect("an address"));
        let lost = Arc::clone(&lost);
        task::spawn("backend", async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let lost = Arc::clone(&lost);
                task::spawn("backend connection", async move {
                    while let Some(head) = read_until(&mut stream, "\r\n\r\n").await {
                        if head.starts_with("GET /fatal") {
                            lost.fetch_add(1, Ordering::Relaxed);
                            return;
                        }
                        stream.write_all(HELLO.as_bytes()).await.expect("sent");
                    }
                });
            }
        });
    }

    let env = Env::serving_one(revision(1, 1_000, &addresses)).await;
    for _ in 0..6 {
        assert_eq!(env.get("/digits/").await.body, "hello");
    }
    assert_eq!(env.get("/digits/fatal").await.status, 502);
    assert_eq!(lost.load(Ordering::Relaxed), 3);
}

#[tokio::test]
async fn tunnel_keeps_early_bytes_and_holds_its_replica_until_it_closes() {
    let response = "HTTP/1.1 101 OK\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\nwelcome";
    let env = Env::serving_one(scripted(response, stay_open).await).await;
    let head =
        "GET /digits/ HTTP/1.1\r\nhost: x\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n";
    let mut stream = send_raw(&env, head).await;
    read_until(&mut stream, "welcome").await.expect("a greeting");
    env.gateway.set_routes(Vec::new());
    assert_eq!(env.gateway.replicas_in_use().len(), 1);
    env.until_signalled(|| drop(stream), || env.gateway.replicas_in_use().is_empty()).await;
}

#[tokio::test]
async fn revision_sets_its_own_timeouts() {
    let (silent, _block) = blocked("never").await;
    let mut silent = revision(1, 1_000, &[silent.address]);
    silent.traffic.timeout = Some(DurationMs(50));
    let answer = Env::serving_one(silent).await.get("/digits/").await;
    assert!(answer.status == 504 && answer.body.contains("after 50ms"), "{}", answer.body);

    let mut pausing = scripted(HELLO.trim_end_matches("llo"), stay_open).await;
    pausing.traffic.stream_timeout = Some(DurationMs(50));
    let env = Env::serving_one(pausing).await;
    assert!(!gets_complete_success(&env).await);
    assert_eq!(env.report(1).errors, 1);
}

#[tokio::test]
async fn answer_before_the_end_of_the_body_announces_that_the_connection_closes() {
    let moved = "HTTP/1.1 307 Moved\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
    let env = Env::serving_one(scripted(moved, stay_open).await).await;

    // The gateway answers for `/unknown/` itself, and the replica for `/digits/`.
    for (path, body, closes) in [
        ("/unknown/", "{", true),
        ("/unknown/", "{}", false),
        ("/digits/-/feedback", "{}", false),
        ("/digits/", "{", true),
        ("/digits/", "{}", false),
    ] {
        let request = format!("POST {path} HTTP/1.1\r\nhost: x\r\ncontent-length: 2\r\n\r\n{body}");
        let mut stream = send_raw(&env, &request).await;

        let head = read_until(&mut stream, "\r\n\r\n").await.expect("an answer");
        assert_eq!(head.contains("connection: close"), closes, "{request}\n{head}");
    }
}
