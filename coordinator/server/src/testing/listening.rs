//! Test helpers that run real coordinators in the test process.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::config::ServerConfig;
use crate::startup::{RunningServer, ServerError, start};

/// Test timeout, long enough for any machine.
pub(crate) const DEADLINE: Duration = Duration::from_secs(120);

/// Starts a coordinator that advertises the address `host`.
pub(crate) async fn serve(
    home: &Path,
    blobs: &Path,
    host: &str,
) -> Result<RunningServer, ServerError> {
    let config = ServerConfig {
        dir: home.to_owned(),
        listen: "127.0.0.1:0".parse().expect("an address"),
        hosts: vec![host.to_owned()],
        program: PathBuf::from("/bin/false"),
        memory_bytes: None,
        blobs: Some(blobs.to_owned()),
        peer_listen: "127.0.0.1:0".parse().expect("an address"),
        node_timeouts: Default::default(),
        commit: "",
    };
    start(config, CancellationToken::new()).await
}

pub(crate) async fn until<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let end = Instant::now() + DEADLINE;
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(Instant::now() < end, "waited in vain for {what}");
        sleep(Duration::from_millis(20)).await;
    }
}
