//! Tests streams of server-sent events.

use std::time::Duration;

use axum::response::sse::Event;
use runyard_testkit::scaled_timeout;
use runyard_web::sse::respond;
use tokio::sync::mpsc;
use tonic::Status;

use crate::testing::TestServer;

#[tokio::test]
async fn a23_token_revocation_closes_stalled_sse_stream() {
    let stage = TestServer::new().await;
    // An endless source that signals when it is dropped.
    let (open, mut is_open) = mpsc::channel::<()>(1);
    let source = tokio_stream::iter(std::iter::repeat_with(move || {
        let _ = &open;
        Ok::<_, Status>(())
    }));
    let show = |()| Some(Event::default().data("x"));
    let answer = respond(&stage.ctx.replicated, stage.pass(), Box::pin(source), show);
    let answer = answer.expect("it is open");
    stage.revoke().await;
    let end = tokio::time::timeout(scaled_timeout(Duration::from_secs(60)), is_open.recv()).await;
    assert_eq!(end.expect("the stream is open still"), None);
    drop(answer);
}
