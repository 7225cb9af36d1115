//! Converts gRPC streams to server-sent events (SSE).

use std::convert::Infallible;
use std::pin::Pin;

use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse as _, Response};
use runyard_replication::ReplicatedState;
use runyard_requests::auth::authorization::AuthzContext;
use runyard_requests::auth::revocation::ACCESS_RECHECK_INTERVAL;
use runyard_requests::http_error::ApiError;
use runyard_transport::task;
use serde_json::json;
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt as _};
use tonic::Status;

/// Maximum number of concurrent event and log streams. Each browser opens a few.
const STREAMS_MAX: usize = 512;
/// Maximum number of events buffered for a slow client. Beyond that, backpressure blocks the
/// source.
const BUFFERED_EVENTS_MAX: usize = 64;

static STREAMS: Semaphore = Semaphore::const_new(STREAMS_MAX);

/// A response stream of a gRPC service.
pub type SseSource<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Sends each message of `source` as an event, followed by `end`, or by `failed` with the reason.
///
/// A browser reconnects automatically after a lost connection. After `end` or `failed`, the page
/// closes the stream.
pub fn respond<T: Send + 'static>(
    replicated: &ReplicatedState,
    authorization: AuthzContext,
    mut source: SseSource<T>,
    mut to_event: impl FnMut(T) -> Option<Event> + Send + 'static,
) -> Result<Response, ApiError> {
    let permit = STREAMS.try_acquire().map_err(|_| {
        Status::resource_exhausted(format!(
            "too many open streams (limit {STREAMS_MAX}); close some pages, or use `runyard logs`"
        ))
    })?;

    let (sender, receiver) = mpsc::channel::<Result<Event, Infallible>>(BUFFERED_EVENTS_MAX);
    let replicated = replicated.clone();
    drop(task::spawn("page-stream", async move {
        let _permit = permit;
        let forward = async {
            let final_event = loop {
                match source.next().await {
                    Some(Ok(message)) => {
                        if let Some(event) = to_event(message)
                            && sender.send(Ok(event)).await.is_err()
                        {
                            return;
                        }
                    }
                    Some(Err(status)) => break failure_event(&status),
                    None => break Event::default().event("end").data("{}"),
                }
            };
            let _ = sender.send(Ok(final_event)).await;
        };

        let refusal = tokio::select! {
            // Cancel-safe: cancelling `forward` just ends the stream, and the other branches wait on a
            // timer and for a channel to close.
            () = forward => return,
            refusal = wait_for_revocation(&replicated, &authorization) => refusal,
            () = sender.closed() => return,
        };
        // Do not wait for a stalled client. If it reads again, it finds that the stream has ended.
        let _ = sender.try_send(Ok(failure_event(&refusal)));
    }));

    Ok(Sse::new(ReceiverStream::new(receiver)).keep_alive(KeepAlive::default()).into_response())
}

/// Waits until the caller loses authorization, and returns the error. This works even while the
/// client is not reading.
async fn wait_for_revocation(replicated: &ReplicatedState, authorization: &AuthzContext) -> Status {
    let mut ticks = tokio::time::interval(ACCESS_RECHECK_INTERVAL);
    loop {
        ticks.tick().await;
        if let Err(status) = authorization.authorize(&replicated.local_view().state) {
            return status;
        }
    }
}

fn failure_event(status: &Status) -> Event {
    // `compacted` means that the requested position is no longer retained.
    let code = if status.code() == tonic::Code::OutOfRange { "compacted" } else { "refused" };
    Event::default()
        .event("failed")
        .data(json!({ "code": code, "message": status.message() }).to_string())
}
