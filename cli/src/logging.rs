//! Sets up the binary's own log on stderr, controlled by `-v` or `RUNYARD_LOG`.

use std::io::IsTerminal as _;

use clap::ValueEnum as _;
use runyard_daemon::AgentLogBuffer;
use runyard_output::{ColorChoice, color_enabled};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Layer as _, fmt};

/// The filter for the agent's log buffer, which is readable remotely. It is independent of the
/// stderr filter, because verbose library logs may contain data sent over the network.
const BUFFER_FILTER: &str = "warn,runyard=info";

/// Starts logging for a CLI command. By default only errors are logged.
pub(crate) fn start_logging(verbose: u8, color: Option<ColorChoice>) {
    start(verbose, color, None);
}

/// Starts logging for a daemon, at `info` level by default. Events also go to `buffer`, if given.
pub(crate) fn start_daemon_logging(
    verbose: u8,
    color: Option<ColorChoice>,
    buffer: Option<AgentLogBuffer>,
) {
    start(verbose.max(1), color, buffer);
}

/// Installs the subscriber. By default there is no colour if stderr is a file, as it is for a
/// daemon.
fn start(verbose: u8, color: Option<ColorChoice>, buffer: Option<AgentLogBuffer>) {
    let default = match verbose {
        0 => "error",
        1 => "info,h2=warn,hyper=warn,rustls=warn",
        _ => "debug,h2=info,hyper=info,rustls=info",
    };
    let filter = EnvFilter::try_from_env("RUNYARD_LOG").unwrap_or_else(|_| EnvFilter::new(default));

    let var = |name: &str| std::env::var(name).ok();
    let from_environment = || ColorChoice::from_str(&var("RUNYARD_COLOR")?, true).ok();
    let choice = color.or_else(from_environment).unwrap_or_default();
    let ansi = color_enabled(choice, std::io::stderr().is_terminal(), var);

    let stderr_layer =
        fmt::layer().with_ansi(ansi).with_writer(std::io::stderr).with_filter(filter);
    let buffer = buffer.map(|log| {
        let layer =
            fmt::layer().with_ansi(false).with_target(false).with_writer(move || log.clone());
        layer.with_filter(EnvFilter::new(BUFFER_FILTER))
    });

    // A second call, in tests, fails because a subscriber is already installed.
    let _ = tracing_subscriber::registry().with(stderr_layer).with(buffer).try_init();
}
