//! What a state becomes when a group begins anew from it: after a restore, or when its other coordinators are lost
//! for good. Not a command: no log holds it, it is what the next log begins with.

use std::collections::BTreeSet;

use runyard_types::{AttemptKey, NodeName, WorkerKey};

use crate::entity::{BackupStatus, Deployment, Liveness, Peer, Task, TokenKind};
use crate::state::State;

/// Runs of a pipeline that may have been submitted since the state was saved, and may still work on some node. Their
/// names are not given again: a node would take the new run's worker for the one that it has.
const RUNS_LOST_MAX: u64 = 10_000;
/// The same of revisions of a deployment: gateways remember by its number what they rolled back and how each one is.
const REVISIONS_LOST_MAX: u32 = 10_000;

impl State {
    /// Makes this the first state of a group of one. Its coordinator is `own`, or one that the state does not know.
    ///
    /// Other coordinators are removed for ever: they may have gone on without it, and enter again as new ones. It stays,
    /// though the others had agreed to remove it. Join tokens are revoked: who used them since is not known here.
    pub fn rebootstrap(&mut self, own: Option<u64>) {
        let is_other = |peer: &u64| Some(*peer) != own;
        let others: Vec<u64> = self.peers.keys().copied().filter(is_other).collect();
        for peer in others {
            self.peers.insert_mut(peer, Peer { removed: true, ..Peer::default() });
        }
        if let Some(known) = own.and_then(|own| self.peers.get_mut(&own)) {
            known.removed = false;
            known.replacement = None;
        }
        let joins: Vec<String> = self
            .tokens
            .values()
            .filter(|token| token.kind != TokenKind::User && !token.used)
            .map(|token| token.id.clone())
            .collect();
        for id in joins {
            self.end_token(&id, |token| token.revoked = true);
        }
        let numbers: Vec<_> = self.numbers.iter().map(|(key, last)| (key.clone(), *last)).collect();
        for (key, last) in numbers {
            self.numbers.insert_mut(key, last.saturating_add(RUNS_LOST_MAX));
        }
        self.numbers_floor = self.numbers_floor.saturating_add(RUNS_LOST_MAX);
        // An older program that follows would not keep it, and give other numbers once it is upgraded.
        if self.tells_attempts_apart() {
            let newest = self.deployments.values().map(|deployment| deployment.newest()).max();
            let newest = newest.unwrap_or(0).max(self.revisions_floor);
            self.revisions_floor = newest.saturating_add(REVISIONS_LOST_MAX);
        }
        self.wait_for_leases();
        self.wait_for_hellos();
        // Those of its former life are no copies of this one.
        self.backups = BackupStatus::default();
        // Nobody knows how far it came since, nor whether its program is still in the store.
        self.upgrade = None;
    }

    /// Nothing new is placed on a node before it has said what it has.
    fn wait_for_hellos(&mut self) {
        let (now, has_leases) = (self.clock.elapsed, self.has_leases());
        let is_heard = |name: &&NodeName| self.nodes[*name].liveness == Liveness::Ready;
        let heard: Vec<NodeName> = self.nodes.keys().filter(is_heard).cloned().collect();
        for name in heard {
            if let Ok(node) = self.node_mut(&name) {
                (node.liveness, node.liveness_since) = (Liveness::Unreachable, now);
                node.silent_since = has_leases.then_some(now);
            }
        }
    }

    /// Whether the group began anew once, and there may be work that it has forgotten.
    pub(crate) fn may_have_forgotten(&self) -> bool {
        self.numbers_floor > 0 && self.tells_attempts_apart()
    }

    /// Of the workers that a node has, the attempts that the state does not know.
    pub(crate) fn forgotten_of(&self, workers: &[WorkerKey]) -> BTreeSet<AttemptKey> {
        let keys = workers.iter().map(|worker| &worker.attempt);
        let forgotten = keys.filter(|key| self.may_have_forgotten() && self.attempt(key).is_none());
        forgotten.cloned().collect()
    }

    /// The number that a deployment's next revision gets: none that the group has forgotten.
    pub(crate) fn next_revision(&self, deployment: &Deployment) -> u32 {
        let floor = if self.tells_attempts_apart() { self.revisions_floor } else { 0 };
        deployment.newest().max(floor) + 1
    }

    /// The attempt that the task gets next. Where the group has forgotten one and its node has something of it yet, that
    /// one's number is left out: the node would take the old worker, its log and its result for the new one's.
    pub fn next_attempt(&self, task: &Task) -> AttemptKey {
        let mut next = AttemptKey { task: task.key.clone(), number: task.newest() + 1 };
        if self.may_have_forgotten() {
            while self.nodes.values().any(|node| node.forgotten.contains(&next)) {
                next.number += 1;
            }
        }
        next
    }
}
