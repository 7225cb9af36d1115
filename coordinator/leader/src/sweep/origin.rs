//! Looks up what a sweep starts from: its `start-with` entries and its cache key.

use runyard_pipeline::{SearchPoint, Stage, StartWith, Tune};
use runyard_state::entity::{EarlierTrial, Run, SweepOrigin};
use runyard_state::{State, SweepStep};
use runyard_types::states::TrialStatus;
use runyard_types::{Cause, ProjectName, RunName, StageName, encode};

use super::replay::cache_key;
use super::store::SweepStore;
use super::summary::{SweepSummary, summarize_sweep};
use super::trial::TrialSummary;

/// Maximum size of the earlier trials that a sweep keeps: half the largest log entry.
const EARLIER_BYTES_MAX: usize = 512 << 10;

/// Returns the step that starts the sweep, or that fails it if an earlier sweep cannot be used.
/// Returns `None` while an archived run is not available yet.
pub(super) fn start_step(
    state: &State,
    run: &Run,
    summary: &SweepSummary<'_>,
    store: &dyn SweepStore,
) -> Option<SweepStep> {
    let SweepSummary { task, tune, .. } = *summary;
    let stage = run.definition_of(task)?;

    let mut origin = SweepOrigin::default();
    let mut winners = Vec::new();
    for entry in &tune.start_with {
        let (name, stage_name) = match entry {
            StartWith::Point(point) => {
                origin.first_points.push(point.clone());
                continue;
            }
            StartWith::Sweep { run, stage } => (run, stage.as_ref()),
        };

        let state_with_run = if state.is_archived(&run.project, name) {
            store.archived(name)?.map_err(|reason| format!("`start-with: {name}`: {reason}"))
        } else {
            Ok(state)
        };
        match state_with_run
            .and_then(|state| earlier_sweep(state, &run.project, stage, (name, stage_name)))
        {
            Ok(earlier) => winners.extend(import(tune, &earlier, &mut origin.earlier_trials)),
            Err(reason) => return Some(SweepStep::Fail { cause: Cause::Failure, reason }),
        }
    }

    // Only a sweep's own trials have outputs and can win, so it runs the earlier winners again.
    for point in winners {
        if !origin.first_points.contains(&point) {
            origin.first_points.push(point);
        }
    }

    thin_out(&mut origin.earlier_trials);
    origin.cache_key = cache_key(state, run, stage, task, &origin, store);
    Some(SweepStep::Start(origin))
}

/// Finds the sweep that the sweep `stage` starts with: the stage `stage_name` of the run `name`.
///
/// # Errors
/// Fails with a remedy if there is no such sweep in `state`, or if it has another metric.
pub fn earlier_sweep<'a>(
    state: &'a State,
    project: &ProjectName,
    stage: &Stage,
    (name, stage_name): (&RunName, Option<&StageName>),
) -> Result<SweepSummary<'a>, String> {
    let with_context = |reason: String| format!("`start-with: {name}`: {reason}");
    let run = state.run(project, name).ok_or_else(|| {
        with_context(format!(
            "project {project} has no such run; list its runs with `runyard ps -a`"
        ))
    })?;

    let sweeps: Vec<&StageName> = run.pipeline.sweeps().map(|stage| &stage.name).collect();
    let chosen = match (stage_name, sweeps.as_slice()) {
        (None, [only_sweep]) => *only_sweep,
        _ => stage_name.unwrap_or(&stage.name),
    };
    let earlier = summarize_sweep(state, run, chosen, state.clock.wall).ok_or_else(|| {
        let choices: Vec<_> = sweeps.iter().map(|stage| format!("{name}/{stage}")).collect();
        with_context(if choices.is_empty() {
            "that run has no stage with `tune:`; name a run that has one".to_owned()
        } else {
            format!("that run has no sweep `{chosen}`; name one of {}", choices.join(", "))
        })
    })?;

    let earlier_metric = &earlier.tune.metric;
    match stage.tune.as_ref().map(|tune| &tune.metric).filter(|metric| *metric != earlier_metric) {
        None => Ok(earlier),
        Some(metric) => Err(with_context(format!(
            "that sweep's metric is `{}`{}, so its scores do not rank trials by `{}`; use the same \
             `metric`, or list its best values as a point",
            earlier_metric.name,
            if earlier_metric.goal != metric.goal {
                " with the opposite goal"
            } else if earlier_metric.name == metric.name {
                " with another `summary` or `runs`"
            } else {
                ""
            },
            metric.name
        ))),
    }
}

/// Adds the results of `earlier`, and of the sweeps that it started with, that lie in the search
/// space of `tune`. Returns the best of its own complete points among them.
fn import(
    tune: &Tune,
    earlier: &SweepSummary<'_>,
    imported: &mut Vec<EarlierTrial>,
) -> Option<SearchPoint> {
    let has_result = |trial: &&TrialSummary<'_>| {
        matches!(trial.status, TrialStatus::Complete | TrialStatus::Stopped | TrialStatus::Failed)
    };
    let results = earlier.ranked().into_iter().filter(has_result).filter_map(|trial| {
        let value = trial.value.filter(|value| value.is_finite());
        // `adopt` returns `None` for a point outside the search space.
        let point = tune.adopt(&trial.task.search_point())?;
        Some(EarlierTrial { point, value, stopped_at: trial.stopped_at() })
    });
    let results: Vec<_> = results.collect();
    let best = results.first().filter(|trial| trial.value.is_some() && trial.stopped_at.is_none());
    let best = best.map(|trial| trial.point.clone());

    let inherited = earlier.sweep.origin.iter().flat_map(|origin| &origin.earlier_trials);
    let adopt =
        |trial: &EarlierTrial| Some(EarlierTrial { point: tune.adopt(&trial.point)?, ..*trial });
    imported.extend(results.into_iter().chain(inherited.filter_map(adopt)));
    best
}

/// Drops every second trial until the rest fit in a command. They are ranked, so good and bad
/// results keep their proportion.
fn thin_out(trials: &mut Vec<EarlierTrial>) {
    while trials.len() > 1 && encode(trials).len() > EARLIER_BYTES_MAX {
        *trials = std::mem::take(trials).into_iter().step_by(2).collect();
    }
}
