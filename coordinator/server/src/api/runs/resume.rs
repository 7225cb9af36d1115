//! Handles `--resume-from`: pins an earlier run's checkpoints, and says what the new run does with them.

use std::sync::Arc;

use runyard_controllers::resolve::UncheckedResult;
use runyard_leader::resume::{
    ResumePlan, changed_inputs_warning, is_worth_resuming, plan_resume, repeat_trials,
};
use runyard_pipeline::{FanOut, Stage, StageKind, expand_matrix};
use runyard_proto::v1::{self, SubmitRequest};
use runyard_requests::grpc_status;
use runyard_state::State;
use runyard_state::entity::{CheckpointRef, ResumePoint, Run, RunState};
use runyard_types::{AttemptKey, StageName, TaskKey};
use tonic::Status;

use super::kept_files;
use super::plan::predict::predict;
use super::rerun_commands::resume_command;
use super::submit::ValidatedSubmission;
use crate::context::ServerContext;

/// Makes `submission` start from the checkpoints of `earlier`, which `state` includes. Returns warnings
/// by stage. The caller must hold the store's collection guard until the run is committed. Blocks.
pub(super) fn pin_checkpoints(
    ctx: &ServerContext,
    state: &State,
    earlier: &Run,
    submission: &mut ValidatedSubmission,
) -> Result<Vec<(StageName, String)>, Status> {
    let new_run = submission.as_successor_of(earlier);
    let has_tree =
        |root| ctx.store.has_tree(&earlier.project, root).map_err(grpc_status::store_status);
    let ResumePlan { resumption, warnings } = plan_resume(state, earlier, &new_run, &has_tree)?;

    repeat_trials(state, earlier, &resumption, &mut submission.pipeline);
    submission.policy.resumes = Some(Arc::new(resumption));
    Ok(warnings)
}

/// Like [`pin_checkpoints`], and adds the notes and warnings for the user.
pub(super) fn resume_from(
    ctx: &ServerContext,
    state: &State,
    earlier: &Run,
    submission: &mut ValidatedSubmission,
    request: &SubmitRequest,
) -> Result<(), Status> {
    let warnings = pin_checkpoints(ctx, state, earlier, submission)?;
    let view = ctx.replicated.local_view();
    let prediction =
        predict(ctx, &view.state, view.index, submission, request, UncheckedResult::Runs)?;
    let is_cached = |stage: &StageName| prediction.stages.get(stage).is_some_and(|it| it.cached);

    let relevant = warnings.into_iter().filter(|(stage, _)| !is_cached(stage));
    submission.warnings.extend(relevant.map(|(_, warning)| warning));
    let is_uploading = state.tasks_of(earlier).any(|task| kept_files::is_uploading(state, task));
    if !earlier.state.is_final() || is_uploading {
        let name = &earlier.name;
        submission
            .warnings
            .push(format!("{name} may still store a newer checkpoint, which is not used"));
    }

    for stage in submission.pipeline.user_stages().filter(|stage| stage.kind == StageKind::Task) {
        let points = submission.policy.resumes.as_ref().and_then(|it| it.points.get(&stage.name));
        let start = match points {
            _ if submission.policy.reused_stage(&stage.name).is_some() => continue,
            _ if is_cached(&stage.name) => "is restored from the cache".to_owned(),
            Some(points) => describe_start(stage, points),
            None => "has no checkpoint to resume from, and starts from the beginning".to_owned(),
        };
        submission.notes.push(format!("{} {start}", stage.name));
    }
    Ok(())
}

fn describe_start(stage: &Stage, points: &[ResumePoint]) -> String {
    let newest: Vec<_> = ResumePoint::newest_of_each_task(points).collect();
    let first = newest.first().map(|point| point.label()).unwrap_or_default();

    let tasks = match stage.fan_out() {
        FanOut::Single => return format!("resumes from {first}"),
        FanOut::Sweep(tune) => format!("{} trials", tune.trials + tune.confirm),
        FanOut::Matrix(_) | FanOut::Shards(_) => {
            format!("{} tasks", expand_matrix(stage).map_or(0, |all| all.len()))
        }
    };
    format!(
        "has checkpoints for {} of its {tasks}, such as {first}; any others start from the beginning \
         or come from the cache",
        newest.len()
    )
}

/// Adds to `view` what its tasks inherited, and the command that resumes the run.
pub(super) fn add_to_view(view: &mut v1::Run, state: &State, run: &Run) {
    let is_unsuccessful = run.state.is_final() && run.state != RunState::Succeeded;
    if is_unsuccessful && is_worth_resuming(state, run) {
        view.resume_command = resume_command(run);
    }
    if run.policy.resumes.is_none() {
        return;
    }

    for task_view in view.stages.iter_mut().flat_map(|stage| &mut stage.tasks) {
        let key = TaskKey::parse(&run.project, &task_view.key).ok();
        let Some(task) = key.and_then(|key| state.tasks.get(&key)) else { continue };
        let Some(point) = run.inherited_checkpoint(task) else { continue };

        let placeholder = AttemptKey { task: task.key.clone(), number: CheckpointRef::INHERITED };
        let origins = task_view.attempts.iter_mut().filter_map(|attempt| attempt.from.as_mut());
        for origin in origins.filter(|origin| origin.attempt == placeholder.to_string()) {
            origin.attempt = point.attempt.to_string();
        }
        if let Some(warning) = changed_inputs_warning(run, task) {
            let separator = if task_view.warning.is_empty() { "" } else { "; " };
            task_view.warning += &format!("{separator}{warning}");
        }
    }
}
