//! Records how much of a worker's log and metrics has been sealed into the blob store.
//!
//! A `manifest` lists the sealed segments. An attempt is *settled* once it has ended, its workers
//! are released and their logs are complete.

use crate::command::{SealChannel, SealSegment};
use crate::entity::WorkerPhase;
use crate::error::CommandError;
use crate::state::{CommandReply, State};

impl State {
    /// Applies `SealSegment`. Logs belong to their attempt, so a node may seal them even if the
    /// attempt is no longer current.
    pub(crate) fn seal_segment(
        &mut self,
        command: &SealSegment,
    ) -> Result<CommandReply, CommandError> {
        let (attempt, worker) = self
            .worker(&command.worker)
            .ok_or_else(|| CommandError::not_found("worker", &command.worker))?;
        if worker.node != command.node {
            return Err(CommandError::Denied {
                what: format!("worker {} is not on node {}", command.worker, command.node),
            });
        }

        let sealed = match command.channel {
            SealChannel::Log => &worker.log,
            SealChannel::Metrics => &worker.metrics,
        };
        if command.to < command.from || command.from != sealed.sealed_to {
            return Err(CommandError::precondition(format!(
                "worker {} is sealed up to offset {}; cannot seal the range {} to {}",
                command.worker, sealed.sealed_to, command.from, command.to
            )));
        }
        // While the attempt is live, a worker that was abandoned before it started may still be
        // started by a restarted agent, and then has a log after all.
        if sealed.complete && command.to > sealed.sealed_to && attempt.outcome.is_some() {
            return Err(CommandError::precondition(format!(
                "the stream of worker {} ended at offset {}; cannot append to it",
                command.worker, sealed.sealed_to
            )));
        }

        // An empty, incomplete seal reopens the log. This covers a failed start that reported an
        // empty log, followed by a successful start that was not reported before the attempt was
        // abandoned. A released worker writes nothing more, even if others in its gang are still
        // running.
        let may_write = attempt.outcome.is_none() || worker.phase != WorkerPhase::Released;
        let is_reopened = command.from == command.to
            && !command.complete
            && may_write
            && self.version_supports_log_reopening()
            && self.unsettled_attempts.contains(&command.worker.attempt);

        self.update_worker(&command.worker, |worker| {
            let sealed = match command.channel {
                SealChannel::Log => &mut worker.log,
                SealChannel::Metrics => &mut worker.metrics,
            };
            sealed.complete = command.complete
                || (sealed.complete && sealed.sealed_to == command.to && !is_reopened);
            sealed.sealed_to = command.to;
            if command.manifest.is_some() {
                sealed.manifest = command.manifest;
            }
        })?;

        self.mark_settled_if_done(&command.worker.attempt);
        Ok(CommandReply::Sealed(command.to))
    }
}
