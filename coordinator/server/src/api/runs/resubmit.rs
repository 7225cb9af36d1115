//! Retries an archived run by submitting it as a new run, because the archive is immutable.

use std::sync::Arc;

use runyard_leader::content_key;
use runyard_pipeline::Selection;
use runyard_proto::v1::SubmitRequest;
use runyard_state::entity::{Run, RunState};
use runyard_state::{Command, CommandReply, IdempotencyKey, SubmitRun};
use runyard_types::{Digest, RunName, StageName, Uid};
use tonic::Status;

use super::submit::{self, ValidatedSubmission};
use crate::admission::storage_quota;
use crate::auth::authentication::Principal;
use crate::context::ServerContext;
use crate::grpc_status;
use crate::proposals::propose_idempotent;

/// Resubmits an archived run and returns the new run's name. The caller must have checked that
/// `principal` may run it.
///
/// Tasks that had succeeded are restored from the cache. With `stage`, the new run consists of only
/// that stage and the stages that depend on it.
pub(super) async fn resubmit(
    ctx: &ServerContext,
    principal: Principal,
    run: Arc<Run>,
    stage: Option<StageName>,
) -> Result<RunName, Status> {
    if run.state == RunState::Succeeded {
        return Err(Status::failed_precondition(format!(
            "run {} has nothing to retry: all its tasks succeeded",
            run.name
        )));
    }
    // Part of a pipeline could succeed without its gate, and would then set the commit status.
    if stage.is_some() && run.policy.trigger.is_some() {
        return Err(Status::failed_precondition(format!(
            "run {0} is archived and reports a commit status, so it can only be retried whole: \
             `runyard retry {0}`",
            run.name
        )));
    }
    storage_quota::check_stored(&ctx.replicated, &ctx.store, &run.project)?;
    let (worker, old) = (ctx.clone(), Arc::clone(&run));
    let _guard = ctx.store.guard();
    let checked = tokio::task::spawn_blocking(move || {
        check_still_stored(&worker, &old)?;
        match stage {
            None => Ok(whole(&old)),
            Some(stage) => from(&worker, &old, &stage),
        }
    });
    let checked = checked.await.map_err(grpc_status::task_failed("read the run"))??;
    let idempotency = IdempotencyKey {
        principal: principal.name,
        key: Uid(ulid::Ulid::generate()),
        request: Digest::of(run.uid.to_string().as_bytes()),
    };
    // Use the cache even if the original run disabled it, so that successful work is not repeated.
    let command = checked.into_command(idempotency, Default::default(), false, run.priority);
    let again = ctx
        .replicated
        .local_view()
        .state
        .supports_replica_archive_and_run_delete()
        .then(|| run.name.clone());
    let command = SubmitRun { git: run.git.clone(), again, ..command };
    let command = Command::SubmitRun(Box::new(command));
    match propose_idempotent(&ctx.replicated, principal.key, command).await? {
        CommandReply::Run { name, .. } => Ok(name),
        reply => Err(grpc_status::unexpected_reply("resubmit the run", &reply)),
    }
}

/// Checks that an earlier run's code and inputs have not been collected. Under a guard, this also
/// keeps them until a new run refers to them. Blocks.
pub(crate) fn check_still_stored(ctx: &ServerContext, run: &Run) -> Result<(), Status> {
    let code = run.code_root.map(|root| ("code".to_owned(), root));
    let files = run.files.iter().map(|(path, root)| (format!("input `file:{path}`"), *root));
    let pinned = run.pinned.iter().map(|(source, pin)| (format!("input `{source}`"), pin.root));
    for (what, root) in code.into_iter().chain(files).chain(pinned) {
        if !ctx.store.has_tree(&run.project, root).map_err(grpc_status::store)? {
            return Err(Status::failed_precondition(format!(
                "the {} of run {} is no longer in the store; submit the pipeline again with \
                 `runyard run`",
                what.escape_debug(),
                run.name
            )));
        }
    }
    Ok(())
}

pub(super) fn whole(run: &Run) -> ValidatedSubmission {
    ValidatedSubmission {
        project: run.project.clone(),
        pipeline: (*run.pipeline).clone(),
        params: run.params.clone(),
        code_root: run.code_root,
        files: run.files.clone(),
        readers: run.readers.clone(),
        cached_upstream: Default::default(),
        code_files: Vec::new(),
        warnings: Vec::new(),
        policy: run.policy.clone(),
        ancestry: run.git.ancestry.clone(),
        pinned: run.pinned.clone(),
        data_trigger: None,
    }
}

/// Builds a submission of `run` from `stage` onwards. Fails unless the upstream results that it
/// needs are in the cache.
fn from(ctx: &ServerContext, run: &Run, stage: &StageName) -> Result<ValidatedSubmission, Status> {
    let selection = Selection { from: vec![stage.to_string()], ..Selection::default() };
    let chosen = run.pipeline.select(&selection);
    let chosen = chosen.map_err(|error| Status::not_found(error.to_string()))?;
    let chosen: Vec<String> = chosen.iter().map(ToString::to_string).collect();
    let mut checked = whole(run);
    (checked.pipeline, checked.cached_upstream) = submit::only(checked.pipeline, &chosen)?;
    if ctx.replicated.local_view().state.has_release_policy() {
        checked.policy.note_omitted_stages(&checked.pipeline, &run.pipeline);
    }
    if let Some(root) = run.code_root {
        let listed = content_key::listing(&ctx.store, &run.project, root);
        checked.code_files = listed.map_err(|error| {
            Status::internal(format!("failed to read the code snapshot: {error}"))
        })?;
    }
    match submit::missing(ctx, &checked, &SubmitRequest::default())? {
        Some(missing) => Err(Status::failed_precondition(missing)),
        None => Ok(checked),
    }
}
