//! Tests the request headers that the gateway adds or changes as an HTTP intermediary.

use http::Request;
use http_body_util::Full;

use crate::common::{Backend, Env, revision, with_status};

#[tokio::test]
async fn via_lists_the_gateway_after_earlier_proxies() {
    let backend = Backend::start(|_, request| async move {
        let hops = request.headers().get_all("via").iter();
        let hops: Vec<&str> = hops.map(|hop| hop.to_str().expect("text")).collect();
        with_status(200, &hops.join(", "))
    });
    let env = Env::serving_one(revision(1, 1_000, &[backend.await.address])).await;

    assert_eq!(env.get("/digits/").await.body, "1.1 runyard");
    assert_eq!(env.get_with("/digits/", &[("via", "2 edge")]).await.body, "2 edge, 1.1 runyard");
}

#[tokio::test]
async fn max_forwards_counts_down_for_options_and_trace() {
    let backend = Backend::showing(&["max-forwards"]).await;
    let env = Env::serving_one(revision(1, 1_000, &[backend.address])).await;
    let send = async |method: &str, hops: &str| {
        let request = Request::builder().method(method).uri(env.uri("/digits/"));
        env.send(request.header("max-forwards", hops).body(Full::default()).expect("valid")).await
    };

    assert_eq!((send("OPTIONS", "0").await.status, send("TRACE", "0").await.status), (200, 501));
    assert_eq!((backend.count(), env.report(1).requests), (0, 0));

    for (method, hops, seen) in [
        ("OPTIONS", "1", "/ 0"),
        ("TRACE", "10", "/ 9"),
        ("OPTIONS", "-1", "/ -1"),
        ("GET", "0", "/ 0"),
    ] {
        assert_eq!(send(method, hops).await.body, seen, "{method} {hops}");
    }
}

#[tokio::test]
async fn replica_is_offered_only_codings_that_the_watch_can_read() {
    let backend = Backend::showing(&["accept-encoding"]).await;
    let env = Env::serving_one(revision(1, 1_000, &[backend.address])).await;
    assert_eq!(env.get("/digits/").await.body, "/ -");

    for (accepted, offered) in [
        ("gzip, deflate, br, zstd", "gzip, deflate, zstd"),
        ("BR;q=1.0, GZip ;q=0.5, *;q=0.1", "GZip ;q=0.5"),
        ("br", "identity"),
        ("*", "identity"),
        ("gzip,identity", "gzip,identity"),
    ] {
        let answer = env.get_with("/digits/", &[("accept-encoding", accepted)]).await;
        assert_eq!(answer.body, format!("/ {offered}"));
    }
}
