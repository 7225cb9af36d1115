//! Chooses the checkpoints of an earlier run from which a new run starts.

mod differences;
mod points;
#[cfg(test)]
mod tests;
mod trust;

use std::collections::BTreeMap;

use runyard_pipeline::{Pipeline, StageKind, StageRole, StartWith};
use runyard_state::State;
use runyard_state::entity::{Resumption, RetainedData, Run};
use runyard_types::StageName;
use tonic::Status;

pub use self::differences::changed_inputs_warning;
pub(crate) use self::points::EarlierRun;
pub use self::points::HasTree;
use self::points::{describe_fallback, is_unfinished, search_point};
pub(crate) use self::trust::check_origin;
use crate::stored_pipelines;

/// The checkpoints that a new run inherits.
#[derive(Debug)]
pub struct ResumePlan {
    pub resumption: Resumption,
    /// Each with the stage that it is about. It does not matter if that stage is restored.
    pub warnings: Vec<(StageName, String)>,
}

/// Returns the checkpoints of `earlier` for the run `new`, which is not submitted yet. `state` must
/// include `earlier`.
///
/// # Errors
/// Fails with a remedy if there are none, or if unfinished work would start from the beginning
/// because its checkpoints are gone.
pub fn plan_resume(
    state: &State,
    earlier: &Run,
    new: &Run,
    has_tree: HasTree<'_>,
) -> Result<ResumePlan, Status> {
    let mut source = EarlierRun { state, run: earlier, has_tree, warnings: Vec::new() };
    // Loading a checkpoint can execute code, which would get the new run's secrets and rights.
    if earlier.policy.is_fork() {
        return Err(source.refusal("it ran code from a fork, whose checkpoints no other run gets"));
    }

    source.warnings.extend(shell_warning(earlier));
    let mut points = BTreeMap::new();
    for stage in new.pipeline.stages.iter().filter(|it| new.policy.reused_stage(&it.name).is_none())
    {
        let stage_points = source.points_for(stage)?;
        if !stage_points.is_empty() {
            let distrust = trust::check(state, earlier, new, stage, &stage_points);
            let distrust = distrust.map_err(|reason| source.refusal(&reason))?;
            source.warnings.extend(distrust.map(|text| (stage.name.clone(), text)));

            let warnings = differences::submission_warnings(new, stage, &stage_points);
            source.warnings.extend(warnings.into_iter().map(|text| (stage.name.clone(), text)));
            points.insert(stage.name.clone(), stage_points);
        }
    }

    if points.is_empty() {
        return Err(source.refusal(&source.explain_lack_of_points()));
    }
    stored_pipelines::check_checkpoint_format(earlier, new)
        .map_err(|reason| source.refusal(&reason))?;
    let resumption = Resumption { run: earlier.name.clone(), points };
    Ok(ResumePlan { resumption, warnings: source.warnings })
}

/// Returns a warning if `run` hosted a shell in a stage with checkpoints, where nothing saves them.
fn shell_warning(run: &Run) -> Option<(StageName, String)> {
    let mut stages = run.pipeline.stages.iter();
    let host =
        stages.find(|stage| stage.role() == StageRole::Shell && stage.checkpoint.is_some())?;
    let warning = format!(
        "what was saved in the shell {0} is no checkpoint, and is not used; continue with it in \
         `runyard shell {0}`, or download it with `runyard artifacts get {0}` and pass it as a \
         `file:` input whose `at:` is in the checkpoint directory",
        run.name
    );
    Some((host.name.clone(), warning))
}

/// Makes each resumed sweep begin with the trials of `earlier`, in their order. A sampler's choices
/// depend on timing, so it would not arrive at the values that have checkpoints.
pub fn repeat_trials(
    state: &State,
    earlier: &Run,
    resumption: &Resumption,
    pipeline: &mut Pipeline,
) {
    for stage in &mut pipeline.stages {
        let Some((tune, points)) = stage.tune.as_mut().zip(resumption.points.get(&stage.name))
        else {
            continue;
        };

        let tasks = state.stage_tasks(&earlier.project, &earlier.name, &stage.name);
        let trials = tasks.filter(|task| task.trial().is_some_and(|it| it.confirms.is_none()));
        let mut first_points: Vec<_> = trials.map(|task| task.search_point()).collect();
        // `earlier` may have ended before it reached all the trials that it had inherited.
        for point in points.iter().map(|point| search_point(&point.values)) {
            if !first_points.contains(&point) {
                first_points.push(point);
            }
        }
        first_points.retain(|point| tune.adopt(point).as_ref() == Some(point));

        tune.start_with.retain(
            |entry| !matches!(entry, StartWith::Point(point) if first_points.contains(point)),
        );
        tune.start_with.splice(0..0, first_points.into_iter().map(StartWith::Point));
    }
}

/// Returns whether `--resume-from` would save work that the unsuccessful `run` has done.
pub fn is_worth_resuming(state: &State, run: &Run) -> bool {
    if run.policy.is_fork() || run.policy.shell.is_some() || run.policy.reproduces.is_some() {
        return false;
    }

    let has_own_checkpoint = state.tasks_of(run).any(|task| {
        let stage = run.definition_of(task);
        is_unfinished(task)
            && stage.is_some_and(|stage| stage.kind == StageKind::Task)
            && task.resumable_checkpoints().next().is_some()
    });
    if has_own_checkpoint {
        !state.is_past_retention(run, RetainedData::Checkpoints)
    } else {
        run.policy.resumes.is_some() && !state.is_past_retention(run, RetainedData::Outputs)
    }
}

/// Returns warnings for a retry of `run` whose tasks cannot resume from their own checkpoints.
pub fn retry_warnings(state: &State, run: &Run) -> Vec<String> {
    let keys = state.tasks_with_expired_checkpoints(run);
    let tasks = keys.iter().filter_map(|key| state.tasks.get(key));
    let (falling_back, restarting): (Vec<_>, Vec<_>) =
        tasks.partition(|task| !run.resume_points(task).is_empty());

    let reason = state.retention.describe_expiry(&run.project, RetainedData::Checkpoints);
    let warnings = [falling_back, restarting].into_iter().filter_map(|tasks| {
        let first = tasks.first()?;
        let others = match tasks.len() {
            1 => String::new(),
            count => format!(" and {} other tasks", count - 1),
        };
        let start = match run.resume_points(first).last() {
            Some(older) => describe_fallback(older),
            None => "the work starts from the beginning".to_owned(),
        };
        Some(format!("the checkpoints of {}{others} have {reason}, so {start}", first.key))
    });
    warnings.collect()
}
