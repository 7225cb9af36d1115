//! Distinguishes a read that the store is about to complete from an outage.

use std::cell::Cell;
use std::sync::Arc;

use runyard_blobs::StoreError;
use runyard_blobs::tree::Overlay;
use runyard_types::{Digest, ProjectName};

use crate::context::LeaderContext;
use crate::soft_state::LeaderSoftState;

/// A context that remembers whether a lookup failed with [`StoreError::Pending`].
pub(super) struct PendingReads<'a, C> {
    ctx: &'a C,
    has_pending: Cell<bool>,
}

impl<'a, C> PendingReads<'a, C> {
    pub(super) fn new(ctx: &'a C) -> Self {
        Self { ctx, has_pending: Cell::new(false) }
    }

    pub(super) fn has_pending(&self) -> bool {
        self.has_pending.get()
    }
}

impl<C: LeaderContext> LeaderContext for PendingReads<'_, C> {
    fn soft_state(&self) -> &LeaderSoftState {
        self.ctx.soft_state()
    }

    fn has_tree(&self, project: &ProjectName, root: Digest) -> Result<bool, StoreError> {
        let result = self.ctx.has_tree(project, root);
        self.has_pending.set(self.has_pending() || matches!(result, Err(StoreError::Pending)));
        result
    }

    fn merge_trees(
        &self,
        project: &ProjectName,
        roots: &[Digest],
    ) -> Result<Digest, Arc<StoreError>> {
        self.ctx.merge_trees(project, roots)
    }

    fn overlay_trees(
        &self,
        project: &ProjectName,
        roots: &[(String, Digest)],
    ) -> Result<Overlay<Digest>, Arc<StoreError>> {
        self.ctx.overlay_trees(project, roots)
    }
}

#[cfg(test)]
mod tests {
    use runyard_proto::agent::{Exit, Phase, Result as Ended, SavedCheckpoint, WorkerReport};
    use runyard_replication::StateView;
    use runyard_state::Command;
    use runyard_test_state::StateFixture;
    use runyard_types::{NodeName, WorkerKey};

    use super::*;
    use crate::reports::fake_leader::FakeLeader;
    use crate::reports::ingest::ingest_reports;

    #[test]
    fn last_checkpoint_is_awaited_while_it_is_read_but_not_during_an_outage() {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        env.submit("version: 3\nname: c\nstages: { a: { run: x, checkpoint: saved } }\n");
        env.queue("c-1/a", Vec::new());
        let attempt = env.place("c-1/a", &["n1"]);
        let root = Digest::of(b"checkpoint").to_string();
        let report = WorkerReport {
            project: attempt.task.project.to_string(),
            key: WorkerKey { attempt, rank: 0 }.to_string(),
            phase: Phase::Finished as i32,
            result: Some(Ended { succeeded: true, ..Ended::default() }),
            exit: Some(Exit::default()),
            checkpoints: vec![SavedCheckpoint { step: "1".into(), root, bytes: 1, saved_ms: 1 }],
            ..WorkerReport::default()
        };
        let view = StateView { index: 1, state: Arc::new(env.state.clone()) };
        let saves_and_finishes = |answer| {
            let (ctx, node) = (FakeLeader(LeaderSoftState::new(), answer), NodeName::new("n1"));
            let ingested =
                ingest_reports(&ctx, &view, &node.expect("a name"), vec![report.clone()]);
            let saves = ingested
                .commands
                .iter()
                .any(|command| matches!(command, Command::SaveCheckpoint(_)));
            (saves, !ingested.finished.is_empty())
        };
        assert_eq!(saves_and_finishes(|| Err(StoreError::Pending)), (false, false));
        assert_eq!(saves_and_finishes(|| Ok(true)), (true, true));
        assert_eq!(saves_and_finishes(|| Err(StoreError::Overloaded)), (false, true));
    }
}
