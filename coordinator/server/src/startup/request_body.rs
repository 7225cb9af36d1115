//! Reads a small request body before the request can be refused.
//!
//! An HTTP/2 server that answers before the request has ended also resets the stream. Some clients,
//! such as curl 7.88, then report a framing error instead of the answer.

use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::Version;
use axum::http::header::CONTENT_LENGTH;
use futures::{StreamExt as _, stream};

const BODY_BYTES_MAX: usize = 64 << 10;
/// After this time, the handler gets the request and applies its own deadline.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// Returns `request` with the same body. gRPC requests state no length, and pass at once.
pub(super) async fn read_ahead(request: Request) -> Request {
    let length =
        request.headers().get(CONTENT_LENGTH).and_then(|it| it.to_str().ok()?.parse().ok());
    if request.version() != Version::HTTP_2 || !matches!(length, Some(1..=BODY_BYTES_MAX)) {
        return request;
    }

    let (parts, body) = request.into_parts();
    let mut rest = body.into_data_stream().fuse();
    let (mut start, mut failure) = (Vec::new(), None);
    let read = async {
        while failure.is_none()
            && let Some(piece) = rest.next().await
        {
            failure = piece.map(|bytes| start.extend_from_slice(&bytes)).err();
        }
    };
    let _ = tokio::time::timeout(WAIT_MAX, read).await;

    let start = stream::iter([failure.map_or(Ok(start.into()), Err)]);
    Request::from_parts(parts, Body::from_stream(start.chain(rest)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn request_is_passed_on_once_its_body_has_ended() {
        let (sender, receiver) = futures::channel::mpsc::unbounded::<std::io::Result<&str>>();
        let request = Request::post("/").version(Version::HTTP_2).header(CONTENT_LENGTH, 2);
        let request = request.body(Body::from_stream(receiver)).expect("a request");
        let mut reading = std::pin::pin!(read_ahead(request));
        for piece in ["{", "}"] {
            sender.unbounded_send(Ok(piece)).expect("sent");
            assert!(futures::poll!(&mut reading).is_pending());
        }

        drop(sender);
        let body = axum::body::to_bytes(reading.await.into_body(), 2).await.expect("a body");
        assert_eq!(body, "{}");
    }
}
