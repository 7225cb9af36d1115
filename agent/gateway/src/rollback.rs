//! Automatic rollback: feeds finished requests to the watch, whose statistical tests compare a
//! revision with its predecessor, and acts when a test crosses its threshold.
//!
//! A *latch* is the gateway's durable record of a rollback, which keeps traffic off the revision.

use crate::deployment::{Deployment, affected_requests};
use crate::latch::RollbackLatch;
use crate::watch::{Observation, RequestEnd};

impl Deployment {
    /// Records the end of a request, which may cause a rollback. The state must not be locked.
    pub(crate) fn observe(&self, observation: Observation, end: RequestEnd<'_>) {
        for regressed_revision in self.watch.finish_observation(observation, end) {
            self.roll_back_or_alarm(regressed_revision);
        }
    }

    /// Immediately and permanently takes all traffic away from a revision whose test has crossed.
    /// If there is no revision to roll back to, raises its alarm instead.
    pub(crate) fn roll_back_or_alarm(&self, number: u32) {
        let mut state = self.lock();
        let fallback = state.fallback_revision();
        let is_out_of_service =
            number < fallback || number > fallback && !state.is_newer_than_rollbacks(number);
        if is_out_of_service {
            return;
        }

        let target =
            state.revisions.get(&fallback).filter(|entry| fallback != number && !entry.is_draining);
        if !target.is_some_and(|entry| entry.revision.was_ever_ready()) {
            if let Some(reason) = self.watch.raise_alarm(number) {
                tracing::warn!(
                    deployment = %self.name, revision = number, reason,
                    "watch threshold exceeded, but there is no revision to roll back to"
                );
                self.notify_changed();
            }
            return;
        }

        let (Some(entry), Some(reason)) =
            (state.revisions.get(&number), self.watch.crossing_reason(number))
        else {
            return;
        };
        let latch = RollbackLatch {
            project: self.project.clone(),
            deployment: self.name.clone(),
            revision: number,
            fallback,
            reason,
            affected: affected_requests(&entry.revision),
        };
        tracing::warn!(
            deployment = %self.name, revision = number, to = fallback, reason = latch.reason,
            affected = latch.affected, "rolled back"
        );

        state.latch = Some(latch.clone());
        // Shift the traffic first, then persist. The rollback is reported only after both.
        self.publish_split(&mut state);
        self.gateway_context.latches.set(latch);
    }
}
