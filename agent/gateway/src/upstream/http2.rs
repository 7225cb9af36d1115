//! The HTTP/2 client for gRPC calls.

use std::error::Error;

use http::{Request, Response, Uri, header};
use hyper::body::{Body, Incoming};
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use runyard_support::error_chain;

use super::{SendError, UpstreamRequest};
use crate::connection_pool::IDLE_TIMEOUT;
use crate::dial::Dialer;
use crate::replica::ReplicaState;
use crate::threads;

/// The flow control window of a connection, at the protocol's maximum. Each stream has its own
/// limit, and a few slow clients must not stop the other calls to their replica.
const CONNECTION_WINDOW: u32 = (1 << 31) - 1;
const STREAM_WINDOW: u32 = 1024 * 1024;

/// Returns a pooling client for one replica, which speaks either HTTP/2 or HTTP/1.1.
pub(crate) fn hyper_client<B>(dialer: Dialer, is_http2: bool) -> Client<Dialer, B>
where
    B: Body<Data: Send> + Send,
{
    Client::builder(TokioExecutor::new())
        .pool_timer(TokioTimer::new())
        .pool_idle_timeout(IDLE_TIMEOUT)
        .http2_only(is_http2)
        .http2_initial_connection_window_size(CONNECTION_WINDOW)
        .http2_initial_stream_window_size(STREAM_WINDOW)
        .build(dialer)
}

pub(super) async fn send(
    request: &UpstreamRequest,
    replica: &ReplicaState,
) -> Result<Response<Incoming>, SendError> {
    let address = replica.spec.address.as_str();
    let path = request.parts.uri.path_and_query().map_or("/", |path| path.as_str());
    let uri = Uri::builder().scheme("http").authority(address).path_and_query(path).build();
    let uri = uri.map_err(|error| {
        SendError::Unreachable(format!("invalid replica address `{address}`: {error}"))
    })?;

    let send = || {
        let mut parts = request.parts.clone();
        parts.uri = uri.clone();
        // `Host` must not differ from `:authority`, which is now the replica's address.
        parts.headers.remove(header::HOST);
        replica.http2_clients[threads::current_index()]
            .get_or_init(|| hyper_client(replica.dialer.clone(), /* is_http2 */ true))
            .request(Request::from_parts(parts, request.body.begin_attempt()))
    };

    let result = match send().await {
        Err(error) if is_unprocessed(&error) && request.body.can_replay_body() => send().await,
        result => result,
    };
    result.map_err(|error| {
        let kind = if error.is_connect() { SendError::Unreachable } else { SendError::Broken };
        kind(error_chain(&error))
    })
}

/// Returns whether the server has promised that it did not process the call (RFC 9113 §8.7).
fn is_unprocessed(error: &(dyn Error + 'static)) -> bool {
    let Some(error) = error.downcast_ref::<h2::Error>() else {
        return error.source().is_some_and(is_unprocessed);
    };
    let reason = if error.is_go_away() { h2::Reason::NO_ERROR } else { h2::Reason::REFUSED_STREAM };
    error.is_remote() && error.reason() == Some(reason)
}
