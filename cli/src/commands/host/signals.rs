//! Turns SIGINT, SIGTERM and SIGHUP into a cancellation token.

use runyard_errors::{CliErrorKind, ErrorContext as _, Result};
use runyard_transport::task;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

/// Returns a token that the first SIGINT, SIGTERM or SIGHUP cancels. Later signals are ignored,
/// unless `impatient` is set: then the third exits the process immediately.
pub(crate) fn stop_on_signals(impatient: bool) -> Result<CancellationToken> {
    let failed = || "failed to install signal handlers".to_owned();
    let mut interrupt = signal(SignalKind::interrupt()).context(CliErrorKind::Failed, failed)?;
    let mut terminate = signal(SignalKind::terminate()).context(CliErrorKind::Failed, failed)?;
    let mut hangup = signal(SignalKind::hangup()).context(CliErrorKind::Failed, failed)?;
    let stop = CancellationToken::new();
    let told = stop.clone();
    drop(task::spawn("signals", async move {
        for round in 0.. {
            // Cancel-safe: an unreceived signal stays pending in its stream.
            let name = tokio::select! {
                _ = interrupt.recv() => "SIGINT",
                _ = terminate.recv() => "SIGTERM",
                _ = hangup.recv() => "SIGHUP",
            };
            tracing::info!(signal = name, "stopping");
            told.cancel();
            if impatient && round >= SIGNALS_IGNORED {
                std::process::exit(130);
            }
        }
    }));
    Ok(stop)
}

/// Number of signals tolerated before a forced exit. A graceful shutdown has its own timeouts.
const SIGNALS_IGNORED: u32 = 2;
