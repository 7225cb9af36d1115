//! Starts a run for a user from code that the cluster can get by itself: at a ref, or as a repeat.

use std::collections::BTreeMap;
use std::sync::Arc;

use runyard_ci::{CiContext, RefRunOptions, RefTarget, start_at_ref};
use runyard_leader::model_places;
use runyard_leader::publishing_stages::leave_out_publishing_stages;
use runyard_leader::repeat::{repeating_run, unpinned_alias_warnings};
use runyard_leader::run_policy::concurrency_groups;
use runyard_pipeline::StageKind;
use runyard_proto::v1::{RepeatRunRequest, StartRunRequest, SubmitResponse};
use runyard_requests::admission::storage_quota::check_storage_quota;
use runyard_requests::auth::authentication::Principal;
use runyard_requests::auth::authorization::require_project_role;
use runyard_requests::grpc_status::{proposal_status, task_failed, unexpected_reply};
use runyard_requests::names;
use runyard_requests::proposals::propose_idempotent;
use runyard_state::entity::{RepositoryRef, Role, Run};
use runyard_state::{Command, CommandReply, IdempotencyKey, State, SubmitRun};
use runyard_transport::task::blocking;
use runyard_types::{Digest, ProjectName, Uid};
use tonic::Status;

use crate::api::runs::submission_limits::{check_priority, check_size};
use crate::api::runs::{
    check_code_retained, check_still_stored, full_submission, unsent_predictions,
};
use crate::context::ServerContext;

/// Maximum number of pipeline files that an error lists.
const LISTED_FILES_MAX: usize = 10;

pub(super) async fn start(
    ctx: &ServerContext,
    ci: &CiContext,
    principal: &Principal,
    request: StartRunRequest,
) -> Result<SubmitResponse, Status> {
    check_priority(request.priority)?;
    let idempotency = idempotency(principal, &request.idempotency_key, &request)?;
    let target = ref_target(ctx, principal, &request).await?;
    check_storage_quota(&ctx.replicated, &ctx.store, &target.repository.0)?;

    let StartRunRequest { params, date_param, no_cache, priority, .. } = request;
    let request_key = principal.idempotency_key;
    let options =
        RefRunOptions { params, date_param, no_cache, priority, idempotency, request_key };
    let (reply, submission) = Box::pin(start_at_ref(ci, &target, options)).await?;
    response(ctx, principal, &reply, &submission)
}

pub(super) async fn repeat(
    ctx: &ServerContext,
    principal: &Principal,
    request: RepeatRunRequest,
) -> Result<SubmitResponse, Status> {
    check_priority(request.priority)?;
    let idempotency = idempotency(principal, &request.idempotency_key, &request)?;
    let mut run = repeat_of(ctx, &request.project, &request.run, &request.params).await?;
    let mut warnings = leave_out_publishing_stages(Arc::make_mut(&mut run.pipeline), &run.policy);
    warnings.extend(unpinned_alias_warnings(&run));
    if let Some(manual) = &mut run.policy.manual {
        manual.warnings.extend(warnings);
    }

    check_size(&run.pipeline, &run.params)?;
    check_storage_quota(&ctx.replicated, &ctx.store, &run.project)?;

    let _collection_guard = ctx.store.guard_against_collection();
    let check = blocking({
        let ctx = ctx.clone();
        move || {
            check_still_stored(&ctx, &run)?;
            model_places::add_to_copy(&*ctx.store, &ctx.replicated.local_view().state, &mut run);
            Ok::<_, Status>(run)
        }
    });
    let run = check.await.map_err(task_failed("read the run"))??;

    let RepeatRunRequest { no_cache, priority, .. } = request;
    let submission =
        full_submission(&run).into_command(idempotency, Default::default(), no_cache, priority);
    let mut submission = Box::new(SubmitRun { git: run.git.clone(), ..submission });
    submission.policy.groups = concurrency_groups(&submission).map_err(Status::invalid_argument)?;

    let command = Command::SubmitRun(submission.clone());
    let reply = propose_idempotent(&ctx.replicated, principal.idempotency_key, command).await?;
    response(ctx, principal, &reply, &submission)
}

/// Returns the run that would repeat the run `name`, which may be archived.
pub(super) async fn repeat_of(
    ctx: &ServerContext,
    project: &str,
    name: &str,
    changed_params: &BTreeMap<String, String>,
) -> Result<Run, Status> {
    let project_name = names::parse_project(project)?;
    let run_ctx = ctx.with_archived(project, name).await?;
    let view = run_ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    let run = names::resolve_run(&view.state, &project_name, name)?;
    check_code_retained(&view.state, run)?;

    repeating_run(run, changed_params)
        .map_err(|reason| Status::invalid_argument(format!("cannot repeat {}: {reason}", run.name)))
}

