//! Removes nodes from the cluster.

use runyard_types::{Cause, Outcome, WorkerKey};

use crate::command::RemoveNode;
use crate::entity::Liveness;
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, NO_PROJECT, State};

impl State {
    /// Applies `RemoveNode`. The node cannot return, so its resources are released and its attempts
    /// are abandoned. The unsealed parts of its logs are lost; the leader closes those logs with a
    /// truncation marker.
    pub(crate) fn remove_node(
        &mut self,
        ctx: &mut ApplyContext,
        command: &RemoveNode,
    ) -> Result<CommandReply, CommandError> {
        let RemoveNode { node: name, force, principal } = command;
        let node = self.nodes.get(name).ok_or_else(|| CommandError::not_found("node", name))?;
        let may_be_alive = matches!(node.liveness, Liveness::Ready | Liveness::Unreachable);
        if may_be_alive && !force {
            return Err(CommandError::precondition(format!(
                "node {name} is {}: stop its agent and wait until the node is lost, or use --force to \
                 abandon its workers",
                node.liveness.as_str()
            )));
        }
        if !node.workers.is_empty() && !force {
            return Err(CommandError::precondition(format!(
                "node {name} has {} workers that may still be running, such as {}: wait for the node to \
                 return, or use --force to abandon them",
                node.workers.len(),
                node.workers.first().map(ToString::to_string).unwrap_or_default()
            )));
        }
        if let Some((attempt, lease)) = self.exclusive_attempt_on_node(node) {
            return Err(CommandError::precondition(format!(
                "attempt {attempt} of an exclusive stage may still be running on node {name}, so a \
                 replacement must not start: cancel its run, or stop the node's agent and wait until the \
                 node is lost and the lease of {lease} has expired"
            )));
        }

        let workers: Vec<WorkerKey> = node.workers.iter().cloned().collect();
        let reason = format!("node {name} was removed by {principal}");
        // End all attempts before releasing any, so that no freed allocation passes to a prefetched
        // attempt on this node.
        for key in &workers {
            if self.attempt(&key.attempt).is_some_and(|(_, attempt)| attempt.outcome.is_none()) {
                self.stop_abandoned_attempt(ctx, &key.attempt, &reason);
                let outcome = Outcome::Ended { cause: Cause::Error, reason: reason.clone() };
                let exit_report = None;
                self.end_attempt(ctx, &key.attempt, outcome, exit_report)?;
            }
        }

        for key in &workers {
            if let Some((_, worker)) = self.worker(key) {
                let phase = worker.phase;
                self.release_worker(key, phase)?;
            }
        }

        self.remove_node_from_maintenance(name);
        self.nodes.remove_mut(name);
        let abandoned_workers = workers.len() as u32;
        let kind = EventKind::NodeRemoved {
            node: name.clone(),
            principal: principal.clone(),
            gave_up: abandoned_workers,
        };
        self.emit(ctx, NO_PROJECT, kind);
        Ok(CommandReply::Done)
    }
}
