//! A revision that fails nearly everything is caught, however it fails and whatever the settings.

use std::io::Write as _;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use runyard_types::WatchSettings;

use super::{CAT, alone, apply, canary, restart, send, start, until_crossed};
use crate::common::holding::wait_for;
use crate::common::{Backend, Body, Env, text, with_status};

const ERROR_EVENT: &str = "data: {\"error\": {\"code\": 500}}\n\ndata: [DONE]\n\n";

fn events(coding: &str, body: impl Into<Bytes>) -> Response<Body> {
    let response = Response::builder().header("content-type", "text/event-stream");
    response.header("content-encoding", coding).body(text(body)).expect("a response")
}

/// Starts a server that answers every GET, and fails every POST in the named way.
async fn dead(fault: &'static str) -> Backend {
    Backend::start(move |_, request| async move {
        match fault {
            _ if request.method() == "GET" => with_status(200, "{}"),
            "hang" => std::future::pending().await,
            "event" => events("identity", ERROR_EVENT),
            "gzip event" => {
                let mut gzip = flate2::write::GzEncoder::new(Vec::new(), Default::default());
                gzip.write_all(ERROR_EVENT.as_bytes()).expect("memory");
                events("gzip", gzip.finish().expect("memory"))
            }
            status => with_status(status.parse().expect("a status"), ""),
        }
    })
    .await
}

/// Polls a status page, and sends a prediction for which it waits only briefly. The watch counts
/// a burst of failures as one event, so the clients in this file pause in real time.
async fn predict(env: &Env, user: u32) {
    env.get("/digits/status").await;
    let request = Request::post(env.uri("/digits/")).header("x-user", user);
    let answer = env.send(request.body(Full::from("{}")).expect("a request"));
    let _ = tokio::time::timeout(Duration::from_millis(250), answer).await;
    tokio::time::sleep(Duration::from_millis(10)).await;
}

/// Starts a gateway at which revision 1 has answered some requests.
async fn after_good_revision(old: &Backend) -> Env {
    let env = start(&alone(1, old, WatchSettings::default())).await;
    send(&env, 8).await;
    env
}

