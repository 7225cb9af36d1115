//! Drain on shutdown, for a host that is about to go away, such as at the end of a pod or a Slurm
//! job.
//!
//! The session notifies the leader, which places no new work on the node and evicts its workers, as
//! in a manual drain. The agent keeps running until they have ended and the cluster has their
//! results.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::worker::WorkerRegistry;

/// The drain reason reported to the cluster. It remains visible after the agent exits, until the
/// node returns.
pub(crate) const REASON: &str = "the node's pod or job is terminating";
/// The agent exits after having no workers for this long. By then the leader knows of the drain and
/// sends no more.
const QUIET_PERIOD: Duration = Duration::from_secs(3);
/// Interval between checks for remaining workers.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits for `leave`, or cancels it after `leave_after` without workers. Then stops the agent once no
/// workers remain.
pub(crate) async fn stop_when_drained(
    leave: CancellationToken,
    leave_after: Arc<OnceLock<Duration>>,
    mut connected: watch::Receiver<bool>,
    registry: Arc<WorkerRegistry>,
    stop: CancellationToken,
) {
    let idle = async {
        // A session's welcome may set the period.
        drop(connected.wait_for(|_| leave_after.get().is_some()).await);
        match leave_after.get() {
            Some(period) => wait_until_empty(&registry, *period).await,
            None => std::future::pending().await,
        }
    };
    leave.run_until_cancelled(idle).await;
    leave.cancel();
    tracing::info!("host is shutting down; draining workers");

    wait_until_empty(&registry, QUIET_PERIOD).await;
    stop.cancel();
}

/// Waits until there have been no workers for `period`. A worker counts until its files are uploaded.
async fn wait_until_empty(registry: &WorkerRegistry, period: Duration) {
    let mut empty_since = Instant::now();
    while empty_since.elapsed() < period {
        tokio::time::sleep(POLL_INTERVAL).await;
        if registry.has_workers() {
            empty_since = Instant::now();
        }
    }
}
