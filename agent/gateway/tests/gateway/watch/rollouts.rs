//! A revision that answers with 200, but slowly or wrongly, is rolled back.

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::Frame;
use runyard_types::{FeedbackWatch, LatencyWatch, WatchSettings};

use super::{CAT, DOG, apply, canary, send, send_until_crossed, start, until_crossed, watch_field};
use crate::common::{Backend, with_status};

const TIMING: Option<LatencyWatch> =
    Some(LatencyWatch { quantile_permille: 900, tolerance_permille: 1_000 });

/// Starts a backend that sends its head at once, and one chunk after each pause.
async fn streaming(pauses_ms: [u64; 2]) -> Backend {
    Backend::start(move |_, _| async move {
        let chunks = futures::stream::iter(pauses_ms).then(|pause| async move {
            tokio::time::sleep(Duration::from_millis(pause)).await;
            Ok(Frame::data(Bytes::from("token")))
        });
        Response::new(StreamBody::new(chunks).boxed_unsync())
    })
    .await
}

#[tokio::test]
async fn slow_end_and_slow_start_of_a_stream_are_told_apart() {
    let check = async |old, new, reason: &str| {
        let (old, new) = (streaming(old).await, streaming(new).await);
        let watch = WatchSettings { latency: TIMING, first_byte: TIMING, ..Default::default() };
        let env = start(&canary(&old, &new, 300, watch)).await;
        let report = send_until_crossed(&env, 2).await;
        assert!(report.rollback_reason.starts_with(reason), "{report:?}");
    };
    tokio::join!(
        check([0, 0], [0, 120], "latency was above"),
        check([0, 80], [80, 0], "the time to the first byte was above"),
    );
}

#[tokio::test]
async fn canary_that_no_client_waits_for_is_rolled_back() {
    let (old, new) = (Backend::saying(CAT).await, streaming([0, 600_000]).await);
    let watch = WatchSettings { latency: TIMING, ..Default::default() };
    let env = start(&canary(&old, &new, 300, watch)).await;
    let impatient = async || {
        // At this weight, only one request in 30 ms is timed. The pause makes that every request.
        tokio::time::sleep(Duration::from_millis(35)).await;
        let _ = tokio::time::timeout(Duration::from_millis(120), send(&env, 1)).await;
    };
    let report = until_crossed(&env, 2, impatient).await;
    assert!(
        report.rolled_back && report.signals[1].samples > 0 && report.errors == 0,
        "{report:?}"
    );
}

#[tokio::test]
async fn lower_scores_roll_back_and_negative_scores_are_no_errors() {
    let (old, new) = (Backend::saying("-2").await, Backend::saying("-7.5").await);
    let watch = WatchSettings { feedback: Some(FeedbackWatch::default()), ..Default::default() };
    let env = start(&canary(&old, &new, 300, watch)).await;
    let rate = async || {
        let answer = env.get("/digits/").await;
        let (id, score) = (&answer.headers["x-request-id"], answer.body);
        let feedback = format!(r#"{{"request_id":{id:?},"score":{score}}}"#);
        assert_eq!(env.post("/digits/-/feedback", &feedback).await.status, 200);
    };
    let report = until_crossed(&env, 2, rate).await;
    assert!(report.rollback_reason.starts_with("the feedback score was below -2 in"), "{report:?}");
    assert_eq!(
        (report.errors, report.signals[1].detail.as_str()),
        (0, "mean -7.5 against mean -2")
    );
    let sums = report.feedback.expect("scores from split traffic");
    let means = [sums.new, sums.old].map(|it| (10.0 * it.scores / it.weights).round());
    assert_eq!((sums.old_revision, means), (1, [-75.0, -20.0]));
}

#[tokio::test]
async fn optional_scores_are_not_awaited_and_are_not_errors() {
    let (old, new) = (Backend::saying("1").await, Backend::saying("2").await);
    for feedback in [Some(FeedbackWatch::default()), None] {
        let watch = WatchSettings { feedback, is_feedback_optional: true, ..Default::default() };
        let env = start(&canary(&old, &new, 1_000, watch)).await;
        assert_eq!(env.report(2).signals.len(), 1);

        for _ in 0..30 {
            let answer = env.get("/digits/").await;
            let score =
                format!(r#"{{"request_id":{:?},"score":0}}"#, answer.headers["x-request-id"]);
            assert_eq!(env.post("/digits/-/feedback", &score).await.status, 200);
        }
        let report = env.report(2);
        assert_eq!((report.requests, report.errors, report.rolled_back), (30, 0, false));
        assert_eq!(report.signals.len(), 1 + usize::from(feedback.is_some()));
    }
}

#[tokio::test]
async fn shadow_is_rolled_back_for_errors_fields_and_latency() {
    // The pause keeps the copies in flight below their limit.
    let old = Backend::start(|_, _| async {
        tokio::time::sleep(Duration::from_millis(2)).await;
        with_status(200, CAT)
    })
    .await;
    let timed = WatchSettings { latency: TIMING, ..Default::default() };
    let failing = Backend::start(|_, _| async { with_status(500, "") }).await;
    for (new, watch, reason) in [
        (failing, WatchSettings::default(), "errors came from revision 2"),
        (Backend::saying(DOG).await, watch_field("label"), "field `label` was"),
        (streaming([0, 200]).await, timed, "latency was above"),
    ] {
        let mut route = canary(&old, &new, 0, watch);
        route.revisions[1].mirror_permille = 500;
        let report = send_until_crossed(&start(&route).await, 2).await;
        assert!(
            report.rollback_reason.contains(reason) && report.affected_requests == 0,
            "{report:?}"
        );
    }
}

#[tokio::test]
async fn shifted_field_rolls_back_after_a_switch_to_full_traffic() {
    let (old, new) = (Backend::saying(CAT).await, Backend::saying("{}").await);
    let env = start(&canary(&old, &new, 0, watch_field("label"))).await;
    send(&env, 100).await;
    apply(&env, &canary(&old, &new, 1_000, watch_field("label"))).await;
    let report = send_until_crossed(&env, 2).await;
    assert!(report.rollback_reason.starts_with("field `label` was missing in"), "{report:?}");
    assert!(report.rollback_reason.ends_with("0.0 % for the last 100 of revision 1"), "{report:?}");
    assert_eq!((report.alarm.as_str(), env.get("/digits/").await.body.as_str()), ("", CAT));
}

#[tokio::test]
async fn errors_of_one_sticky_user_count_once() {
    let failing = Backend::start(|_, _| async { with_status(500, "") }).await;
    let mut route = canary(&Backend::saying(CAT).await, &failing, 200, WatchSettings::default());
    route.revisions[1].traffic.sticky_header = Some("x-user".into());
    let env = start(&route).await;
    let status_for = async |user: u32| {
        let request = Request::post(env.uri("/digits/")).header("x-user", user);
        env.send(request.body(Full::default()).expect("a request")).await.status
    };
    let mut user = 0;
    while status_for(user).await == 200 {
        user += 1;
    }
    for _ in 0..12 {
        assert_eq!(status_for(user).await, 500);
    }
    let next_user = async || {
        user += 1;
        status_for(user).await;
    };
    let report = until_crossed(&env, 2, next_user).await;
    assert!(report.rollback_reason.starts_with("4 of 4 errors"), "{report:?}");
}
