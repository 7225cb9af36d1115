//! Summarizes a sweep from its run and tasks.
//!
//! A trial's *score* is its metric's last or best value, but only if the trial is complete. A *loss*
//! is a value signed so that lower is better.

use runyard_pipeline::Tune;
use runyard_state::State;
use runyard_state::entity::{Run, Sweep, Task, Trial};
use runyard_tuning::{ConfirmedScore, StoppedEarly, confirmed_score, importance};
use runyard_types::states::TrialStatus;
use runyard_types::{Name, StageName, TimestampMs};

use super::trial::TrialSummary;

/// The trials of a sweep, and what they show so far.
#[derive(Debug, Clone)]
pub struct SweepSummary<'a> {
    /// The sweep task. Its state and reason are the sweep's.
    pub task: &'a Task,
    pub tune: &'a Tune,
    pub sweep: &'a Sweep,
    /// The trials by number, without the confirmation runs.
    pub trials: Vec<TrialSummary<'a>>,
    /// The complete trial with the best score. The lower number wins a tie.
    pub best: Option<BestTrialSummary<'a>>,
    /// The GPU time of the trials and confirmation runs, including those that are running.
    pub gpu_ms: u64,
    /// An estimate of the GPU time that the stopped trials would have needed to finish, from the
    /// mean of the complete trials.
    pub gpu_ms_saved: u64,
    /// The running time of the trials and confirmation runs.
    pub run_ms: u64,
    /// The running time that early stopping saved, estimated as for `gpu_ms_saved`.
    pub run_ms_saved: u64,
}

/// The best trial, and its confirmation runs, which repeat it with fresh seeds.
#[derive(Debug, Clone)]
pub struct BestTrialSummary<'a> {
    pub trial: TrialSummary<'a>,
    pub confirmations: Vec<TrialSummary<'a>>,
    /// The mean score of the complete confirmation runs.
    pub confirmed: Option<ConfirmedScore>,
}

impl BestTrialSummary<'_> {
    /// Returns the confirmed score, or the trial's own if there is none. The latter is optimistic,
    /// because the trial was chosen for it.
    pub fn value(&self) -> f64 {
        self.confirmed.map(|score| score.mean).or(self.trial.value).unwrap_or(f64::NAN)
    }

    /// Returns whether more confirmation runs have failed than completed. The score of the others
    /// would misrepresent the trial's values.
    pub fn is_refuted(&self) -> bool {
        self.count_confirmations(TrialStatus::Failed)
            > self.count_confirmations(TrialStatus::Complete)
    }

    pub(super) fn count_confirmations(&self, status: TrialStatus) -> usize {
        self.confirmations.iter().filter(|run| run.status == status).count()
    }
}

/// Summarizes a stage's sweep at the time `now`, in time linear in its trials. Returns `None` if
/// the stage is not a sweep.
pub fn summarize_sweep<'a>(
    state: &'a State,
    run: &'a Run,
    stage: &StageName,
    now: TimestampMs,
) -> Option<SweepSummary<'a>> {
    let tune = run.pipeline.stage(stage.as_str())?.tune.as_deref()?;
    let mut tasks = state.stage_tasks(&run.project, &run.name, stage);
    let task = tasks.next()?;
    let mut trials: Vec<_> =
        tasks.filter_map(|task| TrialSummary::from_task(task, tune, now)).collect();
    let gpu_ms = trials.iter().map(|trial| trial.gpu_ms).sum();
    let run_ms = trials.iter().map(|trial| trial.run_ms).sum();

    let mut confirmations =
        trials.split_off(trials.partition_point(|trial| trial.number < Trial::FIRST_CONFIRMATION));
    let scored = trials.iter().filter_map(|trial| Some((trial, tune.metric.loss(trial.score()?))));
    let best =
        scored.min_by(|(_, a_loss), (_, b_loss)| a_loss.total_cmp(b_loss)).map(|(trial, _)| {
            // An extended sweep may also have confirmed an earlier winner.
            confirmations.retain(|confirmation| {
                confirmation.task.trial().and_then(|role| role.confirms) == Some(trial.number)
            });
            let scores: Vec<f64> = confirmations.iter().filter_map(TrialSummary::score).collect();
            BestTrialSummary { trial: *trial, confirmations, confirmed: confirmed_score(&scores) }
        });

    Some(SweepSummary {
        task,
        tune,
        sweep: task.sweep()?,
        gpu_ms,
        gpu_ms_saved: time_saved(&trials, |trial| trial.gpu_ms),
        run_ms,
        run_ms_saved: time_saved(&trials, |trial| trial.run_ms),
        trials,
        best,
    })
}

fn time_saved(trials: &[TrialSummary<'_>], time: fn(&TrialSummary<'_>) -> u64) -> u64 {
    let executed =
        |status| trials.iter().filter(move |trial| trial.status == status && !trial.task.cached);
    let complete = || executed(TrialStatus::Complete).map(time);
    let mean = complete().sum::<u64>().checked_div(complete().count() as u64).unwrap_or(0);
    executed(TrialStatus::Stopped).map(|trial| mean.saturating_sub(time(trial))).sum()
}

impl<'a> SweepSummary<'a> {
    /// Returns the complete trials by score, then the stopped ones by how far they got and by their
    /// last value, then the others by number.
    pub fn ranked(&self) -> Vec<&TrialSummary<'a>> {
        // The sort key is ((group, order within the group), loss). Open trials lead the last group.
        let key = |trial: &TrialSummary<'_>| {
            let loss = trial
                .value
                .filter(|value| value.is_finite())
                .map(|value| self.tune.metric.loss(value));
            match (trial.status, trial.stopped_at()) {
                (TrialStatus::Complete, _) => ((0, 0), loss.unwrap_or(f64::INFINITY)),
                (_, Some(step)) => ((1, u64::MAX - step), loss.unwrap_or(f64::INFINITY)),
                (status, None) => ((2, u64::from(!status.is_open())), 0.0),
            }
        };

        let mut ranked: Vec<_> = self.trials.iter().map(|trial| (key(trial), trial)).collect();
        ranked.sort_by(|((a_order, a_loss), _), ((b_order, b_loss), _)| {
            a_order.cmp(b_order).then(a_loss.total_cmp(b_loss))
        });
        ranked.into_iter().map(|(_, trial)| trial).collect()
    }

    /// Returns each hyperparameter's share of the explained variance, largest first. Empty if there
    /// are too few trials to tell.
    ///
    /// # Errors
    /// Fails if a trial was stopped early.
    pub fn importance(&self) -> Result<Vec<(Name, f64)>, StoppedEarly> {
        let trials: Vec<_> = self.trials.iter().map(|trial| trial.for_sampler(self.tune)).collect();
        importance(self.tune, &trials)
    }

    /// Returns the number of trials with this status.
    pub fn count(&self, status: TrialStatus) -> usize {
        self.trials.iter().filter(|trial| trial.status == status).count()
    }

    /// Returns whether the sweep has a budget and has used all of it.
    pub fn is_over_budget(&self) -> bool {
        self.sweep.gpu_time_budget.is_some_and(|budget| self.gpu_ms >= budget.0)
    }
}
