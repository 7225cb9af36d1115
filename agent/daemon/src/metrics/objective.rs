//! Summarizes a trial's *objective*, the metric by which its sweep ranks it, and counts its reports.
//!
//! Each source has a tracker of its own, which sees the points before duplicates are dropped. Folds
//! with equal values thus stay apart, and a point that goes to two sources counts once in each.

use std::collections::BTreeMap;

use prost::Message;
use runyard_proto::agent::{ObjectiveRule, ObjectiveRun, ObjectiveSummary, RungValues};

use super::point::{MetricPoint, PointSource};

/// Maximum number of runs in a summary, which is also the coordinator's limit.
const RUNS_MAX: usize = 256;

/// Tracks the objective in one source. It is a message so that the merger can save it.
#[derive(Clone, PartialEq, Message)]
pub(super) struct ObjectiveTracker {
    #[prost(message, required, tag = "1")]
    summary: ObjectiveSummary,
    /// The numbers of reports at which the sweep compares its trials.
    #[prost(uint64, repeated, tag = "2")]
    rung_reports: Vec<u64>,
    #[prost(btree_map = "uint64, double", tag = "3")]
    rung_values: BTreeMap<u64, f64>,
    /// The writer of this attempt's previous point.
    #[prost(uint32, optional, tag = "4")]
    previous_writer: Option<u32>,
    /// This attempt's last point that counted as a report.
    #[prost(message, optional, tag = "5")]
    last_report: Option<CountedReport>,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct CountedReport {
    #[prost(uint32, tag = "1")]
    writer: u32,
    #[prost(uint64, tag = "2")]
    at_ms: u64,
    #[prost(uint64, tag = "3")]
    value_bits: u64,
}

impl ObjectiveTracker {
    /// Creates a tracker that continues the curve of the earlier attempts.
    pub(super) fn new(rule: &ObjectiveRule, source: PointSource) -> Self {
        let mut summary = rule.earlier.clone().unwrap_or_default();
        summary.metric.clone_from(&rule.metric);
        // What the script writes after several folds is their result, and not part of the last.
        if source == PointSource::StageFile && summary.runs.len() > 1 {
            summary.runs.clear();
            summary.has_omitted_runs = false;
        }
        Self { summary, rung_reports: rule.rung_reports.clone(), ..Self::default() }
    }

    pub(super) fn metric(&self) -> &str {
        &self.summary.metric
    }

    /// Adds a point, if it is one of the objective.
    pub(super) fn add_point(&mut self, point: &MetricPoint, source: PointSource) {
        if point.name != self.summary.metric {
            return;
        }

        let run_index = self.run_index(point, source);
        let is_new_writer = self.previous_writer.replace(point.writer.id) != Some(point.writer.id);
        let run = &mut self.summary.runs[run_index];
        let has_steps = run.last_step > 0;
        let is_placeholder = resembles_placeholder(point) && (is_new_writer || has_steps);

        // Lightning writes its placeholders again when it tests or resumes. In other sources, such
        // a point is more likely a final result without a step.
        if is_placeholder && has_steps && source == PointSource::TensorBoard {
            return;
        }
        if point.at_ms >= run.last_ms || point.step > run.last_step {
            (run.last, run.last_ms) = (point.value, point.at_ms);
        }
        run.last_step = run.last_step.max(point.step);
        if is_placeholder {
            return;
        }

        if point.value.is_finite() {
            widen_extremes(run, Some(point.value), Some(point.value));
        }
        if self.is_new_report(point) {
            self.count_report(point);
        }
    }

    /// Records that the script has ended a run as successful.
    pub(super) fn finish_run(&mut self, id: u32) {
        if let Some(run) = self.summary.runs.iter_mut().find(|run| run.id == id) {
            run.is_finished = true;
        }
    }

