//! Load shedding: tells a client that exceeds the connection limit when to retry.
//!
//! If the connection were simply closed, the coordinator would look dead and the client would try
//! the next address immediately.

use std::convert::Infallible;
use std::future::ready;
use std::pin::pin;
use std::time::Duration;

use http::header::{CONTENT_TYPE, RETRY_AFTER};
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::TlsConn;
use crate::retry::busy_status;

/// Timeout for delivering the rejection.
const REJECT_TIMEOUT: Duration = Duration::from_secs(2);
const OVERLOAD_MESSAGE: &str = "this coordinator has too many connections; try again in a moment";

/// Rejects the requests on `conn` with an overload response, then closes it.
///
/// # Cancel safety
/// Dropping the future closes the connection without a response.
pub(super) async fn reject_overloaded(conn: TlsConn) {
    let responded = Notify::new();
    let service = service_fn(|request: Request<Incoming>| {
        responded.notify_one();
        ready(Ok::<_, Infallible>(overload_response(&request)))
    });
    let builder = Builder::new(TokioExecutor::new());
    let mut connection = pin!(builder.serve_connection(TokioIo::new(conn), service));

    let serve_and_close = async {
        tokio::select! {
            // Unless it has finished, the connection is polled again below.
            _ = connection.as_mut() => return,
            () = responded.notified() => {}
        }
        // Make the client's next request use a new connection, which may get a permit.
        connection.as_mut().graceful_shutdown();
        let _ = connection.await;
    };
    let _ = timeout(REJECT_TIMEOUT, serve_and_close).await;
}

fn overload_response<B>(request: &Request<B>) -> Response<String> {
    let content_type = request.headers().get(CONTENT_TYPE);
    if content_type
        .is_some_and(|content_type| content_type.as_bytes().starts_with(b"application/grpc"))
    {
        return busy_status(OVERLOAD_MESSAGE).into_http();
    }

    let mut response = Response::new(format!("{OVERLOAD_MESSAGE}\n"));
    *response.status_mut() = StatusCode::TOO_MANY_REQUESTS;
    response.headers_mut().insert(RETRY_AFTER, http::HeaderValue::from_static("1"));
    response
}
