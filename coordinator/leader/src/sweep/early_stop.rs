//! Takes the rung values that agents report for running trials, and applies the stopping rule.
//! A *rung* is a training step at which a trial's metric is compared with that of the others.

use runyard_state::entity::{RungValues, Task};
use runyard_state::{RungReport, SweepStep};
use runyard_tuning::{rungs, should_stop};
use runyard_types::{AttemptKey, WorkerKey};

use super::summary::SweepSummary;
use crate::soft_state::LeaderSoftState;

/// Maximum number of trials per command, which keeps it far below the size of a log entry.
const REPORTS_MAX: usize = 512;

/// Returns the step that records the rungs that trials have newly reached, if there are any.
pub(super) fn record_rungs_step(
    soft_state: &LeaderSoftState,
    summary: &SweepSummary<'_>,
) -> Option<SweepStep> {
    let rule = summary.tune.early_stop.as_ref()?;
    let metric = &summary.tune.metric;
    let steps = rungs(rule);
    let open_trials = summary.trials.iter().filter(|trial| trial.status.is_open());
    let updates =
        open_trials.filter_map(|trial| Some((trial, new_values(soft_state, trial.task, &steps)?)));
    let updates: Vec<_> = updates.take(REPORTS_MAX).collect();

    let reports = updates.iter().filter_map(|(trial, values)| {
        // A trial that passed several rungs since its last report is judged by the last of them.
        let (step, value) = values.last_key_value()?;
        let is_furthest_rung = trial.task.trial()?.rungs.range(step..).next().is_none();

        let recorded =
            summary.trials.iter().filter_map(|peer| peer.task.rung_value(&metric.name, *step));
        let peers = updates.iter().filter(|(peer, _)| peer.number != trial.number);
        let peer_values = recorded.chain(peers.filter_map(|(_, values)| values.get(step).copied()));
        let peer_losses: Vec<f64> = peer_values.map(|value| metric.loss(value)).collect();

        let stop = is_furthest_rung && should_stop(rule, metric.loss(*value), &peer_losses);
        Some(RungReport { number: trial.number, values: values.clone(), stop })
    });
    let reports: Vec<_> = reports.collect();
    (!reports.is_empty()).then_some(SweepStep::RecordRungs(reports))
}

/// Returns the values that the trial's live attempt has reported at those of `steps` that are not
/// recorded yet. An attempt that repeats steps after a restart therefore changes nothing.
fn new_values(soft_state: &LeaderSoftState, task: &Task, steps: &[u64]) -> Option<RungValues> {
    let trial = task.trial().filter(|trial| trial.stopped_at.is_none())?;
    let attempt = task.attempts.last().filter(|attempt| attempt.outcome.is_none())?;
    let key = AttemptKey { task: task.key.clone(), number: attempt.number };

    // As for the task's metrics, the lowest rank that reports counts.
    let ranks = 0..attempt.workers.len() as u32;
    let mut reports = ranks
        .filter_map(|rank| soft_state.worker_report(&WorkerKey { attempt: key.clone(), rank }));
    // A worker that has exited has nothing left to stop, and its result brings its values.
    let report =
        reports.find(|report| report.rungs.is_some()).filter(|report| report.exit.is_none())?;

    let mut values = report.rungs?.values;
    values.retain(|step, _| steps.contains(step) && !trial.rungs.contains_key(step));
    (!values.is_empty()).then_some(values)
}
