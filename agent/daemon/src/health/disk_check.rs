//! Periodic write test of the disk that holds the state directory.

use std::path::PathBuf;
use std::time::Duration;

use runyard_transport::task::blocking;
use tokio::sync::watch;

use crate::diagnostics::disk;

/// Interval between disk checks. `RETRY_INTERVAL` applies while the disk is failing.
const CHECK_INTERVAL: Duration = Duration::from_secs(3_600);
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// Tests the disk periodically. Publishes in `latest` why no new work should run here, or an empty
/// string while the disk works.
pub(crate) async fn watch_disk(root: PathBuf, latest: watch::Sender<String>) {
    loop {
        let is_healthy = latest.borrow().is_empty();
        tokio::time::sleep(if is_healthy { CHECK_INTERVAL } else { RETRY_INTERVAL }).await;
        let root = root.clone();
        // A hung disk is not reported, and blocks only this task.
        let Ok(measured) = blocking(move || disk::measure(&root)).await else {
            return;
        };
        latest.send_replace(measured.err().unwrap_or_default());
    }
}
