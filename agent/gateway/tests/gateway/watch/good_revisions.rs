//! A good revision stays through a crash, a warm-up and the mistakes of its clients.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::join_all;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::Frame;
use runyard_types::{LatencyWatch, WatchSettings};

use super::{CAT, alone, apply, canary, send, start};
use crate::common::holding::wait_for;
use crate::common::{Backend, Env, revision, with_status};

/// Longer than it takes to detect a revision that has never worked.
const NIGHT: Duration = Duration::from_secs(4);

/// Starts a server whose behaviour depends on the query.
async fn server() -> Backend {
    Backend::start(|_, request| async move {
        let open_stream = |event: &'static str| {
            let frames = futures::stream::iter([Ok(Frame::data(Bytes::from(event)))]);
            let body = StreamBody::new(frames.chain(futures::stream::pending())).boxed_unsync();
            let response = Response::builder().header("content-type", "text/event-stream");
            response.body(body).expect("a response")
        };
        match (request.uri().path(), request.uri().query()) {
            ("/", Some("malformed")) => with_status(500, ""),
            ("/", Some("invalid")) => with_status(422, ""),
            ("/", Some("wait")) => std::future::pending().await,
            ("/", Some("stream")) => open_stream("data: {}\n\n"),
            ("/", Some("done")) => open_stream("data: [DONE]\n\n"),
            ("/", Some("exception")) => {
                let response = Response::builder().header("content-length", "9");
                let frames = futures::stream::iter([Ok(Frame::data(Bytes::from("half")))]);
                response.body(StreamBody::new(frames).boxed_unsync()).expect("a response")
            }
            ("/" | "/health" | "/docs" | "/moved", _) => with_status(200, CAT),
            _ => with_status(404, ""),
        }
    })
    .await
}

/// Starts a gateway at which revision 2 has replaced revision 1, and both have answered requests.
async fn rolled_out(new: &Backend) -> Env {
    let env = start(&alone(1, &server().await, WatchSettings::default())).await;
    send(&env, 8).await;
    apply(&env, &alone(2, new, WatchSettings::default())).await;
    send(&env, 8).await;
    env
}

/// Sends a POST from `client`, reads the first chunk of the response, and disconnects.
async fn glance(env: &Env, client: &str, path: &str) {
    let request = Request::post(env.uri(path)).header("x-forwarded-for", client);
    let response = env.client.request(request.body(Full::default()).expect("a request")).await;
    response.expect("a response").into_body().frame().await;
}

fn assert_stays(env: &Env) {
    let report = env.report(2);
    assert!(report.alarm.is_empty() && report.signals[0].evidence < 0.5, "{report:?}");
}

#[tokio::test]
async fn crash_with_requests_in_flight_is_one_event() {
    for weight in [500, 1_000] {
        let (old, new) = (server().await, server().await);
        let env = start(&canary(&old, &new, weight, WatchSettings::default())).await;
        let clients = (0..64).map(|n| format!("10.0.0.{n}")).collect::<Vec<_>>();
        let requests = join_all(clients.iter().map(|client| glance(&env, client, "/digits/?wait")));

        let crash = async {
            wait_for("all are in flight", || old.count() + new.count() == 64).await;
            new.kill();
            env.until(2, "failed", |report| report.errors == new.count()).await;
            assert_stays(&env);
            old.kill();
        };
        tokio::join!(requests, crash);
    }
}

#[tokio::test]
async fn burst_of_errors_from_one_client_is_one_event() {
    let env = rolled_out(&server().await).await;
    for _ in 0..15 {
        assert_eq!(env.post("/digits/?malformed", "{}").await.status, 500);
    }
    assert_stays(&env);
}

#[tokio::test]
async fn night_of_scanners_and_cancelled_streams_is_no_alarm() {
    let env = rolled_out(&server().await).await;
    let (start, mut rounds) = (Instant::now(), 0);
    while start.elapsed() < NIGHT || rounds < 25 {
        rounds += 1;
        glance(&env, &format!("10.0.1.{rounds}"), "/digits/wp-login.php").await;
        glance(&env, &format!("10.0.2.{rounds}"), "/digits/?stream").await;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }

    let outcomes = env.until(2, "idle", |report| report.in_flight == 0).await.outcomes;
    assert_eq!((outcomes.client_error, outcomes.abandoned), (rounds, rounds));
    assert_stays(&env);
}

