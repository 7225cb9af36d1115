//! Tests that no client request reaches a revision before it is ready, including a revision that
//! never becomes ready.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::common::{Backend, Env, SOON, dead_address, revision, route, with_status};
use http_body_util::BodyExt as _;
use runyard_testkit::scaled_timeout;

#[tokio::test]
async fn a_revision_that_never_gets_ready_gets_no_request_and_is_reported_failed() {
    let old = Backend::saying("old").await;
    let sick = Backend::start(|_, request| async move {
        assert_eq!(request.uri().path(), "/health", "a user's request reached it");
        with_status(503, "loading")
    })
    .await;
    let env = Env::start().await;
    let mut new = revision(2, 1_000, &[sick.address]);
    new.readiness_probe.path = "/health".into();
    new.readiness_probe.timeout_ms = 400;
    let start = Instant::now();
    env.gateway.set_routes(vec![route(1, vec![revision(1, 0, &[old.address]), new])]);
    env.until_ready(1).await;
    let mut changes = env.gateway.changes();
    let report = loop {
        assert_eq!(env.get("/digits/").await.body, "old");
        let report = env.report(2);
        if report.failed {
            break report;
        }
        assert!(start.elapsed() < scaled_timeout(SOON), "not reported: {report:?}");
        let _ = tokio::time::timeout(Duration::from_millis(10), changes.changed()).await;
    };
    assert!(!report.ready && report.requests == 0, "{report:?}");
    let problem =
        report.detail.strip_prefix("not ready within 400ms: digits@2/replica[0]: GET /health");
    // On a busy machine the deadline may expire during the last probe.
    let is_told =
        |text: &str| text.starts_with(" returned 503; ") || text.starts_with(": timed out after ");
    assert!(problem.is_some_and(is_told), "{}", report.detail);
    // The revision stays failed, whatever it responds later.
    assert_eq!(env.get("/digits/").await.body, "old");
}

#[tokio::test]
async fn without_a_path_any_response_but_a_server_error_is_ready() {
    for (status, is_ready) in [(404, true), (501, true), (503, false)] {
        let backend = Backend::start(move |_, _| async move { with_status(status, "") }).await;
        let mut spec = revision(1, 1_000, &[backend.address]);
        spec.readiness_probe.path.clear();
        let env = Env::start().await;
        env.gateway.set_routes(vec![route(1, vec![spec])]);
        env.until(1, "probed", |report| report.ready || report.detail.contains("returned")).await;
        assert_eq!(env.report(1).ready, is_ready, "{status}");
    }
}

#[tokio::test]
async fn old_revision_keeps_serving_until_new_one_is_ready() {
    let old = Backend::saying("old").await;
    let env = Env::start().await;
    env.gateway
        .set_routes(vec![route(1, vec![revision(1, 0, &[old.address]), revision(2, 1_000, &[])])]);
    env.until_ready(1).await;
    assert_eq!(env.get("/digits/").await.body, "old");
    // The replica is placed but not listening yet.
    let (_kept, address) = dead_address();
    let revisions = vec![revision(1, 0, &[old.address]), revision(2, 1_000, &[address])];
    env.gateway.set_routes(vec![route(1, revisions)]);
    env.until(2, "tried", |report| report.detail.contains("refused")).await;
    assert_eq!(env.get("/digits/").await.body, "old");
    assert_eq!(env.report(2).requests, 0);
}

#[tokio::test]
async fn request_that_is_faster_than_the_first_weight_waits_for_it() {
    let first = Backend::saying("first").await;
    let env = Env::start().await;
    let mut starting = revision(1, 0, &[first.address]);
    starting.is_rolling_out = true;
    env.gateway.set_routes(vec![route(0, vec![starting])]);
    env.until_ready(1).await;

    let mut request = env.begin();
    let early = tokio::time::timeout(Duration::from_millis(200), &mut request).await;
    assert!(early.is_err() && first.count() == 0, "it was answered before the route");
    env.gateway.set_routes(vec![route(1, vec![revision(1, 1_000, &[first.address])])]);
    assert_eq!(request.await.expect("an answer").body, "first");
}

#[tokio::test]
async fn request_during_an_outage_does_not_wait_for_a_revision_without_weight() {
    let new = Backend::saying("new").await;
    let env = Env::start().await;
    let mut starting = revision(2, 0, &[new.address]);
    starting.is_rolling_out = true;
    starting.traffic.queue_timeout = Some(runyard_types::DurationMs(600_000));
    env.gateway.set_routes(vec![route(1, vec![revision(1, 1_000, &[]), starting])]);
    env.until_ready(2).await;

    let answer = tokio::time::timeout(scaled_timeout(SOON), env.get("/digits/")).await;
    assert_eq!(answer.expect("an answer").status, 503);
}

