//! Validates a user's submission together with the earlier run that it may continue.

use std::sync::Arc;

use runyard_proto::v1::SubmitRequest;
use runyard_requests::names;
use runyard_state::State;
use tonic::{Code, Status};

use super::submit::{self, BlobRequirement, ValidatedSubmission};
use super::{rerun_commands, resume, reuse, shell, submission_limits};
use crate::context::ServerContext;

/// States that include the runs which a request names, even if those are archived.
#[derive(Debug)]
pub(super) struct EarlierRuns {
    /// Includes the run of `shell.task`.
    shell_task: Option<Arc<State>>,
    /// Includes the run `resume_from`.
    resumed: Option<Arc<State>>,
    /// Includes the run `reuse`.
    reused: Option<Arc<State>>,
}

impl EarlierRuns {
    pub(super) async fn load(ctx: &ServerContext, request: &SubmitRequest) -> Result<Self, Status> {
        let task = request.shell.as_ref().map_or("", |shell| shell.task.as_str());
        let project = &request.project;
        Ok(Self {
            shell_task: state_with(ctx, project, task).await?,
            resumed: state_with(ctx, project, &request.resume_from).await?,
            reused: state_with(ctx, project, &request.reuse).await?,
        })
    }
}

async fn state_with(
    ctx: &ServerContext,
    project: &str,
    target: &str,
) -> Result<Option<Arc<State>>, Status> {
    if target.is_empty() {
        return Ok(None);
    }
    let view = ctx.with_archived(project, target).await?.replicated.local_view();
    Ok(Some(Arc::clone(&view.state)))
}

/// Validates a submission without changing anything. Blocks.
pub(super) fn validate(
    ctx: &ServerContext,
    earlier_runs: &EarlierRuns,
    request: &SubmitRequest,
    blobs: BlobRequirement,
) -> Result<ValidatedSubmission, Status> {
    let project = names::parse_project(&request.project)?;
    let mut submission = match request.shell.as_ref().zip(earlier_runs.shell_task.as_ref()) {
        Some((shell, state)) => {
            submission_limits::check_priority(request.priority)?;
            shell::submission_for_task(ctx, state, &project, shell)?
        }
        None => submit::validate_submission(ctx, request, blobs)?,
    };

    if let Some(state) = &earlier_runs.reused {
        if request.shell.is_some() {
            return Err(Status::invalid_argument(
                "a shell cannot reuse a run; name one of its tasks",
            ));
        }
        let earlier = names::resolve_run(state, &project, &request.reuse)?;
        reuse::reuse_results(ctx, state, earlier, &mut submission)?;
    }
    if let Some(state) = &earlier_runs.resumed {
        let earlier = names::resolve_run(state, &project, &request.resume_from)?;
        if request.shell.is_some() {
            shell::resume_changes(ctx, state, earlier, &mut submission)?;
        } else {
            resume::resume_from(ctx, state, earlier, &mut submission, request).map_err(
                |status| {
                    if status.code() != Code::FailedPrecondition {
                        return status;
                    }
                    let remedy = rerun_commands::reuse_remedy(state, earlier);
                    Status::failed_precondition(format!("{}{remedy}", status.message()))
                },
            )?;
        }
    }
    submission.check_inherited_size()?;
    Ok(submission)
}
