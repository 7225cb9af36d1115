//! Tests mirrored traffic.

use http_body_util::BodyExt as _;
use runyard_gateway::RouteRevision;

use crate::common::holding::{blocked, wait_for};
use crate::common::{Backend, Env, revision, route, with_status};

async fn shadowed_by(shadow: &Backend, mirror_permille: u32) -> Env {
    let old = Backend::showing(&["x-runyard-shadow"]).await;
    let shadow = RouteRevision {
        mirror_permille,
        is_rolling_out: true,
        baseline_revision: 1,
        ..revision(2, 0, &[shadow.address])
    };
    Env::serving(vec![route(1, vec![revision(1, 1_000, &[old.address]), shadow])]).await
}

#[tokio::test]
async fn shadow_gets_a_marked_copy_unless_the_body_is_too_long() {
    let (send, mut copies) = tokio::sync::mpsc::channel(2);
    let shadow = Backend::start(move |_, request| {
        let send = send.clone();
        async move {
            let (head, body) = request.into_parts();
            let body = body.collect().await.expect("a body").to_bytes();
            send.send((head, body)).await.expect("the test is running");
            with_status(200, "new")
        }
    });
    let env = shadowed_by(&shadow.await, 1_000).await;
    for length in [3_000_000, 1_000_000] {
        assert_eq!(env.post("/digits/a?b", &"x".repeat(length)).await.body, "/a?b -");
    }
    let (head, body) = copies.recv().await.expect("a copy");
    assert_eq!((head.uri.to_string().as_str(), body.len()), ("/a?b", 1_000_000));
    assert_eq!(head.headers["x-runyard-shadow"], "1");
}

#[tokio::test]
async fn hung_shadow_delays_no_response_and_gets_a_bounded_number_of_copies() {
    let (shadow, _block) = blocked("new").await;
    let env = shadowed_by(&shadow, 1_000).await;
    for _ in 0..150 {
        assert_eq!(env.get("/digits/").await.body, "/ -");
    }
    wait_for("the copies arrive", || shadow.count() == 128).await;
    assert_eq!(env.report(2).rejected, 22);
}

#[tokio::test]
async fn shadow_gets_its_share_of_the_requests() {
    let env = shadowed_by(&Backend::saying("new").await, 250).await;
    for _ in 0..400 {
        env.get("/digits/").await;
    }
    // More than five standard deviations on each side.
    env.until(2, "a quarter", |report| (50..150).contains(&report.requests)).await;
}

#[tokio::test]
async fn failing_shadow_is_rolled_back_without_affecting_a_client() {
    let shadow = Backend::start(|_, _| async { with_status(500, "broken") }).await;
    let env = shadowed_by(&shadow, 1_000).await;
    for _ in 0..150 {
        assert_eq!(env.post("/digits/", "{}").await.status, 200);
    }
    assert_eq!(env.until(2, "rolled back", |report| report.rolled_back).await.affected_requests, 0);
    assert!(shadow.count() < 150);
}
