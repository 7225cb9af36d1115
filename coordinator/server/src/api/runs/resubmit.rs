//! Retries an archived run by submitting it as a new run, because the archive is immutable.

use std::sync::Arc;

use runyard_leader::content_key;
use runyard_leader::model_places;
use runyard_leader::release::pipeline_to_record;
use runyard_leader::resume::is_worth_resuming;
use runyard_leader::reuse::required_trees;
use runyard_pipeline::{Selection, Stage, select_with_gates};
use runyard_proto::v1::SubmitRequest;
use runyard_requests::admission::storage_quota;
use runyard_requests::auth::authentication::Principal;
use runyard_requests::grpc_status;
use runyard_requests::proposals::propose_idempotent;
use runyard_state::entity::{RetainedData, Run, RunState};
use runyard_state::{Command, CommandReply, IdempotencyKey, SubmitRun};
use runyard_transport::task::blocking;
use runyard_types::{Digest, RunName, StageName, Uid};
use tonic::Status;

use super::rerun_commands::reuse_remedy;
use super::resume;
use super::submit::{self, ValidatedSubmission};
use crate::context::ServerContext;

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
    if stage.is_some() && run.policy.automatic_trigger().is_some() {
        return Err(Status::failed_precondition(format!(
            "run {0} is archived and reports a commit status, so it can only be retried whole: \
             `runyard retry {0}`",
            run.name
        )));
    }

    storage_quota::check_storage_quota(&ctx.replicated, &ctx.store, &run.project)?;
    let _collection_guard = ctx.store.guard_against_collection();
    let archived_ctx = ctx.with_archived(run.project.as_str(), &run.name.to_string()).await?;
    let submission = blocking({
        let ctx = ctx.clone();
        let mut run = Run::clone(&run);
        move || -> Result<_, Status> {
            check_still_stored(&ctx, &run)?;
            model_places::add_to_copy(&*ctx.store, &ctx.replicated.local_view().state, &mut run);
            let mut submission = match stage {
                None => full_submission(&run),
                Some(stage) => submission_from_stage(&ctx, &run, &stage)?,
            };

            // Like any retry, that of a resumed run prefers the run's own, newer checkpoints.
            let state = &archived_ctx.replicated.local_view().state;
            let mut stages = submission.pipeline.stages.iter();
            let has_points = |stage: &Stage| {
                run.policy.resumes.as_ref().is_some_and(|it| it.points.contains_key(&stage.name))
            };
            if stages.any(has_points)
                && is_worth_resuming(state, &run)
                && !state.is_past_retention(&run, RetainedData::Checkpoints)
            {
                resume::pin_checkpoints(&ctx, state, &run, &mut submission)?;
                submission.check_inherited_size()?;
            }
            Ok(submission)
        }
    });
    let submission = submission.await.map_err(grpc_status::task_failed("read the run"))??;

    let idempotency = IdempotencyKey {
        principal: principal.name,
        key: Uid(ulid::Ulid::generate()),
        request: Digest::of(run.uid.to_string().as_bytes()),
    };
    // Use the cache even if the original run disabled it, so that successful work is not repeated.
    let no_cache = false;
    let command = submission.into_command(idempotency, Default::default(), no_cache, run.priority);
    let command = SubmitRun { git: run.git.clone(), resubmits: Some(run.name.clone()), ..command };
    let command = Command::SubmitRun(Box::new(command));

    match propose_idempotent(&ctx.replicated, principal.idempotency_key, command).await? {
        CommandReply::Run { name, .. } => Ok(name),
        reply => Err(grpc_status::unexpected_reply("resubmit the run", &reply)),
    }
}

