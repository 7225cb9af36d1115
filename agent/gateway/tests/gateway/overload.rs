//! Tests concurrency limits, queues, and requests that wait for a replica to start.

use std::net::SocketAddr;

use runyard_gateway::RouteRevision;
use runyard_testkit::scaled_timeout;
use runyard_types::DurationMs;

use crate::common::holding::blocked;
use crate::common::{Backend, Env, SOON, revision, route};

const LONG_MS: u64 = 600_000;

/// Returns revision 2, with one slot and one place in its queue.
fn narrow(backend: &Backend, queue_timeout_ms: u64) -> RouteRevision {
    let mut spec = revision(2, 1_000, &[backend.address]);
    (spec.traffic.max_concurrency, spec.traffic.max_queue) = (Some(1), Some(1));
    spec.traffic.queue_timeout = Some(DurationMs(queue_timeout_ms));
    spec
}

fn autoscaled(addresses: &[SocketAddr]) -> RouteRevision {
    RouteRevision { autoscaled: true, is_past_startup: true, ..revision(2, 1_000, addresses) }
}

#[tokio::test]
async fn full_queue_refuses_at_once_and_queued_request_is_served() {
    let (backend, block) = blocked("served").await;
    let env = Env::serving_one(narrow(&backend, LONG_MS)).await;
    let requests = [env.begin(), env.begin(), env.begin()];
    let (refused, _, admitted) = futures::future::select_all(requests).await;
    let refused = refused.expect("no panic");
    assert!(refused.status == 503 && refused.body.contains("overloaded"), "{}", refused.body);
    assert_eq!(refused.headers["retry-after"], "1");
    assert_eq!(env.until(2, "measured", |report| report.concurrency == 2).await.in_flight, 1);
    drop(block);
    for request in admitted {
        assert_eq!(request.await.expect("no panic").body, "served");
    }
    let report = env.until(2, "idle", |report| report.concurrency == 0).await;
    assert_eq!((report.requests, report.rejected, report.errors), (2, 1, 0));
    assert_eq!((report.outcomes.success, report.outcomes.unavailable), (2, 1));
}

#[tokio::test]
async fn answers_of_the_gateway_itself_are_counted() {
    let backend = Backend::saying("served").await;
    let env = Env::serving_one(revision(2, 1_000, &[backend.address])).await;
    assert_eq!(env.get("/digits/").await.status, 200);
    assert_eq!(env.report(2).recent.served, 1);

    backend.kill();
    backend.until_closed().await;
    assert_eq!(env.get("/digits/").await.status, 502);
    assert_eq!(env.report(2).recent.unanswered, 1);
}

#[tokio::test]
async fn queue_timeout_refuses_and_does_not_use_the_warm_revision() {
    let (warm, (backend, _block)) = (Backend::saying("warm").await, blocked("new").await);
    let revisions = vec![revision(1, 0, &[warm.address]), narrow(&backend, 20)];
    let env = Env::serving(vec![route(1, revisions)]).await;
    let _first = env.begin_on(2).await;
    assert_eq!(env.get("/digits/").await.status, 503);
}

#[tokio::test]
async fn queue_loses_no_request_under_contention() {
    let backend = Backend::saying("served").await;
    let mut spec = narrow(&backend, scaled_timeout(SOON).as_millis() as u64);
    (spec.traffic.max_concurrency, spec.traffic.max_queue) = (Some(2), None);
    let env = Env::serving_one(spec).await;
    let clients = (0..32).map(|_| async {
        for _ in 0..20 {
            assert_eq!(env.post("/digits/", "{}").await.body, "served");
        }
    });
    futures::future::join_all(clients).await;
}

