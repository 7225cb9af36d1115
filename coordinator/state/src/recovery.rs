//! Re-bootstraps a cluster from a saved state, after a restore or after the permanent loss of the
//! other coordinators.
//!
//! This is not a command and appears in no log. It produces the initial state of the new log.

use std::collections::BTreeSet;
use std::sync::Arc;

use runyard_types::{AttemptKey, NodeName, TimestampMs, WorkerKey};

use crate::entity::{BackupStatus, Deployment, Liveness, Peer, RepositoryRef, Task, TokenKind};
use crate::state::State;

/// How many run numbers to skip for each pipeline. Runs submitted after the state was saved may
/// still be running on some node, which would mistake a new run's worker for the old one if the
/// name were reused. The numbers of dataset and model versions skip as many.
const RUNS_LOST_MAX: u64 = 10_000;
/// How many more version numbers to skip for each second of a saved state's age. It exceeds the rate
/// at which one dataset or model gets versions over any length of time.
const VERSIONS_PER_SECOND: u64 = 10;
/// How many revision numbers to skip. Gateways track rollbacks and revision status by number, so
/// lost numbers must not be reused.
const REVISIONS_LOST_MAX: u32 = 10_000;

impl State {
    /// Turns this state into the initial state of a single-coordinator cluster. That coordinator is
    /// `survivor`, or a new one if `None`.
    ///
    /// All other coordinators are removed permanently, because they may have continued without this
    /// one; they must rejoin as new members. `survivor` stays even if the others had agreed to remove
    /// it. Unused join tokens are revoked, because they may have been used after the state was
    /// saved.
    pub fn rebootstrap(&mut self, survivor: Option<u64>) {
        let is_other = |peer: &u64| Some(*peer) != survivor;
        let other_peers: Vec<u64> = self.peers.keys().copied().filter(is_other).collect();
        for peer in other_peers {
            self.peers.insert_mut(peer, Peer { removed: true, ..Peer::default() });
        }
        if let Some(record) = survivor.and_then(|survivor| self.peers.get_mut(&survivor)) {
            record.removed = false;
            record.replacement = None;
        }

        let unused_join_tokens: Vec<String> = self
            .tokens
            .values()
            .filter(|token| !matches!(token.kind, TokenKind::User | TokenKind::Pool) && !token.used)
            .map(|token| token.id.clone())
            .collect();
        for id in unused_join_tokens {
            self.invalidate_token(&id, |token| token.revoked = true);
        }

        // A browser may have logged out after the state was saved.
        self.end_all_browser_sessions();

        if self.version_allows_version_gaps() {
            self.raise_versions_floor();
        }

        let numbers: Vec<_> =
            self.run_numbers.iter().map(|(key, last)| (key.clone(), *last)).collect();
        for (key, last) in numbers {
            self.run_numbers.insert_mut(key, last.saturating_add(RUNS_LOST_MAX));
        }
        self.run_numbers_floor = self.run_numbers_floor.saturating_add(RUNS_LOST_MAX);

        // Gated on the state version: a follower with an older binary would drop the floor and
        // assign different numbers after its upgrade.
        if self.version_skips_forgotten_numbers() {
            let newest = self
                .deployments
                .values()
                .map(|deployment| deployment.newest_revision_number())
                .max();
            let newest = newest.unwrap_or(0).max(self.revisions_floor);
            self.revisions_floor = newest.saturating_add(REVISIONS_LOST_MAX);
        }

        self.delay_exclusive_tasks();
        self.mark_ready_nodes_unreachable();
        // Backups from before the re-bootstrap are not copies of this state.
        self.backups = BackupStatus::default();
        // The upgrade's later progress is unknown, and its binary may no longer be in the blob
        // store.
        self.upgrade = None;
    }

    /// After a re-bootstrap at the time `now`, also skips the version numbers that an earlier
    /// re-bootstrap from the same saved state may have given out. That one left no trace in the state.
    pub fn skip_versions_by_age(&mut self, now: TimestampMs) {
        if self.version_allows_version_gaps() {
            let age_ms = now.0.saturating_sub(self.clock.unadjusted_wall.0);
            let skipped = age_ms.saturating_mul(VERSIONS_PER_SECOND) / 1_000;
            self.versions_floor = self.versions_floor.saturating_add(skipped);
        }
    }

