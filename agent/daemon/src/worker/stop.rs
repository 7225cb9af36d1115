//! Stops a worker through its shim, and kills a shim that is unresponsive.

use std::sync::Arc;
use std::time::{Duration, Instant};

use runyard_runtime::{WorkerDir, WorkerDirState, WorkerError};

use super::{WorkerHandle, checkpoints};
use crate::fault::{WorkerFailure, blocking};
use crate::state_dir::AgentPaths;

/// Interval between retries of an unacknowledged stop request.
const STOP_RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// A shim is unresponsive after this many consecutive timeouts. A single timeout proves nothing,
/// since the agent or the machine may have been paused.
const UNANSWERED_STOPS_MAX: u32 = 5;

/// Asks a worker's shim to stop it, retrying until the shim acknowledges. An unresponsive shim, for
/// example one whose binary is on a dead file server, is eventually killed.
pub(crate) async fn stop(paths: &AgentPaths, job: &Arc<WorkerHandle>, grace_ms: u64) {
    let save_ms = job.save_ms().min(grace_ms);
    if save_ms > 0 {
        checkpoints::save_and_exit(paths, job, Duration::from_millis(save_ms)).await;
    }
    checkpoints::note_termination(paths, job);
    let (grace, mut silence) =
        (Duration::from_millis(grace_ms - save_ms), UnansweredCalls::default());
    loop {
        let fault = match job.shim(paths) {
            Ok(None) => return,
            Ok(Some(worker)) => match blocking(move || Ok(silence.after(&worker, grace))).await {
                Ok((_, Ok(()))) => return,
                Ok((now, Err(error))) => {
                    silence = now;
                    WorkerFailure::with_cause_chain(&error)
                }
                Err(fault) => fault,
            },
            Err(error) => WorkerFailure::with_cause_chain(&error),
        };
        tracing::warn!(worker = %job.key, reason = fault.reason, "failed to stop worker; retrying");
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
    /// Sends one stop request, and returns the updated count with the result.
    fn after(mut self, worker: &WorkerDir, grace: Duration) -> (Self, Result<(), WorkerError>) {
        let said = self.say(worker, grace);
        (self, said)
    }

    fn say(&mut self, worker: &WorkerDir, grace: Duration) -> Result<(), WorkerError> {
        // If the stage has finished, its shim is already cleaning up and needs no request.
        if worker.state()? != WorkerDirState::Running {
            return Ok(());
        }
        let begun = Instant::now();
        let Err(error) = worker.stop(grace) else { return Ok(()) };
        self.note(&error, begun);
        let Some(deaf) = self.deaf(grace, Instant::now()) else { return Err(error) };
        let seconds = deaf.as_secs();
        let why = format!(
            "killed after not responding to a stop request for {seconds} s; check whether the file system \
             that holds its executable is hung"
        );
        if !worker.kill(&why)? {
            return Err(error);
        }
        tracing::warn!(worker = worker.uid(), seconds, "killed unresponsive shim");
        Ok(())
    }

    /// Records the error of a request that was sent at `begun`.
    fn note(&mut self, error: &WorkerError, begun: Instant) {
        match error {
            WorkerError::Silent { .. } => {
                self.calls += 1;
                self.since.get_or_insert(begun);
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
    fn deaf(&self, grace: Duration, now: Instant) -> Option<Duration> {
        let long = now.duration_since(self.since?);
        (self.calls >= UNANSWERED_STOPS_MAX && long >= grace).then_some(long)
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    const GRACE: Duration = Duration::from_secs(30);

    fn silent() -> WorkerError {
        let source = io::ErrorKind::WouldBlock.into();
        WorkerError::Silent { uid: "w".into(), command: "stop 0".into(), source }
    }

    fn after(errors: impl IntoIterator<Item = WorkerError>, begun: Instant) -> UnansweredCalls {
        let mut silence = UnansweredCalls::default();
        errors.into_iter().for_each(|error| silence.note(&error, begun));
        silence
    }

    #[test]
    fn f33_shim_is_unresponsive_after_unanswered_stops_and_grace_period() {
        let begun = Instant::now();
        let silence = after((0..UNANSWERED_STOPS_MAX).map(|_| silent()), begun);
        assert_eq!(silence.deaf(GRACE, begun + GRACE / 2), None, "the stage has its grace");
        assert_eq!(silence.deaf(GRACE, begun + GRACE), Some(GRACE));
    }

    #[test]
    fn f33_host_pause_or_agent_errors_do_not_mark_shim_unresponsive() {
        let (begun, day) = (Instant::now(), Duration::from_secs(86_400));
        assert_eq!(after([silent()], begun).deaf(GRACE, begun + day), None);
        let own = || WorkerError::Io(io::Error::from_raw_os_error(nix::libc::EMFILE));
        let errors = (0..100).map(|_| own()).chain([silent()]);
        assert_eq!(after(errors, begun).deaf(GRACE, begun + day), None);
        let refused =
            WorkerError::Refused { uid: "w".into(), command: "stop 0".into(), why: "no".into() };
        let errors = (1..UNANSWERED_STOPS_MAX).map(|_| silent()).chain([refused, silent()]);
        assert_eq!(after(errors, begun).deaf(GRACE, begun + day), None, "it spoke");
    }
}