#[tokio::test]
async fn stuck_canary_passes_its_requests_to_the_stable_revision_and_fails() {
    let (old, (stuck, _block)) = (Backend::saying("old").await, blocked("new").await);
    let canary = RouteRevision { is_rolling_out: true, ..narrow(&stuck, LONG_MS) };
    let mut rollout = route(1, vec![revision(1, 0, &[old.address]), canary]);
    let env = Env::serving(vec![rollout.clone()]).await;
    rollout.revisions[1].readiness_probe.timeout_ms = 100;
    env.gateway.set_routes(vec![rollout]);
    let _first = env.begin_on(2).await;
    assert_eq!(env.post("/digits/", "{}").await.body, "old");
    let report = env.until(2, "failed", |report| report.failed).await;
    assert!(!report.ready && report.detail.starts_with("stalled for 100ms"), "{report:?}");
    assert_eq!((report.rejected, report.errors), (1, 0));
}

#[tokio::test]
async fn queued_request_follows_a_rollback() {
    let (old, (stuck, _block)) = (Backend::saying("old").await, blocked("new").await);
    let mut rollout = route(1, vec![revision(1, 0, &[old.address]), narrow(&stuck, LONG_MS)]);
    let env = Env::serving(vec![rollout.clone()]).await;
    let (_first, queued) = (env.begin_on(2).await, env.begin());
    env.until(2, "queued", |report| report.concurrency == 2).await;
    rollout.rolled_back_through = 2;
    env.gateway.set_routes(vec![rollout]);
    assert_eq!(queued.await.expect("no panic").body, "old");
}

#[tokio::test]
async fn request_waits_while_a_revision_scales_up_from_zero() {
    let (warm, new) = (Backend::saying("warm").await, Backend::saying("new").await);
    let routes = |new| vec![route(1, vec![revision(1, 0, &[warm.address]), new])];
    let env = Env::serving(routes(autoscaled(&[new.address]))).await;
    env.gateway.set_routes(routes(autoscaled(&[])));
    let held = env.until_signalled(|| env.begin(), || env.report(2).concurrency == 1).await;
    assert!(!env.report(2).failed);
    env.gateway.set_routes(routes(autoscaled(&[new.address])));
    assert_eq!(held.await.expect("no panic").body, "new");
}

#[tokio::test]
async fn request_waits_for_the_replacement_of_a_crashed_autoscaled_replica() {
    let (first, second) = (Backend::saying("first").await, Backend::saying("second").await);
    let env = Env::serving_one(autoscaled(&[first.address])).await;
    first.kill();
    let held = env.begin();
    env.until(2, "unready", |report| !report.ready).await;
    env.gateway.set_routes(vec![route(2, vec![autoscaled(&[second.address])])]);
    assert_eq!(held.await.expect("no panic").body, "second");
}

#[tokio::test]
async fn wait_for_a_start_ends_with_the_client_or_the_readiness_timeout() {
    let (env, mut spec) = (Env::start().await, autoscaled(&[]));
    env.gateway.set_routes(vec![route(2, vec![spec.clone()])]);
    let held = env.begin();
    env.until(2, "holding", |report| report.concurrency == 1).await;
    held.abort();
    env.until(2, "idle", |report| report.concurrency == 0).await;
    spec.readiness_probe.timeout_ms = 50;
    env.gateway.set_routes(vec![route(2, vec![spec])]);
    let refused = env.get("/digits/").await;
    assert_eq!(refused.status, 503);
    for words in ["the request waited ", "no replica of `digits` got ready", "`runyard why digits`"]
    {
        assert!(refused.body.contains(words), "{}", refused.body);
    }
    assert!(!env.report(2).failed);
}

#[tokio::test]
async fn waiting_request_leaves_a_replaced_revision_that_sleeps() {
    let (env, new) = (Env::start().await, Backend::saying("new").await);
    let old = |weight_permille| RouteRevision { number: 1, weight_permille, ..autoscaled(&[]) };
    env.gateway.set_routes(vec![route(1, vec![old(1_000)])]);
    let held = env.until_signalled(|| env.begin(), || env.report(1).concurrency == 1).await;

    env.gateway.set_routes(vec![route(1, vec![old(0), autoscaled(&[])])]);
    env.until(2, "awaited", |report| report.concurrency == 1).await;
    env.gateway.set_routes(vec![route(1, vec![old(0), autoscaled(&[new.address])])]);
    assert_eq!(held.await.expect("no panic").body, "new");
}