/// Checks that an earlier run's code and inputs have not been garbage-collected. If the caller holds
/// the store's collection guard, this also keeps them until a new run refers to them. Blocks.
pub(crate) fn check_still_stored(ctx: &ServerContext, run: &Run) -> Result<(), Status> {
    let code = run.code_root.map(|root| ("code".to_owned(), root));
    let files = run.files.iter().map(|(path, root)| (format!("input `file:{path}`"), *root));
    // The state decides whether the run needs a captured version, which may have expired.
    let view = ctx.replicated.local_view();
    let is_captured = |source: &str| view.state.is_captured_source(&run.project, source);
    let pinned = run.pinned.iter().filter(|(source, _)| !is_captured(source));
    let pinned = pinned.map(|(source, pin)| (format!("input `{source}`"), pin.root));

    let checkpoints = run.pinned_checkpoints().flat_map(|point| {
        point
            .checkpoint
            .parts
            .values()
            .map(|part| (format!("inherited {}", point.label()), part.root))
    });
    let shell_inputs = run.policy.shell.iter().flat_map(|shell| shell.trees());
    let shell_inputs = shell_inputs.map(|(name, root)| (format!("input `{name}`"), root));
    let reused = run.reused_stages().flat_map(|it| required_trees(&view.state, &run.project, it));
    let reused = reused.map(|root| ("reused result".to_owned(), root));

    let inputs = files.chain(pinned).chain(checkpoints).chain(shell_inputs).chain(reused);
    for (description, root) in code.into_iter().chain(inputs) {
        if !ctx.store.has_tree(&run.project, root).map_err(grpc_status::store_status)? {
            return Err(Status::failed_precondition(format!(
                "the {} of run {} is no longer in the store; submit the pipeline again with \
                 `runyard run`",
                description.escape_debug(),
                run.name
            )));
        }
    }
    Ok(())
}

pub(in crate::api) fn full_submission(run: &Run) -> ValidatedSubmission {
    ValidatedSubmission {
        project: run.project.clone(),
        pipeline: (*run.pipeline).clone(),
        params: run.params.clone(),
        code_root: run.code_root,
        files: run.files.clone(),
        param_usage: run.param_readers.clone(),
        cached_upstream: Default::default(),
        code_files: Vec::new(),
        warnings: Vec::new(),
        notes: Vec::new(),
        git: None,
        policy: run.policy.clone(),
        ancestry: run.git.ancestry.clone(),
        pinned: run.pinned.clone(),
        data_trigger: None,
    }
}

/// Builds a submission of `run` from `stage` onwards. Fails unless the upstream results that it
/// needs are in the cache.
fn submission_from_stage(
    ctx: &ServerContext,
    run: &Run,
    stage: &StageName,
) -> Result<ValidatedSubmission, Status> {
    let selection = Selection { from: vec![stage.to_string()], ..Selection::default() };
    let selected = select_with_gates(&run.pipeline, &selection);
    let selected = selected.map_err(|error| Status::not_found(error.to_string()))?;
    let selected: Vec<String> = selected.iter().map(ToString::to_string).collect();

    let mut submission = full_submission(run);
    (submission.pipeline, submission.cached_upstream) =
        submit::select_stages(submission.pipeline, &selected)?;
    let state = &ctx.replicated.local_view().state;
    submission.policy.note_omitted_stages(&submission.pipeline, &run.pipeline);
    submission
        .policy
        .omitted_tests
        .extend(state.omitted_tests(&submission.pipeline, &run.pipeline));
    submission.policy.note_staging_stages(&submission.pipeline, &run.pipeline);
    if submission.policy.full_pipeline.is_none() {
        submission.policy.full_pipeline = pipeline_to_record(&submission.pipeline, &run.pipeline);
    }
    if let Some(root) = run.code_root {
        let listing = content_key::list_snapshot_files(&ctx.store, &run.project, root);
        submission.code_files = listing.map_err(|error| {
            Status::internal(format!("failed to read the code snapshot: {error}"))
        })?;
    }

    match submit::describe_uncached_upstream(ctx, &submission, &SubmitRequest::default())? {
        Some(message) => Err(Status::failed_precondition(message + &reuse_remedy(state, run))),
        None => Ok(submission),
    }
}
