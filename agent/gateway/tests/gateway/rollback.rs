//! Tests error monitoring and automatic rollback, and what clients see of them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::common::{Backend, Env, revision, route, with_status};
use bytes::Bytes;
use http::Request;
use http_body_util::Full;
use runyard_gateway::{Gateway, GatewayOptions, Route};
use runyard_transport::task;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpListener;

/// Starts a backend that returns 500 for every fifth request.
async fn faulty() -> Backend {
    Backend::start(|n, _| async move {
        if n % 5 == 0 { with_status(500, "broken") } else { with_status(200, "new") }
    })
    .await
}

fn canary(old: SocketAddr, new: SocketAddr, weight: u32) -> Route {
    route(1, vec![revision(1, 1_000 - weight, &[old]), revision(2, weight, &[new])])
}

#[tokio::test]
async fn a_faulty_canary_is_rolled_back_and_stays_so_after_a_restart() {
    let (old, new) = (Backend::saying("old").await, faulty().await);
    let env = Env::start().await;
    env.gateway.set_routes(vec![canary(old.address, new.address, 200)]);
    env.until_ready(1).await;
    env.until_ready(2).await;
    let (mut sent, mut errors) = (0, 0);
    while env.report(2).errors < 4 {
        errors += u64::from(env.post("/digits/predict", "{}").await.status == 500);
        sent += 1;
        assert!(sent < 1_000, "not noticed after {sent} requests");
    }
    let report = env.until(2, "rolled back", |report| report.rolled_back).await;
    assert_eq!((report.affected_requests, errors), (4, 4));
    assert!(
        report.rollback_reason.ends_with("of the traffic, too many to be chance"),
        "{report:?}"
    );
    let told = "4 of 4 errors came from revision 2 at 20.0 %";
    assert!(report.rollback_reason.starts_with(told), "{}", report.rollback_reason);
    // After the rollback, not a single further request reaches the canary.
    let at_rollback = new.count();
    for _ in 0..50 {
        assert_eq!(env.get("/digits/").await.body, "old");
    }
    assert_eq!(new.count(), at_rollback);

    // Restart the gateway on the same directory, with a stale leader that still routes traffic to
    // the canary or names it as serving.
    let Env { gateway, folder, .. } = env;
    gateway.shutdown(crate::common::SOON).await;
    let env = Env::start_in(folder).await;
    let mut behind = canary(old.address, new.address, 200);
    behind.fallback_revision = 2;
    for route in [canary(old.address, new.address, 1_000), behind] {
        env.gateway.set_routes(vec![route]);
        env.until_ready(1).await;
        env.until_ready(2).await;
        for _ in 0..50 {
            assert_eq!(env.get("/digits/").await.body, "old");
        }
    }
    assert_eq!(new.count(), at_rollback);
    let report = env.report(2);
    assert!(report.rolled_back && report.affected_requests == 4, "{report:?}");

    // The next revision is judged independently.
    let next = Backend::saying("next").await;
    let revisions = vec![
        revision(1, 0, &[old.address]),
        revision(2, 0, &[new.address]),
        revision(3, 1_000, &[next.address]),
    ];
    env.gateway.set_routes(vec![route(1, revisions)]);
    env.until_ready(3).await;
    assert_eq!(env.get("/digits/").await.body, "next");
}

#[tokio::test]
async fn revision_with_all_traffic_is_rolled_back_against_baseline_error_rate() {
    let (old, new) = (Backend::saying("old").await, faulty().await);
    let env = Env::start().await;
    let mut route = canary(old.address, new.address, 1_000);
    (route.revisions[1].baseline_requests, route.revisions[1].baseline_errors) = (10_000, 30);
    env.gateway.set_routes(vec![route]);
    env.until_ready(1).await;
    env.until_ready(2).await;
    env.get_from_many_until("/digits/", |answer| answer.body == "old").await;
    let report = env.until(2, "rolled back", |report| report.rolled_back).await;
    let told = "while revision 2 served alone; at most 1.0 %";
    assert!(report.rollback_reason.contains(told), "{}", report.rollback_reason);
}

