//! Tracks orphans: workers that a node reports but the state does not know.
//!
//! Being absent from the state never kills a worker, so an orphan runs until an operator stops it.
//! The exception is an attempt that was forgotten when the cluster was re-bootstrapped from an older
//! state, if that state has its task. It is stopped automatically: it could never complete the task,
//! and it holds resources that the next attempt needs.

use runyard_types::{Cause, NodeName, WorkerKey};

use crate::command::{SetOrphans, StopOrphan};
use crate::entity::{StopRequest, WorkerPhase};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, NO_PROJECT, State};

impl State {
    pub(crate) fn set_orphans(
        &mut self,
        ctx: &mut ApplyContext,
        command: SetOrphans,
    ) -> Result<CommandReply, CommandError> {
        let SetOrphans { node: name, orphans } = command;
        // A worker that was placed in the meantime is not an orphan.
        let is_unknown = |key: &WorkerKey| {
            !self.worker(key).is_some_and(|(_, worker)| {
                worker.node == name && worker.phase != WorkerPhase::Released
            })
        };
        let mut listed: Vec<_> = orphans.into_iter().filter(is_unknown).collect();
        listed.sort();
        listed.dedup();

        let node = self.node_mut(&name)?;
        if !listed.iter().eq(node.orphans.keys()) {
            let mut previous = std::mem::take(&mut node.orphans);
            node.orphans =
                listed.iter().map(|key| (key.clone(), previous.remove(key).flatten())).collect();
            let workers = listed.iter().map(ToString::to_string).collect();
            self.emit(ctx, NO_PROJECT, EventKind::NodeOrphans { node: name.clone(), workers });
        }

        for worker in self.forgotten_orphans(&name) {
            let stop = StopOrphan {
                node: name.clone(),
                worker,
                // `wording` gives the texts of the current state version.
                reason: self.wording().orphan_forgotten(),
                principal: self.wording().cluster_principal(),
            };
            self.stop_orphan(ctx, stop)?;
        }
        Ok(CommandReply::Done)
    }

    /// Returns the node's orphans that belong to known tasks and have not been asked to stop yet.
    /// Empty unless the cluster was re-bootstrapped.
    pub fn forgotten_orphans(&self, node: &NodeName) -> Vec<WorkerKey> {
        if !self.was_rebootstrapped() {
            return Vec::new();
        }
        let Some(stored_node) = self.nodes.get(node) else { return Vec::new() };

        let is_forgotten = |key: &WorkerKey| {
            let is_placed_here = self.worker(key).is_some_and(|(_, worker)| worker.node == *node);
            self.tasks.contains_key(&key.attempt.task) && !is_placed_here
        };
        let unstopped = stored_node.orphans.iter().filter(|(_, stop)| stop.is_none());
        unstopped.map(|(key, _)| key).filter(|key| is_forgotten(key)).cloned().collect()
    }

    pub(crate) fn stop_orphan(
        &mut self,
        ctx: &mut ApplyContext,
        command: StopOrphan,
    ) -> Result<CommandReply, CommandError> {
        let StopOrphan { node: name, worker, reason, principal } = command;
        let index = ctx.index;
        let node = self.node_mut(&name)?;
        let Some(stop) = node.orphans.get_mut(&worker) else {
            return Err(CommandError::not_found("orphan", format!("{worker} of node {name}")));
        };
        if stop.is_some() {
            return Ok(CommandReply::Done);
        }

        let stop_reason = match reason.trim() {
            "" => format!("stopped by {principal}"),
            reason => format!("stopped by {principal}: {reason}"),
        };
        *stop = Some(StopRequest {
            cause: Cause::Cancelled,
            reason: stop_reason,
            index,
            is_requeued: false,
            preempted: false,
        });

        self.emit(
            ctx,
            NO_PROJECT,
            EventKind::OrphanStopping { node: name, worker: worker.to_string(), principal, reason },
        );
        Ok(CommandReply::Done)
    }
}
