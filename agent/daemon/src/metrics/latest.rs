//! The last values and rung values of the points merged from TensorBoard, MLflow and W&B, and how
//! they combine with those of `$RUNYARD_METRICS`. A rung is a step at which a sweep compares its trials.

use std::collections::BTreeMap;

use runyard_blobs::RelPath;
use runyard_evaluation::metrics::{GPU_PREFIX, Line, NAME_BYTES_MAX, NAMES_MAX, is_valid_name};
use runyard_proto::agent::{ObjectiveSummary, RungRule, RungValues, WorkerReport};

use super::notes::{MergeFault, MergeWarnings, escape_for_message};
use super::objective::combine_summaries;
use super::point::MetricPoint;
use super::rungs::RungTracker;

/// Maximum total length of a task's metric names, once merged ones are among them. A result that
/// exceeds the leader's size limit would fail the task.
const ALL_NAMES_BYTES_MAX: usize = 64 << 10;

/// The latest merged point of each metric.
#[derive(Debug)]
pub(super) struct LatestPoints {
    by_name: BTreeMap<String, LatestPoint>,
    name_bytes: usize,
    rungs: Option<RungTracker>,
}

#[derive(Debug)]
struct LatestPoint {
    point: MetricPoint,
    /// Whether any point had a step other than 0.
    has_steps: bool,
}

/// What has been merged so far.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct MergedSummary {
    pub(super) values: BTreeMap<String, f64>,
    pub(super) rungs: Option<RungValues>,
    pub(crate) objective: Option<ObjectiveSummary>,
    pub(super) notes: MergeWarnings,
    pub(super) params: BTreeMap<String, String>,
    /// The TensorBoard files with images or audio, relative to the workspace.
    pub(crate) media_files: Vec<RelPath>,
    /// The length of the file of merged points.
    pub(crate) bytes: u64,
    /// The end of that file's last line that is not a GPU sample.
    pub(crate) metric_bytes: u64,
}

impl LatestPoints {
    pub(super) fn new(rule: Option<&RungRule>) -> Self {
        Self { by_name: BTreeMap::new(), name_bytes: 0, rungs: rule.map(RungTracker::new) }
    }

    /// Returns whether points named `name` can be merged, and otherwise notes why not.
    pub(super) fn admits_name(&self, name: &str, notes: &mut MergeWarnings) -> bool {
        if self.by_name.contains_key(name) {
            return true;
        }
        if !is_valid_name(name) || name.starts_with(GPU_PREFIX) {
            notes.add(MergeFault::InvalidName, || {
                format!(
                    "skipped the metric `{}`: a name must have 1 to {NAME_BYTES_MAX} bytes, no control \
                     characters, and not start with `{GPU_PREFIX}`",
                    escape_for_message(name)
                )
            });
            return false;
        }
        fits_name_limits(self.by_name.len(), self.name_bytes, name, notes)
    }

    /// Returns the step for a point's line: none as long as the metric has had only step 0, so that
    /// such points are counted like those of `$RUNYARD_METRICS`.
    pub(super) fn line_step(&self, point: &MetricPoint) -> Option<i64> {
        let has_steps = self.by_name.get(&point.name).is_some_and(|latest| latest.has_steps);
        (has_steps || point.step != 0).then_some(point.step)
    }

    pub(super) fn record(&mut self, point: &MetricPoint) {
        let is_first = !self.by_name.contains_key(&point.name);
        self.name_bytes += if is_first { point.name.len() } else { 0 };
        let new = || LatestPoint { point: point.clone(), has_steps: false };
        let latest = self.by_name.entry(point.name.clone()).or_insert_with(new);

        // Sources are read with different delays, so the order of reading says little.
        let is_further =
            point.writer.id == latest.point.writer.id && point.step > latest.point.step;
        if point.at_ms >= latest.point.at_ms || is_further {
            latest.point.clone_from(point);
        }
        latest.has_steps |= point.step != 0;
        let step = self.line_step(point);

        if let Some(rungs) = &mut self.rungs {
            // A first point at step 0 may be followed by real steps, and must not take their rung.
            let step = if is_first { Some(point.step) } else { step };
            let values = vec![(point.name.clone(), point.value)];
            rungs.add_line(&Line { step, values, ..Line::default() });
        }
    }

    /// Returns a summary with the last values and the rung values.
    pub(super) fn summary(&self) -> MergedSummary {
        let values = self.by_name.iter().map(|(name, latest)| (name.clone(), latest.point.value));
        let rungs = self.rungs.as_ref().and_then(RungTracker::reached_values).cloned();
        MergedSummary { values: values.collect(), rungs, ..MergedSummary::default() }
    }
}

impl MergedSummary {
    /// Adds the merged values to a report that has those of `$RUNYARD_METRICS`, which take
    /// precedence. Returns the warnings for the task's result. A truncated file gives none if the
    /// worker `was_killed`.
    pub(crate) fn add_to(&self, report: &mut WorkerReport, was_killed: bool) -> Vec<String> {
        let mut notes = self.notes.clone();
        let mut name_bytes: usize = report.metrics.keys().map(String::len).sum();
        for (name, value) in &self.values {
            if !report.metrics.contains_key(name)
                && fits_name_limits(report.metrics.len(), name_bytes, name, &mut notes)
            {
                name_bytes += name.len();
                report.metrics.insert(name.clone(), *value);
            }
        }

        // A stage may log its curve with a library, and write only the final value to the file.
        let count =
            |rungs: &Option<RungValues>| rungs.as_ref().map_or(0, |reached| reached.values.len());
        if count(&self.rungs) > count(&report.rungs) {
            report.rungs.clone_from(&self.rungs);
        }
        let objectives = report.objective.take().into_iter().chain(self.objective.clone());
        report.objective = objectives.reduce(combine_summaries);
        report.logged_params.clone_from(&self.params);

        notes.messages(was_killed).map(str::to_owned).collect()
    }
}

/// Returns whether `name` can be added to `count` names of `bytes` bytes, and otherwise notes that.
fn fits_name_limits(count: usize, bytes: usize, name: &str, notes: &mut MergeWarnings) -> bool {
    let fits = count < NAMES_MAX && bytes + name.len() <= ALL_NAMES_BYTES_MAX;
    if !fits {
        notes.add(MergeFault::TooManyNames, || {
            format!(
                "skipped the metric `{}` and all later new ones: a task can have {NAMES_MAX} metric \
                 names of {} KiB in all; pass steps as steps, not as part of a name",
                escape_for_message(name),
                ALL_NAMES_BYTES_MAX >> 10
            )
        });
    }
    fits
}
