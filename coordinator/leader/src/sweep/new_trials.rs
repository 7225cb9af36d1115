//! Decides which trials a sweep opens next, and which confirmation runs: repeats of the best trial
//! with other seeds.
//!
//! A *point* is one trial's hyperparameter values. A *rung* is a step at which a trial may be
//! stopped early.

use runyard_pipeline::SearchPoint;
use runyard_state::entity::{Run, TaskState, Trial};
use runyard_state::{NewTrial, SweepStep};
use runyard_tuning::{Sampler, trial_seed};
use runyard_types::encode;

use super::store::SweepStore;
use super::summary::SweepSummary;
use super::trial::earlier_for_sampler;

/// Maximum number of trials per command, which bounds the time that one decision samples for.
const BATCH_MAX: usize = 64;
/// The size beyond which a command takes no further trial: a quarter of the largest log entry.
const BATCH_BYTES_MAX: usize = 256 << 10;

/// Returns the step that opens up to `slots` trials, or `None` if the limits allow none or a grid
/// is exhausted.
pub(super) fn search_step(
    run: &Run,
    summary: &SweepSummary<'_>,
    slots: usize,
    store: &dyn SweepStore,
) -> Option<SweepStep> {
    let SweepSummary { sweep, tune, .. } = summary;
    let count = slots.min(affordable_trials(summary)).min(BATCH_MAX);
    if count == 0 || sweep.stop.is_some() {
        return None;
    }
    // The ended trials that a retry is going to run again come first.
    if !sweep.reruns.is_empty() {
        return Some(SweepStep::Rerun(sweep.reruns.iter().take(count).copied().collect()));
    }

    // The origin is what the sweep starts from: a cache key, `start-with` and earlier trials.
    let origin = sweep.origin.as_ref()?;
    let next_number = sweep.trials_created;
    let count = count.min(sweep.trials_max.saturating_sub(next_number) as usize);
    if count == 0 {
        return None;
    }

    // Points come from a cached sweep with the same key, else from `start-with`, else from the
    // sampler. Each is paired with its early stop in the cached sweep, if any.
    let key = if run.no_cache { None } else { origin.cache_key };
    let cached_trials = key.map(|key| store.remembered(&key)).unwrap_or_default();
    // If all replayed trials were stopped early, repeating those stops would leave no winner.
    let keeps_stops =
        cached_trials.iter().take(sweep.trials_max as usize).any(|trial| trial.stopped.is_none());
    let replayed = cached_trials.into_iter().skip(next_number as usize).take(count);
    let mut points: Vec<_> = replayed
        .map(|trial| (trial.point, if keeps_stops { trial.stopped } else { None }))
        .collect();
    if points.is_empty() {
        let first_points = origin.first_points.iter().skip(next_number as usize).take(count);
        points.extend(first_points.map(|point| (point.clone(), None)));
    }
    if points.is_empty() {
        points.extend(sample(summary, count).into_iter().map(|point| (point, None)));
    }

    add_trials_step(points.into_iter().zip(next_number..).map(
        |((point, stopped_before), number)| NewTrial {
            point,
            seed: trial_seed(tune.seed, number),
            confirms: None,
            rungs_of_earlier_stop: stopped_before,
        },
    ))
}

fn sample(summary: &SweepSummary<'_>, count: usize) -> Vec<SearchPoint> {
    let tune = summary.tune;
    let earlier = summary.sweep.origin.iter().flat_map(|origin| &origin.earlier_trials);
    let mut history: Vec<_> = earlier.map(|trial| earlier_for_sampler(tune, trial)).collect();
    history.extend(summary.trials.iter().map(|trial| trial.for_sampler(tune)));
    Sampler::new(tune).suggest(&history, count)
}

/// Returns how many more trials may start within the budget. Every open or new trial is expected
/// to need the mean GPU time of those that have ended.
fn affordable_trials(summary: &SweepSummary<'_>) -> usize {
    let Some(budget) = summary.sweep.gpu_time_budget else { return usize::MAX };

    let open_trials = summary.trials.iter().filter(|trial| trial.status.is_open());
    let ended_trials = summary.trials.iter().filter(|trial| !trial.status.is_open());
    let ended_ms = ended_trials.map(|trial| trial.gpu_ms).filter(|ms| *ms > 0);
    let mean_ms = ended_ms.clone().sum::<u64>().checked_div(ended_ms.count() as u64).unwrap_or(0);

    let expected_ms: u64 = open_trials.map(|trial| mean_ms.saturating_sub(trial.gpu_ms)).sum();
    let remaining_ms = budget.0.saturating_sub(summary.gpu_ms.saturating_add(expected_ms));
    usize::try_from(remaining_ms.div_ceil(mean_ms.max(1))).unwrap_or(usize::MAX)
}

/// Returns the step that opens up to `slots` confirmation runs of the best trial, or `None` if it
/// has enough.
pub(super) fn confirmation_step(summary: &SweepSummary<'_>, slots: usize) -> Option<SweepStep> {
    let SweepSummary { sweep, tune, best, .. } = summary;
    if sweep.stop.as_ref().is_some_and(|stop| stop.is_immediate) {
        return None;
    }

    let best = best.as_ref()?;
    let existing = best.confirmations.iter().filter(|run| run.task.state != TaskState::Cancelled);
    let count = (tune.confirm as usize).saturating_sub(existing.count()).min(slots).min(BATCH_MAX);
    let numbers = (Trial::FIRST_CONFIRMATION + sweep.confirmations_created..).take(count);
    add_trials_step(numbers.map(|number| NewTrial {
        point: best.trial.task.search_point(),
        seed: trial_seed(tune.seed, number),
        confirms: Some(best.trial.number),
        rungs_of_earlier_stop: None,
    }))
}

fn add_trials_step(trials: impl Iterator<Item = NewTrial>) -> Option<SweepStep> {
    let mut bytes = 0;
    let fits = |trial: &NewTrial| {
        let is_below_limit = bytes <= BATCH_BYTES_MAX;
        bytes += encode(trial).len();
        is_below_limit
    };
    let trials: Vec<_> = trials.take_while(fits).collect();
    (!trials.is_empty()).then_some(SweepStep::AddTrials(trials))
}
