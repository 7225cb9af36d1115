//! Stops a worker through its shim, and kills a shim that is unresponsive.

use std::sync::Arc;
use std::time::{Duration, Instant};

use runyard_runtime::{WorkerDir, WorkerDirState, WorkerError};
use runyard_transport::task::blocking;

use super::{WorkerContext, WorkerHandle};
use crate::checkpoints;
use crate::fault::WorkerFailure;

/// Interval between retries of an unacknowledged stop request.
const STOP_RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// A shim is unresponsive after this many consecutive timeouts. A single timeout proves nothing,
/// since the agent or the machine may have been paused.
const UNANSWERED_STOPS_MAX: u32 = 5;

/// Asks a worker's shim to stop it, retrying until the shim acknowledges. An unresponsive shim, for
/// example one whose binary is on a dead file server, is eventually killed.
pub(crate) async fn stop(ctx: &WorkerContext, handle: &Arc<WorkerHandle>, grace_ms: u64) {
    let checkpoint_ctx = ctx.checkpoint_context(handle);
    let save_ms = handle.checkpoint_grace_ms().min(grace_ms);
    if save_ms > 0 {
        checkpoints::request_save_and_exit(&checkpoint_ctx, Duration::from_millis(save_ms)).await;
    } else {
        checkpoints::wait_for_last_save(&checkpoint_ctx).await;
    }
    checkpoints::record_termination(&checkpoint_ctx);

    let grace = Duration::from_millis(grace_ms - save_ms);
    let mut unanswered = UnansweredCalls::default();
    loop {
        let fault = match handle.open_shim_dir(&ctx.paths) {
            Ok(None) => return,
            Ok(Some(shim_dir)) => {
                let request =
                    blocking(move || (unanswered.request_stop(&shim_dir, grace), unanswered));
                match request.await {
                    Ok((Ok(()), _)) => return,
                    Ok((Err(error), updated)) => {
                        unanswered = updated;
                        WorkerFailure::system_error_from(&error)
                    }
                    Err(error) => error.into(),
                }
            }
            Err(error) => WorkerFailure::system_error_from(&error),
        };
        tracing::warn!(worker = %handle.key, reason = fault.reason, "failed to stop worker; retrying");
        tokio::time::sleep(STOP_RETRY_INTERVAL).await;
    }
}

/// Counts a shim's consecutive unanswered requests.
#[derive(Debug, Clone, Copy, Default)]
struct UnansweredCalls {
    calls: u32,
    /// When the first unanswered request was sent.
    since: Option<Instant>,
}

impl UnansweredCalls {
    /// Sends one stop request, and kills the shim if it has been unresponsive for too long.
    fn request_stop(&mut self, shim_dir: &WorkerDir, grace: Duration) -> Result<(), WorkerError> {
        // If the stage has finished, its shim is already cleaning up and needs no request.
        if shim_dir.state()? != WorkerDirState::Running {
            return Ok(());
        }

        let sent_at = Instant::now();
        let Err(error) = shim_dir.stop(grace) else { return Ok(()) };
        self.record_error(&error, sent_at);
        let Some(unresponsive_for) = self.unresponsive_for(grace, Instant::now()) else {
            return Err(error);
        };

        let seconds = unresponsive_for.as_secs();
        let reason = format!(
            "killed after not responding to a stop request for {seconds} s; check whether the file system \
             that holds its executable is hung"
        );
        if !shim_dir.kill_shim(&reason)? {
            return Err(error);
        }
        tracing::warn!(worker = shim_dir.uid(), seconds, "killed unresponsive shim");
        Ok(())
    }

    /// Records the error of a request that was sent at `sent_at`.
    fn record_error(&mut self, error: &WorkerError, sent_at: Instant) {
        match error {
            WorkerError::Unresponsive { .. } => {
                self.calls += 1;
                self.since.get_or_insert(sent_at);
            }
            // A refusal shows that the shim is responsive.
            WorkerError::Refused { .. } => *self = Self::default(),
            // A local error, such as running out of descriptors, says nothing about the shim.
            WorkerError::Io(_)
            | WorkerError::Spec { .. }
            | WorkerError::Status { .. }
            | WorkerError::Alive { .. } => {}
        }
    }

    /// Returns how long the shim has been unresponsive, if that is long enough to kill it. The
    /// stage gets its full grace period even though it was never signalled.
    fn unresponsive_for(&self, grace: Duration, now: Instant) -> Option<Duration> {
        let elapsed = now.duration_since(self.since?);
        (self.calls >= UNANSWERED_STOPS_MAX && elapsed >= grace).then_some(elapsed)
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    const GRACE: Duration = Duration::from_secs(30);

    fn timeout_error() -> WorkerError {
        let source = io::ErrorKind::WouldBlock.into();
        WorkerError::Unresponsive { uid: "w".into(), command: "stop 0".into(), source }
    }

    fn calls_after_errors(
        errors: impl IntoIterator<Item = WorkerError>,
        sent_at: Instant,
    ) -> UnansweredCalls {
        let mut unanswered = UnansweredCalls::default();
        errors.into_iter().for_each(|error| unanswered.record_error(&error, sent_at));
        unanswered
    }

    #[test]
    fn f33_shim_is_unresponsive_after_unanswered_stops_and_grace_period() {
        let sent_at = Instant::now();
        let unanswered =
            calls_after_errors((0..UNANSWERED_STOPS_MAX).map(|_| timeout_error()), sent_at);
        assert_eq!(
            unanswered.unresponsive_for(GRACE, sent_at + GRACE / 2),
            None,
            "the stage has its grace"
        );
        assert_eq!(unanswered.unresponsive_for(GRACE, sent_at + GRACE), Some(GRACE));
    }

    #[test]
    fn f33_host_pause_or_agent_errors_do_not_mark_shim_unresponsive() {
        let (sent_at, day) = (Instant::now(), Duration::from_secs(86_400));
        assert_eq!(
            calls_after_errors([timeout_error()], sent_at).unresponsive_for(GRACE, sent_at + day),
            None
        );
        let local_error = || WorkerError::Io(io::Error::from_raw_os_error(nix::libc::EMFILE));
        let errors = (0..100).map(|_| local_error()).chain([timeout_error()]);
        assert_eq!(
            calls_after_errors(errors, sent_at).unresponsive_for(GRACE, sent_at + day),
            None
        );
        let refused =
            WorkerError::Refused { uid: "w".into(), command: "stop 0".into(), reason: "no".into() };
        let errors =
            (1..UNANSWERED_STOPS_MAX).map(|_| timeout_error()).chain([refused, timeout_error()]);
        assert_eq!(
            calls_after_errors(errors, sent_at).unresponsive_for(GRACE, sent_at + day),
            None,
            "it spoke"
        );
    }
}
