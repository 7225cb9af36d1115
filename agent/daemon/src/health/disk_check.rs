//! Periodic write test of the disk that holds the state directory.

use std::path::PathBuf;
use std::time::Duration;

use tokio::sync::watch;

use crate::diagnostics::disk;

/// Between two checks of the disk, and while it fails.
const CHECK_INTERVAL: Duration = Duration::from_secs(3_600);
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// Writes to the disk now and then, and keeps in `latest` why nothing new should run here; empty while it works.
pub(crate) async fn watch_disk(root: PathBuf, latest: watch::Sender<String>) {
    loop {
        let is_well = latest.borrow().is_empty();
        tokio::time::sleep(if is_well { CHECK_INTERVAL } else { RETRY_INTERVAL }).await;
        let root = root.clone();
        // One that hangs says nothing, and holds up nobody but us.
        let Ok(measured) = tokio::task::spawn_blocking(move || disk::measure(&root)).await else {
            return;
        };
        latest.send_replace(measured.err().unwrap_or_default());
    }
}
