//! Test helpers that run real coordinators in the test process.

use std::path::{Path, PathBuf};
use std::time::Duration;

use runyard_testkit::wait_for_async;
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
    wait_for_async(what, DEADLINE, async || look().ok_or_else(|| "not yet".to_owned())).await
}
