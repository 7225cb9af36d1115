//! Exclusive stages: of their tasks never two attempts live at one time, whatever is known of their nodes.
//!
//! The attempt stops by itself when its node can't reach the group for most of its lease. Here the rest of that is
//! waited for, by the state's own clock. What is known of a worker otherwise counts for less: that its node is lost, or
//! that its processes can't be killed.

use runyard_types::{AttemptKey, DurationMs, TaskKey};

use crate::entity::{Liveness, Node, Worker, WorkerPhase};
use crate::error::CommandError;
use crate::state::State;

impl State {
    /// The lease of the task's stage; `None`: the stage is not exclusive.
    pub fn lease_of(&self, key: &TaskKey) -> Option<DurationMs> {
        let run = self.run(&key.project, key.run()?)?;
        run.pipeline.stage(self.tasks.get(key)?.stage.as_ref()?.as_str())?.lease
    }

    /// Notes that the lease of an exclusive attempt is over, whether it has ended or not. Answers whether that was all
    /// there is to do.
    pub(super) fn end_lease(&mut self, key: &AttemptKey) -> Result<bool, CommandError> {
        let Some(lease) = self.lease_of(&key.task) else { return Ok(false) };
        let Some((_, attempt)) = self.attempt(key).filter(|_| self.is_on_lost_node(key)) else {
            return Ok(false);
        };
        let has_ended = attempt.outcome.is_some();
        let held = attempt.workers.iter().filter(|worker| worker.phase != WorkerPhase::Released);
        let unheard = held.filter_map(|worker| self.silence(worker)).min().unwrap_or_default();
        if unheard < lease {
            return Err(CommandError::precondition(format!(
                "attempt {key} is of an exclusive stage with a lease of {lease}, and its node is not heard for {unheard} only"
            )));
        }
        let task = self.task_mut(&key.task)?;
        if let Some(attempt) = task.attempt_mut(key.number) {
            attempt.lease_over = true;
        }
        Ok(has_ended)
    }

    /// For how long a worker's node has not been heard.
    pub(super) fn silence(&self, worker: &Worker) -> Option<DurationMs> {
        let since = self.nodes.get(&worker.node)?.silent_since.unwrap_or(self.clock.elapsed);
        Some(DurationMs(self.clock.elapsed.0.saturating_sub(since.0)))
    }

    /// Whether a worker of an exclusive task may be alive, for all that is known.
    pub(crate) fn may_live(&self, worker: &Worker, lease_over: bool) -> bool {
        let node = self.nodes.get(&worker.node);
        let is_lost = node.is_none_or(|node| node.liveness == Liveness::Lost);
        worker.phase != WorkerPhase::Released && !(is_lost && lease_over)
    }

    /// An attempt of an exclusive stage that may be alive on the node; nobody can say that it is not, but time.
    pub(super) fn exclusive_on(&self, node: &Node) -> Option<(AttemptKey, DurationMs)> {
        node.workers.iter().find_map(|key| {
            let lease = self.lease_of(&key.attempt.task)?;
            let (attempt, worker) = self.worker(key)?;
            self.may_live(worker, attempt.lease_over).then(|| (key.attempt.clone(), lease))
        })
    }

    /// A group that begins anew does not know what was placed since: what it does not name stops by itself within its lease.
    pub(crate) fn wait_for_leases(&mut self) {
        let exclusive: Vec<(TaskKey, DurationMs)> =
            self.tasks.keys().filter_map(|key| Some((key.clone(), self.lease_of(key)?))).collect();
        let now = self.clock.elapsed.0;
        for (key, lease) in exclusive {
            if let Ok(task) = self.task_mut(&key) {
                task.not_before = task.not_before.max(DurationMs(now.saturating_add(lease.0)));
            }
        }
    }
}
