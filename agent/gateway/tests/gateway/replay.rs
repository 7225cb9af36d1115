//! Tests replayed requests.

use runyard_gateway::{ReplayRequest, RouteRevision};
use runyard_types::ProjectName;

use crate::common::{Backend, Env, revision, route, with_status};
use crate::tokens::{TOKEN, streaming};

fn request() -> ReplayRequest {
    ReplayRequest {
        project: ProjectName::default_project(),
        deployment: "digits".parse().expect("a name"),
        revisions: [1, 2],
        request_id: "r1".into(),
        method: "POST".into(),
        path: "/predict".into(),
        body: Default::default(),
    }
}

async fn before_rollout(old: &Backend, new: &Backend) -> Env {
    let new = RouteRevision { is_rolling_out: true, ..revision(2, 0, &[new.address]) };
    Env::serving(vec![route(1, vec![revision(1, 1_000, &[old.address]), new])]).await
}

#[tokio::test]
async fn replayed_request_is_marked_and_not_counted() {
    let old = Backend::showing(&["x-runyard-replay", "x-request-id"]).await;
    let new = Backend::start(|_, _| async { with_status(500, "no") }).await;
    let env = before_rollout(&old, &new).await;

    let [old, new] = env.gateway.replay(&request()).await.expect("both are ready");
    assert_eq!((old.failure, old.body), (None, Some("/predict 1 r1".into())));
    assert_eq!(new.failure.as_deref(), Some("status 500"));
    assert_eq!((env.report(1).requests, env.report(2).requests, env.report(2).errors), (0, 0, 0));

    let headers = [("x-runyard-replay", "1"), ("x-request-id", "r2")];
    assert_eq!(env.get_with("/digits/", &headers).await.body, "/ - r2", "a client cannot set it");
}

#[tokio::test]
async fn nothing_reaches_the_new_revision_while_the_old_one_has_no_replica() {
    let (old, new) = (Backend::saying("old").await, Backend::saying("new").await);
    let env = before_rollout(&old, &new).await;
    let starting = RouteRevision { is_rolling_out: true, ..revision(2, 0, &[new.address]) };
    env.gateway.set_routes(vec![route(1, vec![revision(1, 1_000, &[]), starting])]);

    let error = env.gateway.replay(&request()).await.expect_err("the old revision is down");
    assert_eq!(error.to_string(), "revision 1 has no reachable replica");
    assert_eq!((env.get("/digits/").await.status, new.count()), (503, 0));
}

#[tokio::test]
async fn large_answer_is_left_out_and_an_error_event_is_a_failure() {
    let old = Backend::start(|_, _| async { with_status(200, &"x".repeat(2 << 20)) }).await;
    let new = Backend::start(|_, _| async {
        let mut response = with_status(200, "event: error\n\n");
        response.headers_mut().insert("content-type", "text/event-stream".parse().expect("a type"));
        response
    });
    let new = new.await;
    let env = before_rollout(&old, &new).await;

    let [old, new] = env.gateway.replay(&request()).await.expect("both are ready");
    assert_eq!((old.failure, old.body), (None, None));
    assert_eq!(new.failure.as_deref(), Some("an error event"));
}

#[tokio::test]
async fn only_a_streamed_completion_is_assembled() {
    let (old, new) = (streaming(&[TOKEN, TOKEN]).await, streaming(&["1"]).await);
    let env = before_rollout(&old, &new).await;

    let [old, new] = env.gateway.replay(&request()).await.expect("both are ready");
    let answer: serde_json::Value = serde_json::from_slice(&old.body.expect("kept")).expect("JSON");
    assert_eq!(answer["choices"][0]["message"]["content"], "HiHi");
    assert_eq!(new.body, Some("data: 1\n\ndata: [DONE]\n\n".into()));
}