/// Finds the request's pipeline file, and decides whether the caller lets its run promote.
pub(super) async fn ref_target(
    ctx: &ServerContext,
    principal: &Principal,
    request: &StartRunRequest,
) -> Result<RefTarget, Status> {
    let project = names::parse_project(&request.project)?;
    let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    let (repository, file) = find_file(&view.state, &project, request)?;

    let no_promote = if request.no_promote {
        Some("the run has `--no-promote`".to_owned())
    } else {
        let permission = require_project_role(&view.state, principal, &project, Role::Operator);
        permission
            .is_err()
            .then(|| format!("{} started it without the operator role", principal.name))
    };
    Ok(RefTarget { repository, file, ref_text: request.r#ref.clone(), no_promote })
}

/// Returns the only connected pipeline file that has the request's repository and path, where given.
fn find_file(
    state: &State,
    project: &ProjectName,
    request: &StartRunRequest,
) -> Result<(RepositoryRef, String), Status> {
    let repositories = state.ci.repositories.iter().filter(|((owner, _), _)| owner == project);
    let connected: Vec<(&RepositoryRef, &String)> = repositories
        .flat_map(|(key, repository)| repository.settings.files.iter().map(move |file| (key, file)))
        .collect();
    if connected.is_empty() {
        return Err(Status::not_found(format!(
            "project {project} has no connected repository; an admin can add one with `runyard repos add URL`"
        )));
    }

    let path = request.file.trim_start_matches("./");
    let mut matching = connected.clone();
    matching.retain(|((_, name), file)| {
        (request.repository.is_empty() || name.as_str() == request.repository)
            && (path.is_empty() || file.as_str() == path)
    });
    let choices = |files: &[(&RepositoryRef, &String)]| {
        let flags = files.iter().map(|((_, name), file)| format!("`--repo {name} -f {file}`"));
        flags.take(LISTED_FILES_MAX).collect::<Vec<_>>().join(", ")
    };
    match matching.as_slice() {
        &[(key, file)] => Ok((key.clone(), file.clone())),
        [] => Err(Status::not_found(format!(
            "no connected pipeline file has that repository and path; choose from {}",
            choices(&connected)
        ))),
        several => Err(Status::invalid_argument(format!(
            "{} pipeline files match; choose from {}",
            several.len(),
            choices(several)
        ))),
    }
}

/// Identifies a request by its ULID, or by a new one if `key` is empty.
fn idempotency(
    principal: &Principal,
    key: &str,
    request: &impl prost::Message,
) -> Result<IdempotencyKey, Status> {
    let key = if key.is_empty() { Some(Uid(ulid::Ulid::generate())) } else { Uid::parse(key) };
    let key = key.ok_or_else(|| {
        Status::invalid_argument("idempotency_key is not a ULID; use a new one for each run")
    })?;
    let request = Digest::of(&request.encode_to_vec());
    Ok(IdempotencyKey { principal: principal.name.clone(), key, request })
}

/// Responds with the new run, and with what it does not get or do.
fn response(
    ctx: &ServerContext,
    principal: &Principal,
    reply: &CommandReply,
    submission: &SubmitRun,
) -> Result<SubmitResponse, Status> {
    let CommandReply::Run { name, uid, existed } = reply else {
        return Err(unexpected_reply("submit the run", reply));
    };
    principal.audit_details.set_subject(name.to_string());

    let SubmitRun { policy, pipeline, .. } = submission;
    let mut warnings = policy.manual.as_ref().map(|it| it.warnings.clone()).unwrap_or_default();
    if let Some(trigger) = &policy.trigger {
        warnings.extend(trigger.warnings.iter().cloned());
        let withheld = trigger.withheld_secrets.iter();
        warnings.extend(withheld.map(|secret| format!("this code does not get secret {secret}")));
    }
    let publishes = pipeline.stages.iter().any(|stage| match &stage.kind {
        StageKind::Deploy(_) => true,
        StageKind::Gate(gate) if gate.promote.is_some() => true,
        _ => stage.outputs.values().any(|output| output.register.is_some()),
    });
    if let Some(reason) = policy.no_promote.as_ref().filter(|_| publishes) {
        warnings.push(format!("nothing will be registered, promoted or deployed: {reason}"));
    }

    let mut notes = Vec::from_iter(unsent_predictions::note(pipeline, policy));
    let is_repeat = policy.manual.as_ref().is_some_and(|manual| manual.repeats.is_some());
    if let Some(trigger) =
        policy.trigger.as_ref().filter(|it| !is_repeat && it.git_ref != it.commit)
    {
        notes.push(format!("{} is at commit {}", trigger.git_ref, trigger.commit));
    }

    // An earlier request made the run, perhaps of another commit.
    if *existed {
        (warnings, notes) = Default::default();
    }
    Ok(SubmitResponse {
        run: name.to_string(),
        uid: uid.to_string(),
        warnings,
        notes,
        index: ctx.replicated.local_view().index,
        existed: *existed,
    })
}