#[tokio::test]
async fn promoted_revision_is_monitored_while_old_one_is_warm() {
    let (old, new) = (
        Backend::saying("old").await,
        Backend::start(|n, _| async move {
            // Fails from its hundredth request on, long after it has received all the traffic.
            if n >= 100 { with_status(500, "broken") } else { with_status(200, "new") }
        })
        .await,
    );
    let env = Env::start().await;
    env.gateway.set_routes(vec![canary(old.address, new.address, 200)]);
    env.until_ready(1).await;
    env.until_ready(2).await;
    for _ in 0..50 {
        assert_eq!(env.get("/digits/").await.status, 200);
    }
    // The leader promotes the canary. The old revision stays warm as the rollback target.
    env.gateway.set_routes(vec![canary(old.address, new.address, 1_000)]);
    env.get_from_many_until("/digits/", |answer| answer.body == "old").await;
    let report = env.until(2, "rolled back", |report| report.rolled_back).await;
    assert!(report.rollback_reason.contains("revision 2 "), "{report:?}");
    // The leader has not seen the rollback or is unreachable, so the latch overrides its stale
    // route.
    let mut behind = canary(old.address, new.address, 1_000);
    behind.fallback_revision = 2;
    env.gateway.set_routes(vec![behind]);
    for _ in 0..20 {
        assert_eq!(env.get("/digits/").await.body, "old");
    }
}

/// The leader stopped the old revision while this gateway was partitioned. Until the leader
/// restarts it, only the new revision is available.
#[tokio::test]
async fn rolled_back_revision_serves_if_previous_one_is_gone() {
    let (old, new) = (Backend::saying("old").await, faulty().await);
    let env = Env::start().await;
    env.gateway.set_routes(vec![canary(old.address, new.address, 1_000)]);
    env.until_ready(1).await;
    env.until_ready(2).await;
    env.get_from_many_until("/digits/", |_| env.report(2).rolled_back).await;
    assert_eq!(env.get("/digits/").await.body, "old");
    let mut alone = route(2, vec![revision(2, 1_000, &[new.address])]);
    alone.rolled_back_through = 2;
    env.gateway.set_routes(vec![alone]);
    old.kill();
    let before = new.count();
    env.get("/digits/").await;
    assert!(new.count() > before, "nobody is asked any more");
    assert!(env.report(2).rolled_back, "the leader may not have heard of it");
}

#[tokio::test]
async fn monitor_counts_errors_but_does_not_roll_back_without_warm_revision() {
    let new = faulty().await;
    let env = Env::start().await;
    env.gateway.set_routes(vec![route(2, vec![revision(2, 1_000, &[new.address])])]);
    env.until_ready(2).await;
    env.get_from_many_until("/digits/", |_| !env.report(2).alarm.is_empty()).await;
    let report = env.report(2);
    assert!(!report.rolled_back && report.e_value >= 100.0, "{report:?}");
    assert_eq!(new.count(), report.requests);
}

#[tokio::test]
async fn error_rate_equal_to_old_revision_causes_no_rollback() {
    // Both revisions fail one request in ten. The gateway has counted the old revision's errors,
    // but the coordinator has not yet.
    let tenth = |says: &'static str| {
        Backend::start(move |n, _| async move {
            if n % 10 == 0 { with_status(500, "broken") } else { with_status(200, says) }
        })
    };
    let (old, new) = (tenth("old").await, tenth("new").await);
    let env = Env::start().await;
    env.gateway.set_routes(vec![route(1, vec![revision(1, 1_000, &[old.address])])]);
    env.until_ready(1).await;
    for _ in 0..300 {
        env.get("/digits/").await;
    }
    env.gateway.set_routes(vec![canary(old.address, new.address, 1_000)]);
    env.until_ready(2).await;
    for _ in 0..300 {
        env.get("/digits/").await;
    }
    let report = env.report(2);
    assert!(!report.rolled_back && report.requests >= 290 && report.errors >= 29, "{report:?}");
}

#[tokio::test]
async fn retry_prefers_replica_of_same_revision_over_old_revision() {
    let (old, new) = (Backend::saying("old").await, Backend::saying("new").await);
    let dying = Backend::saying("dying").await;
    let env = Env::start().await;
    let revisions =
        vec![revision(1, 0, &[old.address]), revision(2, 1_000, &[new.address, dying.address])];
    env.gateway.set_routes(vec![route(1, revisions)]);
    env.until_ready(1).await;
    env.until_ready(2).await;
    dying.kill();
    for _ in 0..30 {
        assert_eq!(env.get("/digits/").await.body, "new");
    }
}

