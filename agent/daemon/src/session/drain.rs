//! Leaving a host that is about to go, as at the end of a pod or of a Slurm job.
//!
//! The session tells the group, which sends nothing new and asks all that is here to leave, as for a drain. The agent stays
//! until they have ended, and the group has what they left.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::worker::WorkerRegistry;

/// What the group is told meanwhile. It is shown after the end as well, until the node is back.
pub(crate) const REASON: &str = "its pod or job was told to end";
/// When nobody was here for so long, nobody comes any more: the group has heard by then.
const QUIET_PERIOD: Duration = Duration::from_secs(3);
/// How often a look is taken.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Once this host is to be left, stops the agent when nothing is here any more.
pub(crate) async fn stop_when_drained(
    leave: CancellationToken,
    registry: Arc<WorkerRegistry>,
    stop: CancellationToken,
) {
    leave.cancelled().await;
    tracing::info!("this host is about to go; what runs here is asked to leave");
    let mut empty_since = Instant::now();
    while empty_since.elapsed() < QUIET_PERIOD {
        tokio::time::sleep(POLL_INTERVAL).await;
        if registry.has_workers() {
            empty_since = Instant::now();
        }
    }
    stop.cancel();
}