#[tokio::test]
async fn client_that_leaves_after_the_final_event_has_succeeded() {
    let env = start(&alone(1, &server().await, WatchSettings::default())).await;
    glance(&env, "10.0.0.1", "/digits/?done").await;
    env.until(1, "a success", |report| report.outcomes.success == 1).await;
}

#[tokio::test]
async fn times_are_not_compared_during_the_warm_up() {
    // The latency is the input.
    let slow = Backend::start(|_, _| async {
        tokio::time::sleep(Duration::from_millis(30)).await;
        with_status(200, CAT)
    });
    let latency = Some(LatencyWatch { quantile_permille: 500, tolerance_permille: 0 });
    let watch = WatchSettings { latency, ..WatchSettings::default() };
    let mut route = canary(&server().await, &slow.await, 500, watch);
    route.revisions[1].watch_warm_up_ms = u64::MAX;
    let env = start(&route).await;

    send(&env, 80).await;
    let signal = env.report(2).signals.remove(1);
    assert_eq!((signal.samples, signal.blind_reason.as_str()), (0, ""));
}

#[tokio::test]
async fn only_ordinary_successes_are_evidence_and_each_step_counts_its_own() {
    let mut spec = revision(1, 1_000, &[server().await.address]);
    let env = Env::serving_one(spec.clone()).await;
    send(&env, 3).await;
    spec.step += 1;
    apply(&env, &crate::common::route(1, vec![spec])).await;

    send(&env, 2).await;
    env.get("/digits/health").await;
    env.get("/digits/missing").await;
    env.get_with("/digits/", &[("x-runyard-revision", "1")]).await;
    let report = env.until(1, "idle", |report| report.in_flight == 0).await;
    assert_eq!(
        (report.outcomes.success, report.watched_successes, report.step_successes),
        (6, 5, 2)
    );
}

#[tokio::test]
async fn new_kinds_of_request_are_evidence_only_once_they_have_replaced_the_old_ones() {
    let env = start(&alone(1, &server().await, WatchSettings::default())).await;
    send(&env, 8).await;
    apply(&env, &alone(2, &server().await, WatchSettings::default())).await;
    env.post("/digits/?invalid", "{}").await;

    for expected in [0, 20] {
        for _ in 0..20 {
            assert_eq!(env.get("/digits/docs").await.status, 200);
            assert_eq!(env.post("/digits/moved", "{}").await.status, 200);
        }
        let report = env.until(2, "idle", |report| report.in_flight == 0).await;
        assert_eq!((report.watched_successes, report.step_successes), (expected, expected));
    }
}

#[tokio::test]
async fn short_outage_is_not_blamed_on_a_proven_revision_at_a_new_gateway() {
    let mut route = alone(2, &server().await, WatchSettings::default());
    route.revisions[0].is_proven = true;
    let env = start(&route).await;

    let start = Instant::now();
    while start.elapsed() < NIGHT || env.report(2).errors < 25 {
        env.post("/digits/?malformed", "{}").await;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_stays(&env);
}

#[tokio::test]
async fn exceptions_in_three_attempts_of_a_replica_are_no_crash_loop() {
    let env = Env::start().await;
    for attempt in 1..=3 {
        let mut route = alone(2, &server().await, WatchSettings::default());
        route.revisions[0].replicas[0].attempt = attempt;
        apply(&env, &route).await;

        let request = Request::post(env.uri("/digits/?exception")).body(Full::default());
        if let Ok(response) = env.client.request(request.expect("a request")).await {
            let _ = response.collect().await;
        }
        env.until(2, "failed", |it| it.outcomes.server_error == u64::from(attempt)).await;
    }
    assert_stays(&env);
}
