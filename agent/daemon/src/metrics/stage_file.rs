//! Tracks the latest values of the metrics that a stage writes to `$RUNYARD_METRICS`.

use std::collections::BTreeMap;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::Path;

use runyard_evaluation::metrics::sources::MetricLogger;
use runyard_evaluation::metrics::{Line, Lines, NAMES_MAX};
use runyard_proto::agent::{ObjectiveSummary, RungValues, WorkerSpec};

use super::objective::ObjectiveTracker;
use super::point::{MetricPoint, PointWriter};
use super::rungs::RungTracker;
use crate::fault::WorkerFailure;
use crate::stage_files::open_stage_file;

/// Nested numbers add names only up to this count, so that a table of classes leaves space for
/// the metrics after it.
const NESTED_NAMES_MAX: usize = NAMES_MAX / 2;

/// Maximum bytes of `$RUNYARD_METRICS` that are read at a time.
pub(super) const CHUNK_BYTES: u64 = 1 << 20;

/// Reads a chunk of `$RUNYARD_METRICS` in the workspace `root`, at offset `from`. The stage
/// controls the file, so it may be missing or not a regular file.
pub(crate) fn read_metrics_chunk(root: &Path, from: u64) -> Result<Vec<u8>, WorkerFailure> {
    let mut file =
        open_stage_file(root, "run/metrics.jsonl").map_err(WorkerFailure::user_failure)?;
    let mut bytes = Vec::new();
    let read = file
        .seek(SeekFrom::Start(from))
        .and_then(|_| file.take(CHUNK_BYTES).read_to_end(&mut bytes));
    read.map(|_| bytes).map_err(|error| WorkerFailure::system_error(error.to_string()))
}

/// Tracks the latest value of each metric, from input that may be split mid-line.
#[derive(Debug, Default)]
pub(crate) struct MetricsTracker {
    lines: Lines,
    latest: LatestMetrics,
}

#[derive(Debug, Default)]
struct LatestMetrics {
    values: BTreeMap<String, f64>,
    skipped_lines: u64,
    first_skip_reason: Option<String>,
    rungs: Option<RungTracker>,
    objective: Option<ObjectiveTracker>,
}

impl MetricsTracker {
    /// Creates a tracker. For a trial, it also follows the metric of the sweep.
    pub(crate) fn new(spec: &WorkerSpec) -> Self {
        let objective_rule = spec.objective_rule.as_ref();
        let latest = LatestMetrics {
            rungs: spec.rung_rule.as_ref().map(RungTracker::new),
            objective: objective_rule
                .map(|rule| ObjectiveTracker::new(rule, MetricLogger::StageFile)),
            ..LatestMetrics::default()
        };
        Self { lines: Lines::default(), latest }
    }

    /// Returns the values at the rungs, at which a sweep compares its trials, once one is reached.
    pub(crate) fn rungs(&self) -> Option<RungValues> {
        let by_steps = self.latest.rungs.as_ref().and_then(RungTracker::reached_values);
        by_steps.cloned().or_else(|| self.latest.objective.as_ref()?.rungs())
    }

    /// Returns the summary of the sweep's metric, once the file has it.
    pub(crate) fn objective(&self) -> Option<ObjectiveSummary> {
        self.latest.objective.as_ref()?.summary()
    }

    /// Parses the next bytes of the file.
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.push_and_inspect(bytes, |_| ());
    }

    /// Parses the next bytes of the file, and shows each line to `inspect`.
    pub(super) fn push_and_inspect(&mut self, bytes: &[u8], mut inspect: impl FnMut(&Line)) {
        self.lines.push(bytes, |line| {
            inspect(&line);
            self.latest.add_line(line);
        });
    }

    /// Parses a final line without a newline. Call this once the worker has ended.
    pub(crate) fn finish(&mut self) {
        self.lines.finish(|line| self.latest.add_line(line));
    }

    /// Returns the latest value of each metric.
    pub(crate) fn latest_values(&self) -> &BTreeMap<String, f64> {
        &self.latest.values
    }

    /// Returns a warning that describes the skipped lines, if any.
    pub(crate) fn skipped_lines_warning(&self) -> Option<String> {
        let first = self.latest.first_skip_reason.as_ref()?;
        Some(match self.latest.skipped_lines {
            1 => format!("skipped 1 line of $RUNYARD_METRICS: {first}"),
            count => {
                format!("skipped {count} lines of $RUNYARD_METRICS, starting with {first}")
            }
        })
    }
}

impl LatestMetrics {
    fn add_line(&mut self, line: Line) {
        if let Some(rungs) = &mut self.rungs {
            rungs.add_line(&line);
        }
        if let Some(objective) = &mut self.objective
            && let Some((name, value)) =
                line.values.iter().find(|(name, _)| name == objective.metric())
        {
            // Lines have no time, so their numbers order them.
            let (step, at_ms, writer) =
                (line.step.unwrap_or(0), line.number, PointWriter::default());
            let source = String::new();
            let point =
                MetricPoint { name: name.clone(), step, at_ms, value: *value, writer, source };
            objective.add_point(&point, MetricLogger::StageFile);
        }

        let mut skip_reason = line.refused;
        let flat_values = line.values.len() - line.nested_values;
        for (index, (name, value)) in line.values.into_iter().enumerate() {
            let limit = if index < flat_values { NAMES_MAX } else { NESTED_NAMES_MAX };
            if self.values.contains_key(&name) || self.values.len() < limit {
                self.values.insert(name, value);
            } else {
                skip_reason.get_or_insert_with(|| format!("there are more than {limit} metrics"));
            }
        }

        if let Some(reason) = skip_reason {
            self.skipped_lines += 1;
            self.first_skip_reason.get_or_insert_with(|| format!("line {}: {reason}", line.number));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> MetricsTracker {
        let mut metrics = MetricsTracker::default();
        metrics.push(text.as_bytes());
        metrics.finish();
        metrics
    }

    #[test]
    fn last_valid_value_of_each_metric_wins() {
        let metrics = read("{\"loss\": 2, \"acc\": 0.5}\n{\"loss\": NaN}\n{\"loss\": 1.5}");
        let expected = [("acc", 0.5), ("loss", 1.5)];
        assert_eq!(metrics.latest_values(), &expected.map(|(k, v)| (k.to_owned(), v)).into());
        assert_eq!(metrics.skipped_lines_warning(), None);
    }

    #[test]
    fn nested_table_leaves_room_for_later_metrics() {
        let table: String = (0..1_500).map(|n| format!("{{\"f1\": {{\"{n}\": 1}}}}\n")).collect();
        let metrics = read(&format!("{table}{{\"acc\": 0.5}}"));
        assert_eq!((metrics.latest_values()["f1.0"], metrics.latest_values()["acc"]), (1.0, 0.5));
        assert!(metrics.skipped_lines_warning().is_some());
    }

    #[test]
    fn a7_skipped_metric_lines_are_counted_and_first_is_reported() {
        let complaint = |text: &str| read(text).skipped_lines_warning().expect("said");
        let text = complaint("{\"a\": 1}\nnot json\n[1]\n{\"b\": \"x\"}\n");
        assert!(
            text.starts_with("skipped 3 lines") && text.contains("line 2: invalid JSON"),
            "{text}"
        );
        assert!(complaint("[1]").starts_with("skipped 1 line"));
        let many: String = (0..1_500).map(|n| format!("{{\"m{n}\": {n}}}\n")).collect();
        assert_eq!(read(&many).latest_values().len(), NAMES_MAX);
        assert!(complaint(&many).contains("more than 1000"));
    }
}
