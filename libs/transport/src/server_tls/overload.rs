//! What a caller is told for whom there is no place: when to come back.
//!
//! A connection that is only closed looks like a dead coordinator, and its client tries the next address at once.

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
use crate::retry::busy;

/// How long the telling may take.
const REJECT_TIMEOUT: Duration = Duration::from_secs(2);
const OVERLOAD_MESSAGE: &str = "this coordinator has too many connections; try again in a moment";

/// Refuses what is asked on the connection, then closes it.
///
/// # Cancel safety
/// Dropped, the connection closes without an answer.
pub(super) async fn reject_overloaded(conn: TlsConn) {
    let told = Notify::new();
    let refuse = service_fn(|request: Request<Incoming>| {
        told.notify_one();
        ready(Ok::<_, Infallible>(refusal(&request)))
    });
    let builder = Builder::new(TokioExecutor::new());
    let mut connection = pin!(builder.serve_connection(TokioIo::new(conn), refuse));
    let telling = async {
        tokio::select! {
            // Polled further below, unless it has ended.
            _ = connection.as_mut() => return,
            () = told.notified() => {}
        }
        // The next call comes by another connection, for which there may be a place.
        connection.as_mut().graceful_shutdown();
        let _ = connection.await;
    };
    let _ = timeout(REJECT_TIMEOUT, telling).await;
}

fn refusal<B>(request: &Request<B>) -> Response<String> {
    let kind = request.headers().get(CONTENT_TYPE);
    if kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc")) {
        return busy(OVERLOAD_MESSAGE).into_http();
    }
    let mut response = Response::new(format!("{OVERLOAD_MESSAGE}\n"));
    *response.status_mut() = StatusCode::TOO_MANY_REQUESTS;
    response.headers_mut().insert(RETRY_AFTER, http::HeaderValue::from_static("1"));
    response
}
