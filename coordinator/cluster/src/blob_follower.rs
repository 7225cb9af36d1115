//! Keeps a follower's blob index up to date with the packs that the leader writes, so that it can
//! take over immediately.

use std::sync::Arc;
use std::time::{Duration, Instant};

use runyard_blobs::BlobStore;
use runyard_transport::task::blocking;
use tokio_util::sync::CancellationToken;

/// Minimum polling interval for the shared directory.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The pause between scans is at least this multiple of a scan's duration, which grows with the
/// number of packs.
const PAUSE_FACTOR: u32 = 200;
/// Maximum pause between scans. A new leader must first read everything written since its last
/// scan.
const PAUSE_MAX: Duration = Duration::from_secs(120);

/// Polls for new packs until `stop` is cancelled. There is nothing to find while this peer is the
/// writer.
pub async fn follow(store: Arc<BlobStore>, stop: CancellationToken) {
    let mut failures = 0_u32;
    let mut is_first_scan = true;
    loop {
        let started_at = Instant::now();
        let store = Arc::clone(&store);
        let result = blocking(move || store.index_new_packs()).await;
        let pause = pause(started_at.elapsed(), is_first_scan);

        match result {
            Ok(Ok(())) => {
                failures = 0;
                is_first_scan = false;
            }
            Ok(Err(error)) => {
                failures += 1;
                if failures.is_power_of_two() {
                    let error = &error as &dyn std::error::Error;
                    tracing::warn!(
                        error,
                        failed = failures,
                        "failed to refresh the shared blob index"
                    );
                }
            }
            Err(_) => return,
        }

        tokio::select! {
            // Both branches are cancel-safe.
            () = stop.cancelled() => return,
            () = tokio::time::sleep(pause) => {}
        }
    }
}

/// Returns the pause after a scan. The first scan reads every pack's index, so
/// its duration does not predict later ones.
fn pause(scan_duration: Duration, is_first_scan: bool) -> Duration {
    if is_first_scan {
        POLL_INTERVAL
    } else {
        scan_duration.saturating_mul(PAUSE_FACTOR).clamp(POLL_INTERVAL, PAUSE_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blob_poll_interval_stays_bounded_after_slow_scan() {
        let seconds = Duration::from_secs;
        assert_eq!(pause(seconds(300), true), POLL_INTERVAL, "many packs were there at the start");
        assert_eq!(pause(Duration::from_millis(1), false), POLL_INTERVAL);
        assert_eq!(pause(Duration::from_millis(100), false), seconds(20));
        assert_eq!(pause(seconds(60), false), PAUSE_MAX, "the file server was busy for a while");
    }
}