#[tokio::test]
async fn unreachable_revision_fails_over_to_warm_one_until_it_recovers() {
    let (old, new) = (Backend::saying("old").await, Backend::saying("new").await);
    let env = Env::start().await;
    env.gateway.set_routes(vec![canary(old.address, new.address, 1_000)]);
    env.until_ready(1).await;
    env.until_ready(2).await;
    assert_eq!(env.get("/digits/").await.body, "new");
    new.kill();
    for _ in 0..5 {
        assert_eq!(env.get("/digits/").await.body, "old");
    }
    assert!(!env.report(2).rolled_back, "one restart is no error rate: {:?}", env.report(2));
    // The replica is placed again elsewhere.
    let again = Backend::saying("again").await;
    env.gateway.set_routes(vec![canary(old.address, again.address, 1_000)]);
    env.until_ready(2).await;
    assert_eq!(env.get("/digits/").await.body, "again");
    // With the old revision gone too, a replica whose connection failed is better than none.
    old.kill();
    again.kill();
    let answer = env.get("/digits/").await;
    assert_eq!(answer.status, 502, "{}", answer.body);
}

#[tokio::test]
async fn no_rollback_happens_without_a_rollback_target() {
    let new = faulty().await;
    let env = Env::start().await;
    env.gateway
        .set_routes(vec![route(1, vec![revision(1, 0, &[]), revision(2, 1_000, &[new.address])])]);
    env.until_ready(2).await;
    env.get_from_many_until("/digits/", |_| !env.report(2).alarm.is_empty()).await;
    let report = env.report(2);
    assert!(!report.rolled_back && report.e_value >= 100.0, "{report:?}");
    assert_eq!(new.count(), report.requests);
}

#[tokio::test]
async fn gateway_counts_5xx_and_error_header_as_errors_but_not_429() {
    let backend = Backend::start(|_, request| async move {
        match request.uri().path() {
            "/busy" => with_status(429, ""),
            "/bad" => {
                let mut answer = with_status(200, "");
                answer.headers_mut().insert("x-runyard-error", "1".parse().expect("1"));
                answer
            }
            _ => with_status(502, ""),
        }
    })
    .await;
    let env = Env::start().await;
    env.gateway.set_routes(vec![route(1, vec![revision(1, 1_000, &[backend.address])])]);
    env.until_ready(1).await;
    for (path, status, errors) in [("/busy", 429, 0), ("/bad", 200, 1), ("/fail", 502, 2)] {
        assert_eq!(env.get(&format!("/digits{path}")).await.status, status);
        env.until(1, "counted", |report| report.errors == errors).await;
    }
    assert_eq!(env.report(1).latency.iter().sum::<u64>(), 3);
}

