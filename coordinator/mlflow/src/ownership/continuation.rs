//! Lets a stage continue an MLflow run of another pipeline run, whose result its own run has restored
//! from the cache, or from which it resumes.
//!
//! A pull request must not change what a release's MLflow run shows, but its scripts must work. Such
//! a pipeline run therefore gets a copy at its first change, which it sees under the original's ID.

use std::collections::BTreeMap;

use runyard_state::State;
use runyard_state::entity::{Role, Run};
use runyard_tracking::{LoggedModel, TrackedRun, TrackingSnapshot};
use runyard_types::{AttemptKey, Digest, RunName};

use crate::caller::MlflowCaller;
use crate::context::MlflowContext;
use crate::error::MlflowError;
use crate::tags;

/// The longest chain of resumed runs that is followed.
const RESUMES_MAX: usize = 100;

/// Where a stage's changes to another pipeline run's MLflow run go.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Continuation {
    InPlace,
    InCopy,
}

/// Returns how the stages of `pipeline_run` may continue `run`, or `None` if they may not.
pub(super) fn continuation(
    state: &State,
    pipeline_run: &Run,
    run: &TrackedRun,
) -> Option<Continuation> {
    let followed = followed_runs(state, pipeline_run);
    let is_followed =
        |attempt: &AttemptKey| attempt.task.run().is_some_and(|name| followed.contains(&name));
    let is_restored = || {
        let mut producers =
            state.tasks_of(pipeline_run).filter_map(|task| task.producing_attempt());
        producers.any(|producer| run.is_used_by(&producer.task))
    };
    if !run.attempts().any(is_followed) && !is_restored() {
        return None;
    }

    let role = if run.user == pipeline_run.owner() { Role::Submitter } else { Role::Operator };
    let is_trusted = pipeline_run.policy.no_promote.is_none()
        && state.check_running_task_has_role(pipeline_run, role).is_ok();
    Some(if is_trusted { Continuation::InPlace } else { Continuation::InCopy })
}

/// Returns `pipeline_run`, the run that it resumes, the run which that one resumes, and so on.
fn followed_runs<'a>(state: &'a State, pipeline_run: &'a Run) -> Vec<&'a RunName> {
    let resumed_by = |name: &&'a RunName| {
        Some(&state.run(&pipeline_run.project, name)?.policy.resumes.as_ref()?.run)
    };
    std::iter::successors(Some(&pipeline_run.name), resumed_by).take(RESUMES_MAX).collect()
}

/// Returns the ID of the copy that the caller's pipeline run has of the run `id`, or else `id`.
pub(crate) fn visible_run_id(
    caller: &MlflowCaller,
    snapshot: &TrackingSnapshot,
    id: &str,
) -> String {
    let copy_id = caller.as_pipeline_stage().map(|(_, pipeline_run)| copy_id(pipeline_run, id));
    copy_id.filter(|copy_id| snapshot.run(copy_id).is_ok()).unwrap_or_else(|| id.to_owned())
}

/// Returns the ID under which the caller knows the source run of `model`: the original's, if that
/// run is its pipeline run's copy.
pub(crate) fn shown_source_run<'a>(
    caller: &MlflowCaller,
    snapshot: &'a TrackingSnapshot,
    model: &'a LoggedModel,
) -> &'a str {
    let id = model.source_run_id.as_deref().unwrap_or_default();
    let original = snapshot.run(id).ok().and_then(|run| run.tags.get(tags::COPY_TAG));
    let original = original.filter(|original| visible_run_id(caller, snapshot, original) == id);
    original.map_or(id, String::as_str)
}

fn copy_id(pipeline_run: &Run, id: &str) -> String {
    let hash = Digest::of(format!("{}/{id}", pipeline_run.uid).as_bytes());
    hash.as_bytes().iter().take(16).map(|byte| format!("{byte:02x}")).collect()
}

/// Copies the run `id` for the caller's pipeline run, and returns the copy's ID.
pub(super) async fn copy_run(
    ctx: &MlflowContext,
    caller: &MlflowCaller,
    pipeline_run: &Run,
    id: &str,
) -> Result<String, MlflowError> {
    let copy_id = copy_id(pipeline_run, id);
    let (stage, original_id) = (caller.clone(), id.to_owned());
    let retag =
        move |tags: &mut BTreeMap<String, String>| tags::mark_copy(&stage, original_id, tags);
    caller.tracking(ctx).copy_run(id, &copy_id, caller.user_name(), retag).await?;
    Ok(copy_id)
}