    /// Pauses the repositories that are being polled, and returns them. A restore does this if the state
    /// version has no pins, because the first poll could release a model that was rolled back.
    pub fn pause_repositories(&mut self) -> Vec<RepositoryRef> {
        let polled = self.ci.repositories.iter().filter(|(_, repository)| !repository.paused);
        let keys: Vec<RepositoryRef> = polled.map(|(key, _)| key.clone()).collect();
        for key in &keys {
            if let Some(repository) = self.ci.repositories.get_mut(key) {
                Arc::make_mut(repository).paused = true;
            }
        }
        keys
    }

    /// Marks all ready nodes as unreachable, so that nothing is placed on a node until it has
    /// reported its workers.
    fn mark_ready_nodes_unreachable(&mut self) {
        let now = self.clock.elapsed;
        let has_leases = self.version_supports_exclusive_stages();
        let is_ready = |name: &&NodeName| self.nodes[*name].liveness == Liveness::Ready;
        let ready_nodes: Vec<NodeName> = self.nodes.keys().filter(is_ready).cloned().collect();

        for name in ready_nodes {
            if let Ok(node) = self.node_mut(&name) {
                node.liveness = Liveness::Unreachable;
                node.liveness_since = now;
                node.silent_since = has_leases.then_some(now);
            }
        }
    }

    /// Returns whether the cluster was ever re-bootstrapped, so that nodes may be running work that
    /// the state does not know.
    pub(crate) fn was_rebootstrapped(&self) -> bool {
        self.run_numbers_floor > 0 && self.version_skips_forgotten_numbers()
    }

    /// Returns the attempts of `workers` that the state lost in a re-bootstrap.
    pub(crate) fn attempts_lost_in_rebootstrap(
        &self,
        workers: &[WorkerKey],
    ) -> BTreeSet<AttemptKey> {
        let keys = workers.iter().map(|worker| &worker.attempt);
        let forgotten = keys.filter(|key| self.was_rebootstrapped() && self.attempt(key).is_none());
        forgotten.cloned().collect()
    }

    /// Returns the number for a deployment's next revision, skipping any that may have been lost in
    /// a re-bootstrap.
    pub(crate) fn next_revision_number(&self, deployment: &Deployment) -> u32 {
        let floor = if self.version_skips_forgotten_numbers() { self.revisions_floor } else { 0 };
        deployment.newest_revision_number().max(floor) + 1
    }

    /// Returns the number for a new version of a dataset or model whose own next number is `next`,
    /// skipping any that may have been lost in a re-bootstrap. Pipeline files name versions by number.
    pub(crate) fn skip_lost_versions(&self, next: u64) -> u64 {
        if !self.version_allows_version_gaps() {
            return next;
        }

        // A re-bootstrap under an older state version has raised only the floor of run numbers.
        next.max(self.versions_floor.max(self.run_numbers_floor).saturating_add(1))
    }

    /// Returns a number that changes with each restore or recovery.
    pub fn restore_mark(&self) -> u64 {
        self.versions_floor
    }

    /// Raises the floor of version numbers well above every number that has been given out.
    fn raise_versions_floor(&mut self) {
        let datasets = self.datasets.values().map(|dataset| dataset.next_version_number());
        let models = self.models.values().map(|model| model.next_version_number());
        let next = self.skip_lost_versions(datasets.chain(models).max().unwrap_or(1));
        self.versions_floor = (next - 1).saturating_add(RUNS_LOST_MAX);
    }

    /// Returns the key of the task's next attempt. Skips the numbers of forgotten attempts that a
    /// node still has, because the node would mistake the old worker, log and result for the new
    /// attempt's.
    pub fn next_attempt_key(&self, task: &Task) -> AttemptKey {
        let mut next =
            AttemptKey { task: task.key.clone(), number: task.newest_attempt_number() + 1 };
        if self.was_rebootstrapped() {
            while self.nodes.values().any(|node| node.forgotten_attempts.contains(&next)) {
                next.number += 1;
            }
        }
        next
    }
}
