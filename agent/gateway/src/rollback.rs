//! Automatic rollback: feeds request outcomes to the error monitors and acts when one crosses its
//! threshold.

use std::sync::atomic::Ordering;

use crate::deployment::{Deployment, DeploymentState, affected};
use crate::latch::RollbackLatch;
use crate::revision::Revision;
use crate::traffic_split::TrafficShares;

impl Deployment {
    /// Updates the error monitors with the outcome of a request that was routed with `shares`.
    pub(crate) fn observe(&self, from: u32, shares: &TrafficShares, is_error: bool) {
        // While traffic is split, only errors are informative.
        if !is_error && shares.of(from) < 1.0 {
            return;
        }
        let mut state = self.lock();
        let serving = state.serving();
        let baseline = state.baseline(from);
        let mut crossed = Vec::new();
        for (&number, watch) in &mut state.watches {
            let share = shares.of(number);
            // The fallback revision is not judged while it shares traffic with canaries.
            if (number != serving || share >= 1.0) && watch.observe(from, share, is_error, baseline)
            {
                crossed.push((number, share));
            }
        }
        for (number, share) in crossed {
            self.roll_back(&mut state, number, share);
        }
    }

    /// Immediately and permanently takes all traffic away from a revision. If there is no revision
    /// to roll back to, logs one warning instead.
    fn roll_back(&self, state: &mut DeploymentState, number: u32, share: f64) {
        let to = state.serving();
        let target = state.revisions.get(&to).filter(|entry| to != number && !entry.leaving);
        let target = target.is_some_and(|entry| entry.revision.was_ready());
        let (Some(entry), Some(watch)) =
            (state.revisions.get(&number), state.watches.get_mut(&number))
        else {
            return;
        };
        if !target {
            if watch.should_warn_once() {
                tracing::warn!(
                    deployment = %self.name, revision = number, reason = watch.reason(share),
                    "error threshold exceeded, but there is no revision to roll back to"
                );
                self.changed();
            }
            return;
        }
        let latch = RollbackLatch {
            project: self.project.clone(),
            deployment: self.name.clone(),
            revision: number,
            to,
            reason: watch.reason(share),
            affected: affected(&entry.revision),
        };
        tracing::warn!(
            deployment = %self.name, revision = number, to, reason = latch.reason,
            affected = latch.affected, "rolled back"
        );
        state.latch = Some(latch.clone());
        // Shift the traffic first, then persist. The rollback is reported only after both.
        self.rearrange(state);
        self.shared.latches.set(latch);
    }
}

impl DeploymentState {
    /// Returns the errors and requests of the revision before `number`. Uses the route's counts or
    /// this gateway's, whichever cover more requests.
    fn baseline(&self, number: u32) -> (u64, u64) {
        let routed = self.revisions.get(&number).map_or((0, 0), |entry| entry.baseline);
        let before = self.serving();
        let own = self.revisions.get(&before).filter(|_| before < number);
        let own = own.map_or((0, 0), |entry| counts(&entry.revision));
        if own.1 > routed.1 { own } else { routed }
    }
}

fn counts(revision: &Revision) -> (u64, u64) {
    let counters = &revision.counters;
    (counters.errors.load(Ordering::Relaxed), counters.requests.load(Ordering::Relaxed))
}