#[tokio::test]
async fn starting_replica_is_reported_with_its_last_probe_and_the_remedy() {
    let no_root = Backend::start(|_, _| async { with_status(404, "") }).await;
    let ready = Backend::saying("ready").await;
    let (_kept, nothing) = dead_address();
    let env = Env::start().await;
    let mut new = revision(1, 1_000, &[no_root.address, nothing, ready.address]);
    new.readiness_probe.path = "/".into();
    env.gateway.set_routes(vec![route(1, vec![new])]);

    env.until(1, "probed", |report| {
        let [no_root, nothing, ready] = report.replicas.as_slice() else { return false };
        no_root.not_ready.starts_with("GET / returned 404; set `ready.path`")
            && nothing.not_ready.starts_with("GET /: connection refused; ")
            && nothing.not_ready.contains("$HOST and $PORT")
            && (ready.ready && ready.not_ready.is_empty())
    })
    .await;
}

#[tokio::test]
async fn all_replicas_must_be_ready_before_the_first_request() {
    let healthy = Arc::new(AtomicBool::new(false));
    let (good, is_healthy) = (Backend::saying("new").await, Arc::clone(&healthy));
    let slow = Backend::start(move |_, _| {
        let status = if is_healthy.load(Ordering::Relaxed) { 200 } else { 503 };
        async move { with_status(status, "new") }
    })
    .await;
    let old = Backend::saying("old").await;
    let env = Env::start().await;
    let mut new = revision(2, 1_000, &[good.address, slow.address]);
    new.readiness_probe.path = "/health".into();
    env.gateway.set_routes(vec![route(1, vec![revision(1, 0, &[old.address]), new])]);
    env.until_ready(1).await;
    env.until(2, "probed", |report| report.detail.contains("503")).await;
    assert_eq!(env.get("/digits/").await.body, "old");
    healthy.store(true, Ordering::Relaxed);
    env.until_ready(2).await;
    assert_eq!(env.get("/digits/").await.body, "new");
}

#[tokio::test]
async fn warm_up_requests_come_first_and_must_be_answered_as_expected() {
    let backend = Backend::start(|number, request| async move {
        let path = request.uri().path().to_owned();
        let kind = request.headers().get("content-type").cloned();
        let body = request.collect().await.expect("a body").to_bytes();
        match (number, path.as_str()) {
            (1 | 3, "/predict") => {
                assert_eq!(
                    (kind.as_ref().map(|k| k.as_bytes()), &body[..]),
                    (Some(&b"application/json"[..]), &b"{\"x\":[1]}"[..])
                );
                // The first warm-up attempt fails, and the warm-up restarts from the beginning.
                with_status(if number == 1 { 500 } else { 200 }, "")
            }
            (2 | 4, "/odd") => with_status(404, ""),
            (2, "/predict") => with_status(200, ""),
            (3, "/odd") => with_status(404, ""),
            (_, "/user") => with_status(200, "after the warm-up"),
            other => panic!("unexpected request {other:?}"),
        }
    })
    .await;
    let env = Env::start().await;
    let mut new = revision(1, 1_000, &[backend.address]);
    new.readiness_probe.warm_up =
        b"{\"path\":\"/predict\",\"body\":{\"x\":[1]}}\n{\"path\":\"/odd\",\"expect_status\":404}\n".to_vec();
    env.gateway.set_routes(vec![route(1, vec![new])]);
    env.until(1, "refused once", |r| r.ready || r.detail.contains("returned 500, expected 2xx"))
        .await;
    env.until_ready(1).await;
    assert_eq!(backend.count(), 3);
    assert_eq!(env.get("/digits/user").await.body, "after the warm-up");
}

#[tokio::test]
async fn an_unreadable_warm_up_fails_the_revision_with_its_line() {
    let backend = Backend::saying("new").await;
    let env = Env::start().await;
    let mut new = revision(1, 1_000, &[backend.address]);
    new.readiness_probe.timeout_ms = 100;
    new.readiness_probe.warm_up = b"{\"path\":\"/\"}\nnonsense".to_vec();
    env.gateway.set_routes(vec![route(1, vec![new])]);
    let report = env.until(1, "failed", |report| report.failed).await;
    assert!(report.detail.contains("line 2 of the warm-up"), "{}", report.detail);
    assert_eq!(env.get("/digits/").await.status, 503);
}
