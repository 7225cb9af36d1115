//! Which replicas a revision should run.
//!
//! Replicas are tasks with an index. A revision wants the first ones in its `replica_order`, and one
//! more while a replica is being replaced. A replacement then swaps places with the replica that it
//! replaces, so indexes are reused and never exceed the number of replicas.

use runyard_pipeline_model::Autoscale;
use serde::{Deserialize, Serialize};

use super::{Attempt, Revision, RevisionSpec, Task, WorkerPhase};

/// The most replicas that a revision can have, as in a pipeline file.
pub const REPLICAS_MAX: u32 = 1_000;

/// What a pipeline file says under `replicas`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevisionSize {
    /// The fixed number, or the one with which an autoscaled revision starts.
    pub replicas: u32,
    pub autoscale: Option<Autoscale>,
}

impl RevisionSpec {
    /// Returns the size with which the revision was created.
    pub fn size(&self) -> RevisionSize {
        RevisionSize { replicas: self.replicas, autoscale: self.options.autoscale }
    }
}

impl Revision {
    /// Returns the size that a pipeline last asked for.
    pub fn size(&self) -> RevisionSize {
        self.progress.size.unwrap_or_else(|| self.spec.size())
    }

    /// Returns the rule by which the number of replicas follows the load, if it does.
    pub fn autoscale(&self) -> Option<Autoscale> {
        self.size().autoscale
    }

    /// Returns the number of replicas that a user has set with `deploy scale`.
    pub fn manual_replicas(&self) -> Option<u32> {
        self.autoscale().map_or(self.progress.replicas, |_| None)
    }

    /// Returns how many replicas the revision needs for its rollout, whatever the load.
    pub fn initial_replicas(&self) -> u32 {
        self.manual_replicas().unwrap_or(self.size().replicas)
    }

    /// Returns how many replicas should run while the revision has any, not counting a replacement.
    pub fn wanted_replicas(&self) -> u32 {
        let chosen = self.progress.replicas.unwrap_or(self.size().replicas);
        // The number can be lowered after replicas were yielded.
        chosen.saturating_sub(self.progress.yielded_replicas).max(chosen.min(1))
    }

    /// Returns the indexes of the replicas that should run, with that of a replacement last.
    pub fn wanted_indexes(&self) -> impl Iterator<Item = u32> {
        (0..self.wanted_positions()).map(|position| self.index_at(position))
    }

    /// Returns `false` for a replica that was removed by scaling, yielded or replaced.
    pub fn wants_replica(&self, replica: &Task) -> bool {
        self.position_of(replica.replica_index()) < self.wanted_positions()
    }

    /// Returns the index of the additional replica that is to replace `progress.replacing`.
    pub fn replacement_index(&self) -> Option<u32> {
        self.progress.replacing.map(|_| self.index_at(self.wanted_replicas()))
    }

    /// Returns a replica's place in the order. Scaling down stops the last ones.
    pub fn position_of(&self, index: u32) -> u32 {
        let position = self.progress.replica_order.iter().position(|listed| *listed == index);
        position.map_or(index, |position| position as u32)
    }

    /// Returns whether a user has asked to restart the replica's running attempt.
    pub fn must_restart(&self, replica: &Task) -> bool {
        let attempt = self.progress.attempts_to_restart.get(&replica.replica_index());
        attempt == Some(&replica.newest_attempt_number())
            && replica.running_attempt().is_some()
            && self.wants_replica(replica)
    }

    /// Returns whether the replica's newest attempt has passed its agent's readiness check, or
    /// needs none.
    pub fn has_passed_ready_check(&self, replica: &Task) -> bool {
        let ready_attempt = self.progress.ready_attempts.get(&replica.replica_index());
        self.spec.options.ready_check.is_none()
            || ready_attempt == Some(&replica.newest_attempt_number())
    }

    /// Returns the order in which the replacement has taken the place of the replica `replaced`.
    pub(crate) fn order_after_replacing(&self, replaced: u32) -> Vec<u32> {
        let (from, to) = (self.position_of(replaced), self.wanted_replicas());
        let length = (self.progress.replica_order.len() as u32).max(from.max(to) + 1);

        let mut order: Vec<u32> = (0..length).map(|position| self.index_at(position)).collect();
        order.swap(from as usize, to as usize);
        order
    }

    fn wanted_positions(&self) -> u32 {
        self.wanted_replicas() + u32::from(self.progress.replacing.is_some())
    }

    pub(crate) fn index_at(&self, position: u32) -> u32 {
        self.progress.replica_order.get(position as usize).copied().unwrap_or(position)
    }
}

impl Task {
    /// Returns the index of a task that is a replica.
    pub fn replica_index(&self) -> u32 {
        self.key.index.unwrap_or(0)
    }

    /// Returns the newest attempt if it runs and has not been asked to stop.
    pub fn running_attempt(&self) -> Option<&Attempt> {
        self.attempts.last().filter(|attempt| {
            attempt.outcome.is_none()
                && attempt.stop.is_none()
                && attempt.workers.iter().all(|worker| worker.phase == WorkerPhase::Running)
        })
    }
}
