//! This program's own log, on stderr, with `-v` or RUNYARD_LOG.

use std::io::IsTerminal as _;

use clap::ValueEnum as _;
use runyard_daemon::AgentLogBuffer;
use runyard_output::{ColorChoice, color_enabled};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Layer as _, fmt};

/// What an agent keeps of its log for others. Whatever is set for stderr, it is never more than this: what
/// libraries tell when they are asked for all of it may have in it what passes over the wire.
const BUFFER_FILTER: &str = "warn,runyard=info";

/// Starts it; quiet unless asked.
pub(crate) fn start_logging(verbose: u8, color: Option<ColorChoice>) {
    start(verbose, color, None);
}

/// Starts that of a daemon, which tells what it does; `kept` gets the same.
pub(crate) fn start_daemon_logging(
    verbose: u8,
    color: Option<ColorChoice>,
    buffer: Option<AgentLogBuffer>,
) {
    start(verbose.max(1), color, buffer);
}

/// Where stderr is a file, as a daemon's is, it gets no colours.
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
    let shown = fmt::layer().with_ansi(ansi).with_writer(std::io::stderr).with_filter(filter);
    let buffer = buffer.map(|log| {
        let layer =
            fmt::layer().with_ansi(false).with_target(false).with_writer(move || log.clone());
        layer.with_filter(EnvFilter::new(BUFFER_FILTER))
    });
    // A second start (in tests) finds the first one's subscriber in place.
    let _ = tracing_subscriber::registry().with(shown).with(buffer).try_init();
}