#[tokio::test]
async fn request_dropped_by_canary_is_retried_on_old_revision() {
    // This backend accepts a request and closes the connection without responding.
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address");
    let broken = Arc::new(AtomicU64::new(0));
    let count = Arc::clone(&broken);
    task::spawn("dying", async move {
        loop {
            let (mut stream, _) = listener.accept().await.expect("a connection");
            let count = Arc::clone(&count);
            task::spawn("dying connection", async move {
                let mut buffer = [0; 4096];
                let read = stream.read(&mut buffer).await.unwrap_or(0);
                if buffer[..read].starts_with(b"GET /ready") {
                    let answer =
                        b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";
                    let _ = tokio::io::AsyncWriteExt::write_all(&mut stream, answer).await;
                } else {
                    count.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
    });
    let old = Backend::start(|_, request| async move {
        let body = http_body_util::BodyExt::collect(request).await.expect("a body").to_bytes();
        with_status(200, &format!("old {}", String::from_utf8_lossy(&body)))
    })
    .await;
    let env = Env::start().await;
    env.gateway.set_routes(vec![canary(old.address, address, 500)]);
    env.until_ready(1).await;
    env.until_ready(2).await;
    let mut sent = 0;
    while !env.report(2).rolled_back {
        let request = Request::put(env.uri("/digits/x")).body(Full::from("body"));
        let answer = env.send(request.expect("a request")).await;
        assert_eq!((answer.status, answer.body.as_str()), (200, "old body"));
        sent += 1;
        assert!(sent < 5_000, "never rolled back: {:?}", env.report(2));
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
    let report = env.report(2);
    assert!(
        broken.load(Ordering::Relaxed) >= 4 && report.errors == report.hidden_errors,
        "{report:?}"
    );
    assert_eq!(report.affected_requests, 0);
}

#[tokio::test]
async fn post_is_retried_only_if_unsent_or_with_retry_post() {
    let old = Backend::saying("old").await;
    let new = Backend::start(|_, _| async { with_status(503, "overloaded") }).await;
    let env = Env::start().await;
    env.gateway.set_routes(vec![canary(old.address, new.address, 1_000)]);
    env.until_ready(1).await;
    env.until_ready(2).await;
    assert_eq!(env.post("/digits/", "{}").await.status, 503);
    let request = Request::post(env.uri("/digits/")).header("idempotency-key", "k");
    assert_eq!(env.send(request.body(Full::from("{}")).expect("a request")).await.status, 503);
    assert_eq!(env.get("/digits/").await.body, "old");

    let mut allowed = canary(old.address, new.address, 1_000);
    allowed.revisions[1].traffic.retry_post = true;
    env.gateway.set_routes(vec![allowed]);
    assert_eq!(env.post("/digits/", "{}").await.body, "old");
    assert_eq!(new.count(), 4);

    env.gateway.set_routes(vec![canary(old.address, new.address, 1_000)]);
    new.kill();
    new.until_closed().await;
    // A refused connection sent nothing, so any POST is retried.
    for _ in 0..5 {
        assert_eq!(env.post("/digits/", "{}").await.body, "old");
    }
}

#[tokio::test]
async fn bad_feedback_rolls_back_a_model_that_answers_200() {
    let (old, new) = (Backend::saying("old").await, Backend::saying("new").await);
    let env = Env::start().await;
    env.gateway.set_routes(vec![canary(old.address, new.address, 300)]);
    env.until_ready(1).await;
    env.until_ready(2).await;
    let mut sent = 0;
    while !env.report(2).rolled_back {
        let answer = env.get("/digits/").await;
        let id = answer.headers["x-request-id"].to_str().expect("text");
        let score = if answer.body == "new" { "-1" } else { "1" };
        let said = format!("{{\"request_id\":\"{id}\",\"score\":{score}}}");
        let taken = env.post("/digits/-/feedback", &said).await;
        assert_eq!(taken.status, 200, "{}", taken.body);
        let again = env.post("/digits/-/feedback", &said).await;
        assert_eq!(again.status, 404, "one answer, one feedback");
        sent += 1;
        assert!(sent < 1_000, "never rolled back: {:?}", env.report(2));
    }
}

#[tokio::test]
async fn a34_cross_site_feedback_is_rejected() {
    let old = Backend::saying("old").await;
    let env = Env::start().await;
    env.gateway.set_routes(vec![route(1, vec![revision(1, 1_000, &[old.address])])]);
    env.until_ready(1).await;
    let ask = |kind: &'static str, site: &'static str, body: &'static str| {
        Request::post(env.uri("/digits/-/feedback"))
            .header("content-type", kind)
            .header("sec-fetch-site", site)
            .body(Full::<Bytes>::from(body))
            .expect("a request")
    };
    let good = "{\"request_id\":\"x\",\"score\":1}";
    for (request, status) in [
        (ask("text/plain", "none", good), 415),
        (ask("application/json", "cross-site", good), 403),
        (ask("application/json", "none", "{\"request_id\":\"x\"}"), 400),
        (ask("application/json", "none", "{\"request_id\":\"x\",\"score\":\"NaN\"}"), 400),
        (ask("application/json; charset=utf-8", "same-origin", good), 404),
    ] {
        let answer = env.send(request).await;
        assert_eq!(answer.status, status, "{}", answer.body);
    }
    assert_eq!(env.get("/digits/-/feedback").await.status, 405);
    assert_eq!(old.count(), 0, "the replica saw feedback");
}

#[tokio::test]
async fn gateway_start_reports_port_in_use_and_corrupt_latch_file() {
    let env = Env::start().await;
    let taken = GatewayOptions::new(env.gateway.address(), env.folder.path().join("other"));
    let error = Gateway::start(taken).await.expect_err("the port is taken").to_string();
    assert!(error.contains(&env.gateway.address().to_string()), "{error}");
    let folder = env.folder.path().join("broken");
    fs_err::create_dir(&folder).expect("a folder");
    fs_err::write(folder.join("latches.json"), "{").expect("a file");
    let options = GatewayOptions::new("127.0.0.1:0".parse().expect("an address"), folder);
    let error = Gateway::start(options).await.expect_err("unreadable").to_string();
    assert!(error.contains("latches.json") && error.contains("restore it"), "{error}");
}
