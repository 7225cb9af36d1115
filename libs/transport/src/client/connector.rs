//! The connector that supplies a gRPC channel with connections.
//!
//! A channel polls its connector only while a request is waiting. If the request were cancelled,
//! the dial and its deadline would stall, hold the socket until the next request, and fail that
//! request with a long-expired timeout. Each dial therefore runs as its own task.

use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use tokio::sync::oneshot;

use super::dial::{DialError, Dialer, DialledConnection};
use super::failover::FailoverConnection;
use crate::task;

/// How long the result of a dial is kept. A waiting request takes it immediately. An unclaimed
/// connection has no HTTP/2 keepalive yet and the coordinator will close it, so a later request
/// dials again.
const DIAL_RESULT_TTL: Duration = Duration::from_millis(250);

/// Holds the result of a dial until `DIAL_RESULT_TTL` expires.
type DialResultSlot = Weak<Mutex<Option<Result<DialledConnection, DialError>>>>;

/// Returns a connector that yields `initial_connection` once, if given, and dials after that.
pub(super) fn connector(
    dialer: Arc<Dialer>,
    mut initial_connection: Option<DialledConnection>,
) -> impl tower::Service<
    http::Uri,
    Response = TokioIo<FailoverConnection>,
    Error = DialError,
    Future: Send,
> + Send
+ 'static {
    tower::service_fn(move |_: http::Uri| {
        let dialer = dialer.clone();
        let existing = initial_connection.take();
        async move {
            let connection = match existing {
                Some(connection) => connection,
                None => dial(&dialer).await?,
            };
            Ok(TokioIo::new(FailoverConnection::new(connection, dialer)))
        }
    })
}

/// Returns a fresh connection or error, dialing again if the result expired while this future was
/// not polled.
async fn dial(dialer: &Arc<Dialer>) -> Result<DialledConnection, DialError> {
    loop {
        let (sender, receiver) = oneshot::channel();
        task::spawn("dial", dial_and_hold(dialer.clone(), sender));
        let weak_slot = receiver.await.map_err(|_| DialError::Aborted)?;
        let unexpired = weak_slot
            .upgrade()
            .and_then(|slot| slot.lock().unwrap_or_else(PoisonError::into_inner).take());
        if let Some(outcome) = unexpired {
            return outcome;
        }
    }
}

async fn dial_and_hold(dialer: Arc<Dialer>, sender: oneshot::Sender<DialResultSlot>) {
    let outcome = dialer.dial().await;
    let slot = Arc::new(Mutex::new(Some(outcome)));
    if sender.send(Arc::downgrade(&slot)).is_ok() {
        tokio::time::sleep(DIAL_RESULT_TTL).await;
    }
}
