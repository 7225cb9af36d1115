//! Connects continuous integration to this coordinator.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use runyard_ci::{CiContext, CiHost};
use runyard_controllers::sweep::check_earlier_sweeps;
use runyard_evaluation::gate::DecisionRecord;
use runyard_proto::v1::{Git, LogRecord, LogsRequest, SubmitRequest};
use runyard_state::entity::PinnedVersion;
use runyard_state::{IdempotencyKey, SubmitRun};
use runyard_types::TaskKey;
use tokio::sync::mpsc;
use tonic::Status;

use crate::api::runs;
use crate::api::runs::submit::{BlobRequirement, validate_except_secrets, validate_with_pins};
use crate::context::ServerContext;

/// Returns the subset of handles that makes up a [`CiContext`].
pub(crate) fn context(ctx: &ServerContext) -> CiContext {
    CiContext {
        replicated: ctx.replicated.clone(),
        store: Arc::clone(&ctx.store),
        identity: Arc::clone(&ctx.identity),
        repositories: Arc::clone(&ctx.repositories),
        repository_access: Arc::clone(&ctx.repository_access),
        host: Arc::new(ServerHost { ctx: ctx.clone() }),
    }
}

#[derive(Debug)]
struct ServerHost {
    ctx: ServerContext,
}

#[tonic::async_trait]
impl CiHost for ServerHost {
    async fn with_archived(&self, project: &str, target: &str) -> Result<CiContext, Status> {
        Ok(context(&self.ctx.with_archived(project, target).await?))
    }

    fn validate_commit_run(
        &self,
        request: &SubmitRequest,
        pins: &BTreeMap<String, PinnedVersion>,
        idempotency: IdempotencyKey,
        git: Git,
    ) -> Result<SubmitRun, Status> {
        let submission =
            validate_except_secrets(&self.ctx, request, BlobRequirement::Stored, pins)?;
        let (no_cache, priority) = (false, 0);
        Ok(submission.into_command(idempotency, git, no_cache, priority))
    }

    fn validate_repeated_run(
        &self,
        request: &SubmitRequest,
        pins: &BTreeMap<String, PinnedVersion>,
        idempotency: IdempotencyKey,
    ) -> Result<SubmitRun, Status> {
        let submission = validate_with_pins(&self.ctx, request, BlobRequirement::Stored, pins)?;
        let (no_cache, priority) = (false, 0);
        Ok(submission.into_command(idempotency, Git::default(), no_cache, priority))
    }

    async fn check_earlier_sweeps(&self, run: &SubmitRun) -> Result<(), Status> {
        check_earlier_sweeps(&self.ctx.history_context(), &run.project, &run.pipeline).await
    }

    fn decision_record(&self, gate: &TaskKey) -> Option<DecisionRecord> {
        let state = &self.ctx.replicated.local_view().state;
        let digest = state.tasks.get(gate)?.gate.as_ref()?.record;
        DecisionRecord::from_bytes(&self.ctx.store.get_blob(&gate.project, &digest).ok()?).ok()
    }

    async fn read_logs(&self, request: LogsRequest, sink: mpsc::Sender<Result<LogRecord, Status>>) {
        runs::logs::serve(self.ctx.clone(), request, sink).await;
    }
}