    /// Returns the index of the point's run, which is added if it is new.
    fn run_index(&mut self, point: &MetricPoint, source: PointSource) -> usize {
        let id = if source.has_runs() { point.writer.id } else { 0 };
        let runs = &mut self.summary.runs;
        if let Some(index) = runs.iter().position(|run| run.id == id) {
            return index;
        }

        // A resumed script usually opens a new run. That is the next fold only if the last one was
        // finished, and its steps do not go on.
        if self.previous_writer.is_none()
            && let Some(run) = runs.last_mut()
            && (!run.is_finished || run.first_step < run.last_step.min(point.step))
        {
            (run.id, run.is_finished) = (id, false);
            return runs.len() - 1;
        }

        if runs.len() >= RUNS_MAX {
            runs.remove(0);
            self.summary.has_omitted_runs = true;
        }
        let (first_step, last_step) = (point.step, point.step);
        runs.push(ObjectiveRun {
            id,
            last: point.value,
            first_step,
            last_step,
            ..Default::default()
        });
        runs.len() - 1
    }

    /// Returns whether a point is more than a repetition: by another rank, in a repeated request, or
    /// of steps before a resume.
    fn is_new_report(&self, point: &MetricPoint) -> bool {
        let ObjectiveSummary { reports, last_step, ref runs, .. } = self.summary;
        if reports == 0 || point.step > last_step {
            return true;
        }

        // The steps start over with each fold, and with each attempt if a library counts them.
        let first_step = runs.first().map_or(0, |run| run.first_step);
        let starts_over = point.step <= first_step && first_step < last_step;
        let has_no_steps = point.step == 0 && last_step == 0;
        let follows = |last: CountedReport| {
            if last.writer != point.writer.id {
                return point.writer.started_ms >= last.at_ms;
            }
            point.at_ms > last.at_ms
                || point.at_ms == last.at_ms && point.value.to_bits() != last.value_bits
        };
        (starts_over || has_no_steps) && self.last_report.is_none_or(follows)
    }

    fn count_report(&mut self, point: &MetricPoint) {
        self.summary.reports = self.summary.reports.saturating_add(1);
        self.summary.last_step = point.step;
        self.last_report = Some(CountedReport {
            writer: point.writer.id,
            at_ms: point.at_ms,
            value_bits: point.value.to_bits(),
        });

        if self.rung_reports.contains(&self.summary.reports) {
            self.rung_values.insert(self.summary.reports, point.value);
        }
    }

    /// Returns the summary, once this attempt has logged the objective to the source.
    pub(super) fn summary(&self) -> Option<ObjectiveSummary> {
        let mut summary = self.previous_writer.map(|_| self.summary.clone())?;
        summary.runs.sort_by_key(|run| run.last_ms);
        Some(summary)
    }

    /// Returns the values at the rungs that count reports, once this attempt has reached one.
    pub(super) fn rungs(&self) -> Option<RungValues> {
        let metric = self.summary.metric.clone();
        (!self.rung_values.is_empty())
            .then(|| RungValues { metric, values: self.rung_values.clone() })
    }
}

/// Adds to `summary` what `other`, the summary of another source, shows of the same curve.
pub(super) fn combine_summaries(
    mut summary: ObjectiveSummary,
    other: ObjectiveSummary,
) -> ObjectiveSummary {
    if other.reports > summary.reports {
        (summary.reports, summary.last_step) = (other.reports, other.last_step);
    }
    if let ([run], [other_run]) = (&mut summary.runs[..], &other.runs[..]) {
        widen_extremes(run, other_run.min, other_run.max);
    }
    summary
}

fn widen_extremes(run: &mut ObjectiveRun, min: Option<f64>, max: Option<f64>) {
    run.min = run.min.into_iter().chain(min).reduce(f64::min);
    run.max = run.max.into_iter().chain(max).reduce(f64::max);
}

/// Lightning logs `hp_metric` as -1 at step 0, and its manual has users log their own metrics as 0.
fn resembles_placeholder(point: &MetricPoint) -> bool {
    point.step == 0 && (point.value == 0.0 || point.value == -1.0)
}

#[cfg(test)]
mod tests;