async fn for_each_fault(check: impl AsyncFn(&'static str)) {
    let faults = ["400", "500", "hang", "event", "gzip event"];
    futures::future::join_all(faults.map(|fault| check(fault))).await;
}

#[tokio::test]
async fn dead_canary_is_rolled_back() {
    for_each_fault(async |fault| {
        let (old, new) = (Backend::saying(CAT).await, dead(fault).await);
        let env = start(&canary(&old, &new, 300, WatchSettings::default())).await;
        let report = until_crossed(&env, 2, async || predict(&env, 0).await).await;
        assert!(report.rolled_back, "{fault}: {report:?}");

        let report = env.until(2, "idle", |report| report.in_flight == 0).await;
        assert_eq!(report.outcomes.total(), report.requests);
        assert!(report.affected_requests > 0, "{fault}: {report:?}");
        assert_eq!(report.errors > 0, !matches!(fault, "400" | "hang"), "{fault}: {report:?}");
    })
    .await;
}

#[tokio::test]
async fn dead_revision_is_caught_after_the_old_one_stopped_and_the_gateway_restarted() {
    for_each_fault(async |fault| {
        let env = after_good_revision(&Backend::saying(CAT).await).await;
        let strict = WatchSettings { false_alarm_permille: 1, ..WatchSettings::default() };
        let route = alone(2, &dead(fault).await, strict);
        apply(&env, &route).await;
        let env = restart(env, None).await;
        apply(&env, &route).await;

        let report = loop {
            let report = until_crossed(&env, 2, async || predict(&env, 0).await).await;
            if report.fails_nearly_all {
                break report;
            }
            assert!(report.requests < 2_000, "{fault}: {report:?}");
            predict(&env, 0).await;
        };
        assert!(report.alarm.contains("that its predecessor answered well"), "{report:?}");
    })
    .await;
}

#[tokio::test]
async fn dead_canary_with_one_sticky_user_holds_its_step_and_is_rolled_back() {
    let (old, new) = (Backend::saying(CAT).await, dead("400").await);
    let env = after_good_revision(&old).await;
    let mut route = canary(&old, &new, 300, WatchSettings::default());
    route.revisions[1].traffic.sticky_header = Some("x-user".into());
    apply(&env, &route).await;

    let mut user = 0;
    let mut ask = async |is_next_user: bool| {
        user += u32::from(is_next_user);
        let request = Request::post(env.uri("/digits/")).header("x-user", user);
        env.send(request.body(Full::default()).expect("a request")).await;
        tokio::time::sleep(Duration::from_millis(10)).await;
    };
    while new.count() < 10 {
        ask(new.count() == 0).await;
    }
    assert!(env.report(2).signals[0].blind_reason.starts_with("no request has ended well"));

    let report = until_crossed(&env, 2, async || ask(false).await).await;
    assert!(report.rollback_reason.ends_with("the status was 400 Bad Request"), "{report:?}");
}

#[tokio::test]
async fn errors_of_a_single_client_are_caught_if_the_predecessor_had_no_traffic() {
    let env = start(&alone(2, &dead("500").await, WatchSettings::default())).await;
    let report = until_crossed(&env, 2, async || predict(&env, 0).await).await;
    assert!(report.fails_nearly_all && report.alarm.ends_with("with an error"), "{report:?}");
}

#[tokio::test]
async fn smoke_test_does_not_hide_that_the_only_other_client_fails() {
    let check = async |status: u16| {
        let env = after_good_revision(&Backend::saying(CAT).await).await;
        let new = Backend::start(move |number, _| async move {
            with_status(if number == 1 { 200 } else { status }, "")
        });
        apply(&env, &alone(2, &new.await, WatchSettings::default())).await;
        let smoke_test = Request::post(env.uri("/digits/")).header("x-forwarded-for", "10.0.0.1");
        env.send(smoke_test.body(Full::default()).expect("a request")).await;

        until_crossed(&env, 2, async || predict(&env, 0).await).await;
    };
    tokio::join!(check(400), check(500));
}

#[tokio::test]
async fn redirects_neither_hide_an_outage_nor_prove_a_revision() {
    let env = after_good_revision(&Backend::saying(CAT).await).await;
    let new = Backend::start(|_, request| async move {
        with_status(if request.uri().query().is_some() { 400 } else { 307 }, "")
    });
    apply(&env, &alone(2, &new.await, WatchSettings::default())).await;
    for _ in 0..10 {
        env.post("/digits/", "").await;
    }
    let report = env.until(2, "blind", |report| !report.signals[0].blind_reason.is_empty()).await;
    assert_eq!(report.signals[0].samples, 10, "the old revision's rate includes redirects too");

    let follow_redirect = async || {
        env.post("/digits/", "").await;
        env.post("/digits/?redirected", "").await;
        tokio::time::sleep(Duration::from_millis(10)).await;
    };
    let report = until_crossed(&env, 2, follow_redirect).await;
    assert!(report.fails_nearly_all && report.watched_successes == 0, "{report:?}");
}

#[tokio::test]
async fn crashes_that_only_a_probe_confirms_are_an_alarm() {
    let env = Env::start().await;
    for attempt in 1..=3 {
        let backend = dead("hang").await;
        let mut route = alone(2, &backend, WatchSettings::default());
        route.revisions[0].replicas[0].attempt = attempt;
        apply(&env, &route).await;
        let request = env.begin();
        wait_for("the request has arrived", || backend.count() == 1).await;

        backend.kill();
        assert_eq!(request.await.expect("an answer").status, 502);
        env.until(2, "probed", |report| !report.replicas[0].ready).await;
    }
    assert!(env.report(2).alarm.contains("crashed 3 times"), "{:?}", env.report(2));
}

#[tokio::test]
async fn replica_that_crashes_three_times_is_an_alarm() {
    let env = Env::start().await;
    for attempt in 1..=3 {
        let backend = Backend::saying(CAT).await;
        let mut route = alone(2, &backend, WatchSettings::default());
        route.revisions[0].replicas[0].attempt = attempt;
        apply(&env, &route).await;
        send(&env, 20).await;
        assert_eq!(env.report(2).alarm, "");

        backend.kill();
        while env.report(2).replicas[0].ready {
            env.post("/digits/", "{}").await;
        }
    }

    let report = env.report(2);
    assert!(report.alarm.contains("crashed 3 times") && !report.fails_nearly_all, "{report:?}");
}
