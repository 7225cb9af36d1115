//! Hands the listening socket to the next gateway, at a moment when no request is in flight.
//!
//! Connections end with the process, and new ones wait in the kernel's queue while nothing accepts
//! them. So the gateway waits for long requests while it still accepts, and pauses only for short ones.

use std::net::TcpListener;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, timeout, timeout_at};

use crate::connections::OpenConnections;

/// The least time that any request gets to finish.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// How long each attempt stops accepting. An attempt fails if another long request has begun.
const PAUSES: [Duration; 4] =
    [Duration::from_secs(1), Duration::from_secs(1), Duration::from_secs(2), PAUSE_MAX];

/// Holds a listening socket between one gateway and the next. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct ListenerSlot(Arc<Mutex<Option<TcpListener>>>);

impl ListenerSlot {
    pub fn put(&self, listener: TcpListener) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(listener);
    }

    pub fn take(&self) -> Option<TcpListener> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

/// Returns when no connection is open, or else after `patience` or the last attempt. Each connection
/// must close after its requests. `accept` accepts connections until it is dropped.
pub(crate) async fn wait_for_gap<F: Future<Output = ()>>(
    connections: &OpenConnections,
    patience: Duration,
    accept: impl Fn() -> F,
) {
    let deadline = Instant::now() + patience;
    let mut open = connections.take_recent();
    for pause in PAUSES {
        // Cancel-safe: a connection is handed to its thread as soon as it is accepted.
        let is_last = tokio::select! {
            ended = timeout_at(deadline.max(Instant::now() + PAUSE_MAX), open.wait()) => ended.is_err(),
            () = accept() => true,
        };

        open = connections.take_recent();
        let pause = if is_last { PAUSE_MAX } else { pause };
        let has_ended = timeout(pause, open.wait()).await.is_ok();
        // A connection that became a tunnel during the pause is still open.
        if is_last || has_ended && !connections.has_recent() {
            return;
        }
    }
}
