//! Stopping a worker's shim, and what is done about one that hears nothing.

use std::sync::Arc;
use std::time::{Duration, Instant};

use runyard_runtime::{WorkerDir, WorkerDirState, WorkerError};

use super::{WorkerHandle, checkpoints};
use crate::fault::{WorkerFailure, blocking};
use crate::state_dir::AgentPaths;

/// Until a stop that a shim did not hear is said again.
const STOP_RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// A shim that has left so many calls without an answer, one after another, hears nothing. One alone proves nothing:
/// the agent, or the machine, may have stood still just then.
const UNANSWERED_STOPS_MAX: u32 = 5;

/// Asks a worker's shim to stop it, until it has heard. One that hears nothing, as while its program's file server is
/// gone, is killed in the end.
pub(crate) async fn stop(paths: &AgentPaths, job: &Arc<WorkerHandle>, grace_ms: u64) {
    let save_ms = job.save_ms().min(grace_ms);
    if save_ms > 0 {
        checkpoints::save_and_exit(paths, job, Duration::from_millis(save_ms)).await;
    }
    let (grace, mut silence) =
        (Duration::from_millis(grace_ms - save_ms), UnansweredCalls::default());
    loop {
        let fault = match job.shim(paths) {
            Ok(None) => return,
            Ok(Some(worker)) => match blocking(move || Ok(silence.after(&worker, grace))).await {
                Ok((_, Ok(()))) => return,
                Ok((now, Err(error))) => {
                    silence = now;
                    WorkerFailure::caused(&error)
                }
                Err(fault) => fault,
            },
            Err(error) => WorkerFailure::caused(&error),
        };
        tracing::warn!(worker = %job.key, reason = fault.reason, "it can't be stopped yet");
        tokio::time::sleep(STOP_RETRY_INTERVAL).await;
    }
}

/// Calls that a shim has left without an answer, one after another.
#[derive(Debug, Clone, Copy, Default)]
struct UnansweredCalls {
    calls: u32,
    /// When the first of them began.
    since: Option<Instant>,
}

impl UnansweredCalls {
    /// Says the stop once more, and what has become of the silence by that.
    fn after(mut self, worker: &WorkerDir, grace: Duration) -> (Self, Result<(), WorkerError>) {
        let said = self.say(worker, grace);
        (self, said)
    }

    fn say(&mut self, worker: &WorkerDir, grace: Duration) -> Result<(), WorkerError> {
        // One that has finished is cleared away by its shim, and there is nothing else to ask of that.
        if worker.state()? != WorkerDirState::Running {
            return Ok(());
        }
        let begun = Instant::now();
        let Err(error) = worker.stop(grace) else { return Ok(()) };
        self.note(&error, begun);
        let Some(deaf) = self.deaf(grace, Instant::now()) else { return Err(error) };
        let seconds = deaf.as_secs();
        let why = format!(
            "it was asked to stop, did not answer for {seconds} s, and was killed; does the file system of its program answer?"
        );
        if !worker.kill(&why)? {
            return Err(error);
        }
        tracing::warn!(worker = worker.uid(), seconds, "its shim did not answer and was killed");
        Ok(())
    }

    /// Counts a call that began at `begun` and ended so.
    fn note(&mut self, error: &WorkerError, begun: Instant) {
        match error {
            WorkerError::Silent { .. } => {
                self.calls += 1;
                self.since.get_or_insert(begun);
            }
            // It speaks.
            WorkerError::Refused { .. } => *self = Self::default(),
            // What went wrong on our side, as when there is no descriptor left, says nothing of the shim.
            WorkerError::Io(_)
            | WorkerError::Spec { .. }
            | WorkerError::Status { .. }
            | WorkerError::Alive { .. } => {}
        }
    }

    /// How long it has heard nothing, if that is too long: the stage had its grace, though nobody told it.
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
    fn f33_a_shim_is_deaf_after_several_calls_and_the_grace() {
        let begun = Instant::now();
        let silence = after((0..UNANSWERED_STOPS_MAX).map(|_| silent()), begun);
        assert_eq!(silence.deaf(GRACE, begun + GRACE / 2), None, "the stage has its grace");
        assert_eq!(silence.deaf(GRACE, begun + GRACE), Some(GRACE));
    }

    #[test]
    fn f33_neither_a_pause_of_the_machine_nor_the_agents_own_errors_make_a_shim_deaf() {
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
