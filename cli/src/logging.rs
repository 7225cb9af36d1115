//! Sets up the binary's own log on stderr, controlled by `-v` or `RUNYARD_LOG`.

use std::io::IsTerminal as _;

use clap::ValueEnum as _;
use runyard_output::{ColorChoice, color_enabled};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Layer, Registry, fmt};

/// Starts logging for a CLI command. By default only errors are logged.
pub(crate) fn start_logging(verbose: u8, color: Option<ColorChoice>) {
    // A second call, in tests, fails because a subscriber is already installed.
    let _ = tracing_subscriber::registry().with(stderr_layer(verbose, color)).try_init();
}

/// Returns the layer that writes to stderr. By default there is no colour if stderr is a file, as
/// it is for a daemon.
pub(crate) fn stderr_layer(verbose: u8, color: Option<ColorChoice>) -> impl Layer<Registry> {
    let default = match verbose {
        // The verifier logs each refused certificate, which the command's own error explains.
        0 => "error,rustls_platform_verifier=off",
        1 => "info,h2=warn,hyper=warn,rustls=warn",
        _ => "debug,h2=info,hyper=info,rustls=info",
    };
    let filter = EnvFilter::try_from_env("RUNYARD_LOG").unwrap_or_else(|_| EnvFilter::new(default));

    let var = |name: &str| std::env::var(name).ok();
    let from_environment = || ColorChoice::from_str(&var("RUNYARD_COLOR")?, true).ok();
    let choice = color.or_else(from_environment).unwrap_or_default();
    let ansi = color_enabled(choice, std::io::stderr().is_terminal(), var);

    fmt::layer().with_ansi(ansi).with_writer(std::io::stderr).with_filter(filter)
}