#[tokio::test]
async fn requests_wait_for_the_successor_of_a_stopped_revision_until_it_serves() {
    let (env, new) = (Env::start().await, Backend::saying("new").await);
    env.gateway.set_routes(vec![route(1, vec![RouteRevision { number: 1, ..autoscaled(&[]) }])]);
    let early = env.until_signalled(|| env.begin(), || env.report(1).concurrency == 1).await;

    let starting =
        RouteRevision { is_awaited: true, is_rolling_out: true, ..revision(2, 0, &[new.address]) };
    env.gateway.set_routes(vec![route(0, vec![starting])]);
    let late = env.begin();
    env.until(2, "awaited", |report| report.ready && report.concurrency == 2).await;
    assert_eq!((env.get("/digits/health").await.status, new.count()), (200, 0));

    env.gateway.set_routes(vec![route(2, vec![autoscaled(&[new.address])])]);
    for request in [early, late] {
        assert_eq!(request.await.expect("no panic").body, "new");
    }
}

#[tokio::test]
async fn polls_neither_wake_a_model_nor_keep_it_awake() {
    let (env, backend) = (Env::start().await, Backend::saying("awake").await);
    env.gateway.set_routes(vec![route(2, vec![autoscaled(&[])])]);
    let asleep = "{\"status\":\"asleep\"}\n";
    for (path, body) in [("health", asleep), ("ready", asleep), ("metrics", "")] {
        let answer = env.get(&format!("/digits/{path}")).await;
        assert_eq!((answer.status, answer.body.as_str()), (200, body), "{path}");
    }

    env.gateway.set_routes(vec![route(2, vec![autoscaled(&[backend.address])])]);
    env.until_ready(2).await;
    assert_eq!(env.get("/digits/metrics").await.body, "awake");
    let report = env.report(2);
    assert_eq!((report.concurrency, report.outcomes.unavailable), (0, 0));

    backend.kill();
    backend.until_closed().await;
    assert!(env.get("/digits/health").await.status >= 500, "a crashed model does not sleep");
}

#[tokio::test]
async fn polls_dilute_neither_error_rates_nor_latencies() {
    let backend = Backend::saying("awake").await;
    let env = Env::serving_one(revision(2, 1_000, &[backend.address])).await;
    for path in ["/digits/health", "/digits/metrics", "/digits/"] {
        assert_eq!(env.get(path).await.body, "awake");
    }

    let report = env.until(2, "idle", |report| report.in_flight == 0).await;
    assert_eq!((report.requests, report.outcomes.success, report.recent.served), (1, 1, 1));
    assert_eq!(report.latency.iter().sum::<u64>(), 1);
    assert!(report.signals.iter().all(|signal| signal.samples <= 1), "{report:?}");
}

#[tokio::test]
async fn preflight_and_read_of_the_ready_path_wake_an_open_deployment() {
    let (env, backend) = (Env::start().await, Backend::saying("awake").await);
    let mut asleep = autoscaled(&[]);
    asleep.readiness_probe.path = "/info".into();
    env.gateway.set_routes(vec![route(2, vec![asleep])]);
    let preflight = http::Request::options(env.uri("/digits/predict"))
        .header("origin", "https://app.example")
        .header("access-control-request-method", "POST");

    let (preflight, info, ()) = tokio::join!(
        env.send(preflight.body(Default::default()).expect("a request")),
        env.get("/digits/info"),
        async {
            env.until(2, "awaited", |report| report.concurrency == 2).await;
            env.gateway.set_routes(vec![route(2, vec![autoscaled(&[backend.address])])]);
        }
    );
    assert_eq!([preflight.body, info.body], ["awake", "awake"]);
}
