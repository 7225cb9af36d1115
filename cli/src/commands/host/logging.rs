//! Sets up the log of a coordinator or an agent.

use runyard_daemon::AgentLogBuffer;
use runyard_output::ColorChoice;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Layer as _, fmt};

use crate::logging::stderr_layer;

/// The filter for the agent's log buffer, which is readable remotely. It is independent of the
/// stderr filter, because verbose library logs may contain data sent over the network.
const BUFFER_FILTER: &str = "warn,runyard=info";

/// Starts logging for a daemon, at `info` level by default. Events also go to `buffer`, if given.
pub(super) fn start_daemon_logging(
    verbose: u8,
    color: Option<ColorChoice>,
    buffer: Option<AgentLogBuffer>,
) {
    let stderr = stderr_layer(verbose.max(1), color);
    let buffer = buffer.map(|log| {
        let layer =
            fmt::layer().with_ansi(false).with_target(false).with_writer(move || log.clone());
        layer.with_filter(EnvFilter::new(BUFFER_FILTER))
    });
    let _ = tracing_subscriber::registry().with(stderr).with(buffer).try_init();
}
