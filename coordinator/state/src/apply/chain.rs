//! Prefetched placement: chains of attempts that wait on a node to inherit another attempt's
//! allocation.
//!
//! Releasing an allocation takes one commit and reusing it takes another, so short tasks would
//! spend most of their time between the two. To avoid that, some attempts are placed in advance,
//! each behind an equivalent attempt. A waiting attempt holds no resources and inherits its
//! predecessor's allocation when that is released. If it is released first, its predecessor and
//! successor are linked directly.

use runyard_types::{AttemptKey, Cause, NodeName, Parent, TaskKey};

use crate::command::Placement;
use crate::entity::{Attempt, StageProgress, Task};
use crate::error::CommandError;
use crate::state::{ApplyContext, State};

/// Maximum number of attempts that may wait in a chain for one allocation. The leader chooses the
/// actual length, chaining only as many attempts as will finish shortly.
pub const PREFETCH_CHAIN_MAX: usize = 16;

impl State {
    /// Checks that `placement` may wait for the allocation of `predecessor`. The caller has already
    /// checked the node and devices.
    pub(super) fn check_prefetch_placement(
        &self,
        task: &Task,
        placement: &Placement,
        predecessor: &AttemptKey,
    ) -> Result<(), CommandError> {
        let key = &task.key;
        let refuse = |reason: String| {
            Err(CommandError::precondition(format!(
                "task {key} cannot wait for the allocation of {predecessor}: {reason}"
            )))
        };

        // The new attempt would supersede the lost one, which may still be running, without having
        // an allocation itself.
        if self.replaceable_tasks.contains_key(key) {
            return refuse(
                "the replacement for an attempt on a lost node needs its own allocation".to_owned(),
            );
        }
        let [worker] = placement.workers.as_slice() else {
            return refuse("the task is a gang".to_owned());
        };

        let (predecessor_task, predecessor_attempt) = self
            .attempt(predecessor)
            .ok_or_else(|| CommandError::not_found("attempt", predecessor))?;
        let Some(node) = self.nodes.get(&worker.node).filter(|node| node.supports_prefetch) else {
            return refuse(format!("the agent on {} does not support prefetching", worker.node));
        };
        let [predecessor_worker] = predecessor_attempt.workers.as_slice() else {
            return refuse("that attempt is a gang".to_owned());
        };
        if predecessor_worker.node != worker.node {
            return refuse(format!("that attempt is on {}", predecessor_worker.node));
        }
        if predecessor.task.parent != key.parent || key.run().is_none() {
            return refuse("that attempt belongs to another stage".to_owned());
        }
        if predecessor_task.resources != task.resources || task.resources.gpu.count > 0 {
            return refuse("their resources differ or include devices".to_owned());
        }
        if let Some(next) = node.prefetch_successors.get(predecessor) {
            return refuse(format!("{next} is already waiting for it"));
        }

        let mut chain_length = 1;
        let mut current = predecessor_attempt;
        loop {
            let is_unkillable = current.workers.iter().any(|worker| worker.wedged.is_some());
            if current.is_released()
                || current.outcome.is_some()
                || current.stop.is_some()
                || is_unkillable
            {
                return refuse("that attempt is stopping or has ended".to_owned());
            }

            let Some(earlier) = &current.predecessor else { return Ok(()) };
            chain_length += 1;
            if chain_length > PREFETCH_CHAIN_MAX {
                return refuse(format!("{PREFETCH_CHAIN_MAX} attempts are already waiting for it"));
            }
            (_, current) =
                self.attempt(earlier).ok_or_else(|| CommandError::not_found("attempt", earlier))?;
        }
    }

    /// Unlinks a released attempt from its chain and passes its allocation, if any, to its
    /// successor. Returns `true` if the caller has nothing to free, because the successor took the
    /// allocation or the attempt never had one.
    pub(super) fn pass_allocation_to_successor(
        &mut self,
        node: &NodeName,
        released: &AttemptKey,
    ) -> bool {
        let predecessor =
            self.attempt(released).and_then(|(_, attempt)| attempt.predecessor.clone());
        let Ok(stored_node) = self.node_mut(node) else { return false };
        let successor = stored_node.prefetch_successors.remove(released);
        if let Some(predecessor) = &predecessor {
            stored_node.prefetch_successors.remove(predecessor);
            if let Some(successor) = &successor {
                stored_node.prefetch_successors.insert(predecessor.clone(), successor.clone());
            }
        }

        let Some(successor) = successor else { return predecessor.is_some() };
        let wall = self.clock.wall;
        let elapsed = self.elapsed_if_version_records_it();
        let inherits_allocation = predecessor.is_none();
        let Ok(task) = self.task_mut(&successor.task) else { return true };
        let Some(attempt) = task.attempt_mut(successor.number) else {
            return true;
        };

        attempt.predecessor = predecessor;
        if inherits_allocation && attempt.outcome.is_none() {
            attempt.may_start = true;
            attempt.placed_at = wall;
            attempt.placed_at_elapsed = elapsed;
        }
        true
    }

    /// Asks all prefetched attempts on `node` to stop, so that their tasks are requeued.
    pub(super) fn requeue_prefetched_attempts(
        &mut self,
        ctx: &mut ApplyContext,
        node: &NodeName,
        reason: &str,
    ) {
        let Some(stored_node) = self.nodes.get(node) else { return };
        let waiting: Vec<AttemptKey> = stored_node.prefetch_successors.values().cloned().collect();
        for key in waiting {
            self.requeue_prefetched_attempt(ctx, &key, reason);
        }
    }

    /// Asks all attempts chained behind `first` to stop, so that their tasks are requeued.
    pub(super) fn requeue_prefetched_successors(
        &mut self,
        ctx: &mut ApplyContext,
        node: &NodeName,
        first: &AttemptKey,
        reason: &str,
    ) {
        let successor_of = |state: &Self, key: &AttemptKey| {
            state.nodes.get(node)?.prefetch_successors.get(key).cloned()
        };
        let mut waiting = successor_of(self, first);
        while let Some(key) = waiting {
            self.requeue_prefetched_attempt(ctx, &key, reason);
            waiting = successor_of(self, &key);
        }
    }

    /// Asks a prefetched attempt that is still waiting to stop, so that its task is requeued.
    pub(super) fn requeue_prefetched_attempt(
        &mut self,
        ctx: &mut ApplyContext,
        key: &AttemptKey,
        reason: &str,
    ) {
        let is_waiting =
            |(_, attempt): (_, &Attempt)| attempt.is_prefetched() && attempt.stop.is_none();
        if !self.attempt(key).is_some_and(is_waiting) {
            return;
        }
        let is_requeued = true;
        self.record_stop_request(
            ctx,
            key,
            Cause::Error,
            &self.wording().requeued(reason),
            is_requeued,
        );
    }

    /// Returns the progress counters of the task's stage, or `None` for a replica.
    pub(super) fn stage_progress_mut(&mut self, key: &TaskKey) -> Option<&mut StageProgress> {
        let Parent::Stage { run, stage } = &key.parent else { return None };
        self.run_mut(&key.project, run).ok()?.stages.get_mut(stage)
    }
}
