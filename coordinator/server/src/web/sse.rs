//! Server-sent events out of gRPC's streams.

use std::convert::Infallible;
use std::pin::Pin;

use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse as _, Response};
use runyard_transport::task;
use serde_json::json;
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt as _};
use tonic::Status;

use crate::auth::authorization::AuthzContext;
use crate::auth::revocation::POLL_INTERVAL;
use crate::context::ServerContext;
use crate::http_error::ApiError;

/// Pages that may watch or read at once; a browser opens a few each.
const STREAMS_MAX: usize = 512;
/// Events that may wait for a slow reader; then its source waits.
const WAITING_MAX: usize = 64;

static STREAMS: Semaphore = Semaphore::const_new(STREAMS_MAX);

/// What a service streams.
pub(super) type SseSource<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Shows each message of a source as an event, then `end`, or `failed` with the reason.
///
/// A browser reconnects by itself after a lost connection; after `end` and `failed` the page closes.
pub(super) fn answer<T: Send + 'static>(
    ctx: &ServerContext,
    pass: AuthzContext,
    mut source: SseSource<T>,
    mut show: impl FnMut(T) -> Option<Event> + Send + 'static,
) -> Result<Response, ApiError> {
    let permit = STREAMS.try_acquire().map_err(|_| {
        Status::resource_exhausted(format!(
            "{STREAMS_MAX} streams are open; close some pages, or use `runyard logs`"
        ))
    })?;
    let (send, receive) = mpsc::channel::<Result<Event, Infallible>>(WAITING_MAX);
    let ctx = ctx.clone();
    drop(task::spawn("page-stream", async move {
        let _permit = permit;
        let give = async {
            let last = loop {
                match source.next().await {
                    Some(Ok(message)) => {
                        if let Some(event) = show(message)
                            && send.send(Ok(event)).await.is_err()
                        {
                            return;
                        }
                    }
                    Some(Err(status)) => break failed(&status),
                    None => break Event::default().event("end").data("{}"),
                }
            };
            let _ = send.send(Ok(last)).await;
        };
        let refused = tokio::select! {
            // Cut, it gives no more; the others are a clock and a closed channel.
            () = give => return,
            refused = refused(&ctx, &pass) => refused,
            () = send.closed() => return,
        };
        // Nobody waits for a reader who does not read: when he does, the answer has ended.
        let _ = send.try_send(Ok(failed(&refused)));
    }));
    Ok(Sse::new(ReceiverStream::new(receive)).keep_alive(KeepAlive::default()).into_response())
}

/// Why the caller may have no more, once that is so; also while he takes nothing.
async fn refused(ctx: &ServerContext, pass: &AuthzContext) -> Status {
    let mut look = tokio::time::interval(POLL_INTERVAL);
    loop {
        look.tick().await;
        if let Err(status) = pass.permit(&ctx.replicated.local_view().state) {
            return status;
        }
    }
}

fn failed(status: &Status) -> Event {
    let code = if status.code() == tonic::Code::OutOfRange { "compacted" } else { "refused" };
    Event::default()
        .event("failed")
        .data(json!({ "code": code, "message": status.message() }).to_string())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::testing::TestServer;

    #[tokio::test]
    async fn a23_who_reads_nothing_keeps_no_stream_that_he_may_not_have() {
        let stage = TestServer::new().await;
        // The source has more than the reader takes, and knows when it is dropped.
        let (open, mut is_open) = mpsc::channel::<()>(1);
        let source = tokio_stream::iter(std::iter::repeat_with(move || {
            let _ = &open;
            Ok::<_, Status>(())
        }));
        let show = |()| Some(Event::default().data("x"));
        let answer = answer(&stage.ctx, stage.pass(), Box::pin(source), show);
        let answer = answer.expect("it is open");
        stage.revoke().await;
        let end = tokio::time::timeout(Duration::from_secs(60), is_open.recv()).await;
        assert_eq!(end.expect("the stream is open still"), None);
        drop(answer);
    }
}
