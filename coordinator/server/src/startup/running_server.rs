//! The handle of a coordinator that is serving, and its shutdown.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::ServerError;
use super::base_context::BaseContext;

/// Grace period for open requests at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// A handle to a running coordinator.
#[derive(Debug)]
pub struct RunningServer {
    /// The bound address for users and agents, including the port.
    pub address: SocketAddr,
    /// The bound address for other peers, if the coordinator has a peer listener.
    pub peer_address: Option<SocketAddr>,
    pub(super) serving: tokio::task::JoinHandle<Result<(), tonic::transport::Error>>,
    pub(super) tracker: TaskTracker,
    /// Ends all tasks. Cancelled after `shutdown`, or when the coordinator stops by itself.
    pub(super) stop: CancellationToken,
    /// Cancelled when the caller requests shutdown.
    pub(super) shutdown: CancellationToken,
    /// Why the coordinator had to stop by itself, if it did.
    pub(super) stop_reason: Arc<OnceLock<String>>,
    pub(super) base: BaseContext,
}

/// The reason for a clean shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShutdownReason {
    /// The caller requested it.
    Stopped,
    /// The blobs were moved to another store, and the coordinator must be restarted.
    RestartRequired,
}

impl RunningServer {
    #[cfg(test)]
    pub(crate) fn ctx(&self) -> crate::context::ServerContext {
        self.base.ctx()
    }

    /// Returns the URL of the web UI.
    pub fn web_ui_url(&self) -> &str {
        &self.base.identity.web_url
    }

    /// Serves until shutdown is requested or a restart is needed, then drains open requests.
    pub async fn wait(self) -> Result<ShutdownReason, ServerError> {
        let Self { mut serving, tracker, stop, shutdown, stop_reason, base, .. } = self;
        tokio::select! {
            // Cancel-safe: the join handle is only borrowed, and is used again below.
            joined = &mut serving => match joined {
                // The server task may see the stop signal first.
                Ok(result) => result.map_err(ServerError::Serve)?,
                Err(error) => return Err(ServerError::TaskFailed("serving", error)),
            },
            () = stop.cancelled() => {}
        }

        tracker.close();
        // Follow streams and agent sessions never end by themselves, so abort them after the grace
        // period.
        let _ = tokio::time::timeout(DRAIN_TIMEOUT, tracker.wait()).await;
        serving.abort();
        if stop_reason.get().is_none() {
            base.replicated.snapshot_before_close().await;
        }
        base.replicated.close().await;

        match stop_reason.get() {
            Some(reason) => Err(ServerError::Stopped(reason.clone())),
            None if base.blob_migration.wants_restart() && !shutdown.is_cancelled() => {
                Ok(ShutdownReason::RestartRequired)
            }
            None => Ok(ShutdownReason::Stopped),
        }
    }
}
