//! Summarizes a trial's *objective*, the metric by which its sweep ranks it, and counts its reports.
//!
//! Each logger has a tracker of its own, which sees the points before duplicates are dropped. Folds
//! with equal values thus stay apart, and a point that goes to two loggers counts once in each.

use std::collections::BTreeMap;

use prost::Message;
use runyard_evaluation::metrics::sources::{self, EarlierCurve, MetricLogger};
use runyard_proto::agent::{ObjectiveRule, ObjectiveRun, ObjectiveSummary, RungValues};

use super::point::MetricPoint;

/// Maximum number of runs in a summary, which is also the coordinator's limit.
const RUNS_MAX: usize = 256;

/// Tracks the objective in one logger. It is a message so that the merger can save it.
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
    /// The runs of the earlier attempts, as they were at the checkpoint.
    #[prost(message, repeated, tag = "6")]
    earlier_runs: Vec<ObjectiveRun>,
    /// A new directory that was joined to an earlier run although its steps started over.
    #[prost(string, optional, tag = "7")]
    pub(super) ambiguous_directory: Option<String>,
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
    pub(super) fn new(rule: &ObjectiveRule, logger: MetricLogger) -> Self {
        let mut summary = rule.earlier.clone().unwrap_or_default();
        summary.metric.clone_from(&rule.metric);
        // What the script writes after several folds is their result, and not part of the last.
        if logger == MetricLogger::StageFile && summary.runs.len() > 1 {
            summary.runs.clear();
            summary.has_omitted_runs = false;
        }
        let earlier_runs = summary.runs.clone();
        Self { summary, earlier_runs, rung_reports: rule.rung_reports.clone(), ..Self::default() }
    }

    pub(super) fn metric(&self) -> &str {
        &self.summary.metric
    }

    /// Adds a point, if it is one of the objective.
    pub(super) fn add_point(&mut self, point: &MetricPoint, logger: MetricLogger) {
        if point.name != self.summary.metric {
            return;
        }

        if logger == MetricLogger::TensorBoard && self.drops_late_placeholder(point) {
            self.previous_writer = Some(point.writer.id);
            return;
        }

        let run_index = self.run_index(point, logger);
        let is_new_writer = self.previous_writer.replace(point.writer.id) != Some(point.writer.id);
        let run = &mut self.summary.runs[run_index];
        let has_steps = run.last_step > 0;
        let is_placeholder = resembles_placeholder(point) && (is_new_writer || has_steps);

        if logger == MetricLogger::TensorBoard && has_only_placeholder(run) {
            run.first_step = point.step;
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

    /// Lightning writes its placeholders to TensorBoard again when it tests or resumes, often in a new
    /// directory. Returns whether `point` is one, and removes those that were read ahead of it. In
    /// other loggers, such a point is more likely a final result without a step.
    fn drops_late_placeholder(&mut self, point: &MetricPoint) -> bool {
        let (runs, id) = (&mut self.summary.runs, point.writer.directory_id);
        if point.step > 0 {
            runs.retain(|run| !has_only_placeholder(run) || run.last_ms <= point.at_ms);
        }
        let precedes = |run: &ObjectiveRun| run.id == id || run.last_ms < point.at_ms;
        resembles_placeholder(point) && runs.iter().any(|run| run.last_step > 0 && precedes(run))
    }

    /// Records that the script has ended a run as successful.
    pub(super) fn finish_run(&mut self, id: u32) {
        if let Some(run) = self.summary.runs.iter_mut().find(|run| run.id == id) {
            run.is_finished = true;
        }
    }

    /// Returns the index of the point's run, which is added if it is new.
    fn run_index(&mut self, point: &MetricPoint, logger: MetricLogger) -> usize {
        let is_directory = logger == MetricLogger::TensorBoard;
        let id = if is_directory { point.writer.directory_id } else { point.writer.id };
        if let Some(index) = self.summary.runs.iter().position(|run| run.id == id) {
            return index;
        }

        let family = if is_directory { sources::family(&point.source) } else { 0 };
        let continued = self.continued_run(point, is_directory);
        let runs = &mut self.summary.runs;
        if let Some(index) = continued {
            if is_directory && point.step <= runs[index].first_step {
                self.ambiguous_directory = Some(point.source.clone());
            }
            runs[index] = ObjectiveRun { id, family, is_finished: false, ..runs[index] };
            return index;
        }

        if runs.len() >= RUNS_MAX {
            runs.remove(0);
            self.summary.has_omitted_runs = true;
        }
        let (first_step, last_step) = (point.step, point.step);
        runs.push(ObjectiveRun {
            id,
            family,
            last: point.value,
            first_step,
            last_step,
            ..Default::default()
        });
        runs.len() - 1
    }

    /// A resumed script usually opens a new run. Returns the index of the earlier run that the
    /// point's new one continues, or `None` if it is the next fold.
    fn continued_run(&self, point: &MetricPoint, is_directory: bool) -> Option<usize> {
        let runs = &self.summary.runs;
        let last = runs.last()?;
        // Nothing marks a TensorBoard directory as finished.
        if is_directory && last.family != 0 {
            let curve = |&ObjectiveRun { family, first_step, last_step, .. }: &ObjectiveRun| {
                EarlierCurve { family, first_step, last_step }
            };
            let curves: Vec<_> = self.earlier_runs.iter().map(curve).collect();
            let id =
                self.earlier_runs[sources::continued_curve(&curves, &point.source, point.step)?].id;
            return runs.iter().position(|run| run.id == id && run.last_ms == 0);
        }

        let goes_on = !last.is_finished || last.first_step < last.last_step.min(point.step);
        // An agent of release 0.3.0 gave all directories the ID 0.
        let is_first = runs.iter().all(|run| run.last_ms == 0) || is_directory && last.id == 0;
        (is_first && goes_on).then_some(runs.len() - 1)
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

    /// Returns the summary, once this attempt has logged the objective to the logger.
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

/// Adds to `summary` what `other`, the summary of another logger, shows of the same curve.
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

fn has_only_placeholder(run: &ObjectiveRun) -> bool {
    run.last_step == 0 && run.min.is_none() && run.last.is_finite()
}

#[cfg(test)]
mod tests;
