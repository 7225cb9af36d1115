//! A signal without usable samples says why, and compressed responses are read.

use http::Response;
use runyard_types::{FeedbackWatch, LatencyWatch, WatchSettings};

use super::{CAT, DOG, alone, canary, send_until_crossed, start, watch_field};
use crate::common::{Backend, text};

async fn encoded(status: u16, coding: &'static str, body: Vec<u8>) -> Backend {
    Backend::start(move |_, _| {
        let response = Response::builder().status(status).header("content-encoding", coding);
        std::future::ready(response.body(text(body.clone())).expect("a response"))
    })
    .await
}

#[tokio::test]
async fn wrong_label_in_compressed_responses_is_rolled_back() {
    let [cat, dog] = [CAT, DOG].map(|body| zstd::encode_all(body.as_bytes(), 1).expect("memory"));
    let (old, new) = (encoded(200, "zstd", cat).await, encoded(200, "zstd", dog).await);
    let env = start(&canary(&old, &new, 500, watch_field("label"))).await;
    let report = send_until_crossed(&env, 2).await;
    assert!(report.rollback_reason.starts_with("field `label` was"), "{report:?}");
}

#[tokio::test]
async fn signals_are_blind_after_ten_requests_without_a_usable_sample() {
    let (no_answer, no_score) = ("no request has ended well", "no score has arrived");
    for (status, coding, body, expected) in [
        (200, "identity", CAT, ["", "", no_score, ""]),
        (400, "identity", CAT, ["", no_answer, no_score, no_answer]),
        (200, "br", CAT, ["", "", no_score, "the responses are unreadable (compressed with"]),
        (200, "identity", "{}", ["", "", no_score, "no response of either revision has `label`"]),
    ] {
        let watch = WatchSettings {
            latency: Some(LatencyWatch { quantile_permille: 950, tolerance_permille: 200 }),
            feedback: Some(FeedbackWatch::default()),
            ..watch_field("label")
        };
        let env = start(&alone(1, &encoded(status, coding, body.into()).await, watch)).await;
        for _ in 0..10 {
            env.get("/digits/healthz").await;
            assert!(env.report(1).signals.iter().all(|signal| signal.blind_reason.is_empty()));
            env.post("/digits/", "{}").await;
        }

        let signals = env.until(1, "idle", |report| report.in_flight == 0).await.signals;
        for (signal, start) in signals.iter().zip(expected) {
            let reason = &signal.blind_reason;
            assert!(
                reason.starts_with(start) && reason.is_empty() == start.is_empty(),
                "{signal:?}"
            );
        }
    }
}
