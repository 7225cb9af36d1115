//! The training that a simulated trial does. Its result depends only on its value and its seed, so
//! the invariants know what each trial must report, whatever happens to its workers.

use std::collections::BTreeMap;

use runyard_proto::agent::{RungRule, RungValues, WorkerReport, WorkerSpec};
use runyard_state::entity::Task;

/// A trial runs for at most this long.
pub(crate) const TRIAL_MS_MAX: u64 = 12_000;
/// The duration of a training step.
const STEP_MS: u64 = 1_000;

/// The inputs of a trial.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TrialInputs {
    pub(crate) x: u32,
    pub(crate) seed: u32,
}

impl TrialInputs {
    /// Returns the inputs that the state records for a trial.
    pub(crate) fn of(task: &Task) -> Option<Self> {
        Some(Self { x: task.param_values.get("x")?.parse().ok()?, seed: task.trial()?.seed })
    }

    pub(crate) fn crashes(self) -> bool {
        self.x % 8 == 3
    }

    /// Returns the final loss, which is infinite if the training diverges. NaN would make equal
    /// states compare as different.
    pub(crate) fn loss(self) -> f64 {
        if self.x % 16 == 6 {
            return f64::INFINITY;
        }
        f64::from(self.x.abs_diff(17)) + f64::from(self.seed % 8) / 4.0
    }

    /// Returns the final loss of a trial that neither crashes nor diverges.
    pub(crate) fn valid_loss(self) -> Option<f64> {
        Some(self.loss()).filter(|loss| loss.is_finite() && !self.crashes())
    }
}

/// A worker's training.
#[derive(Debug, Clone)]
pub(crate) struct SimTraining {
    pub(crate) inputs: TrialInputs,
    rule: Option<RungRule>,
    /// How long it has run.
    pub(crate) ran_ms: u64,
}

impl SimTraining {
    /// Returns the training of a worker, if it belongs to a trial.
    pub(crate) fn of(spec: &WorkerSpec) -> Option<Self> {
        let number = |name: &str| spec.env.get(name)?.parse().ok();
        let inputs =
            TrialInputs { x: number("RUNYARD_PARAM_X")?, seed: number("RUNYARD_TRIAL_SEED")? };
        Some(Self { inputs, rule: spec.rung_rule.clone(), ran_ms: 0 })
    }

    /// Adds the rungs reached so far to `report`, and the last metrics if the process has ended.
    pub(crate) fn write(&self, report: &mut WorkerReport, has_ended: bool, is_complete: bool) {
        let steps = self.ran_ms / STEP_MS;
        let metrics_at = |step: u64| metrics(self.inputs.loss() + 8.0 / step as f64);
        let rungs = self.rule.as_ref().map(|rule| {
            let reached = rule.steps.iter().filter(|step| is_complete || **step <= steps);
            let values = reached.map(|step| (*step, metrics_at(*step)[&rule.metric])).collect();
            RungValues { metric: rule.metric.clone(), values }
        });
        report.rungs = rungs.filter(|rungs| !rungs.values.is_empty());
        // A trial that was cut short leaves the best score of all, which must not win.
        if has_ended {
            report.metrics = metrics(if is_complete { self.inputs.loss() } else { -1.0 });
        }
    }
}

/// Returns a metric for each goal.
fn metrics(loss: f64) -> BTreeMap<String, f64> {
    [("loss".to_owned(), loss), ("gain".to_owned(), -loss)].into()
}
