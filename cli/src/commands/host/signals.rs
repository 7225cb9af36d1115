//! Turns SIGINT, SIGTERM and SIGHUP into a cancellation token.

use runyard_errors::{CliErrorKind, ErrorContext as _, Result};
use runyard_transport::task;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

/// Returns a token that the first SIGINT, SIGTERM or SIGHUP cancels. Later signals are ignored,
/// unless `allows_forced_exit` is set: then the third exits the process immediately.
pub(crate) fn stop_on_signals(allows_forced_exit: bool) -> Result<CancellationToken> {
    stop_or_drain_on_signals(allows_forced_exit, None)
}

/// Like [`stop_on_signals`], but SIGTERM cancels `drain` instead, if there is one.
pub(crate) fn stop_or_drain_on_signals(
    allows_forced_exit: bool,
    drain: Option<CancellationToken>,
) -> Result<CancellationToken> {
    let error_message = || "failed to install signal handlers".to_owned();
    let mut interrupt =
        signal(SignalKind::interrupt()).context(CliErrorKind::Failed, error_message)?;
    let mut terminate =
        signal(SignalKind::terminate()).context(CliErrorKind::Failed, error_message)?;
    let mut hangup = signal(SignalKind::hangup()).context(CliErrorKind::Failed, error_message)?;

    let stop = CancellationToken::new();
    let (trigger, on_terminate) = (stop.clone(), drain.unwrap_or_else(|| stop.clone()));
    drop(task::spawn("signals", async move {
        for earlier_signals in 0.. {
            // Cancel-safe: an unreceived signal stays pending in its stream.
            let (name, token) = tokio::select! {
                _ = interrupt.recv() => ("SIGINT", &trigger),
                _ = terminate.recv() => ("SIGTERM", &on_terminate),
                _ = hangup.recv() => ("SIGHUP", &trigger),
            };
            tracing::info!(signal = name, "stopping");
            token.cancel();
            if allows_forced_exit && earlier_signals >= SIGNALS_BEFORE_FORCED_EXIT {
                std::process::exit(130);
            }
        }
    }));
    Ok(stop)
}

/// Number of signals tolerated before a forced exit. A graceful shutdown has its own timeouts.
const SIGNALS_BEFORE_FORCED_EXIT: u32 = 2;
