//! Tests that open requests end when their token is revoked.

use std::convert::Infallible;
use std::future::{pending, ready};
use std::pin::pin;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::Response;
use futures::FutureExt as _;
use http_body_util::BodyExt as _;
use runyard_requests::auth::revocation::{StreamOwner, run_until_revoked};
use tokio::time::timeout;
use tonic::{Code, Status};

use crate::testing::TestServer;

/// Does not depend on host speed: the requests set their timers before the one-second timeout
/// starts, and timers fire in order.
#[tokio::test]
async fn a23_token_revocation_ends_open_requests_within_a_second() {
    const PROMISED: Duration = Duration::from_secs(1);
    let stage = TestServer::new().await;
    let (replicated, caller) = (stage.ctx.replicated.clone(), StreamOwner::User(stage.pass()));
    let mut unanswered = pin!(run_until_revoked(&replicated, caller.clone(), pending()));
    let silent = Body::from_stream(futures::stream::pending::<Result<Bytes, Infallible>>());
    let mut silent = run_until_revoked(&replicated, caller, ready(Response::new(silent))).await;
    assert!(unanswered.as_mut().now_or_never().is_none(), "the call is open");
    assert!(silent.frame().now_or_never().is_none(), "the stream is open");

    stage.revoke().await;
    let (answer, last) =
        tokio::join!(timeout(PROMISED, unanswered), timeout(PROMISED, silent.frame()));
    let answer = answer.expect("the call is open still");
    let last = last.expect("the stream is open still").expect("a frame").expect("no error");
    for headers in [answer.headers(), last.trailers_ref().expect("the last one")] {
        let code = Status::from_header_map(headers).map(|status| status.code());
        assert_eq!(code, Some(Code::Unauthenticated));
    }
}
