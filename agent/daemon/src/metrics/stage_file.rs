//! Tracks the latest values of the metrics that a stage writes to `$RUNYARD_METRICS`.

use std::collections::BTreeMap;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::Path;

use runyard_evaluation::metrics::{Line, Lines, NAMES_MAX};
use runyard_proto::agent::{RungRule, RungValues};

use super::rungs::RungTracker;
use crate::fault::WorkerFailure;
use crate::stage_files::open_stage_file;

/// Maximum bytes of a worker's metrics that are stored as a series. The latest values cover the
/// whole file regardless.
pub(crate) const SERIES_BYTES_MAX: u64 = 256 << 20;

/// Reads up to 1 MiB of `$RUNYARD_METRICS` in the workspace `root`, at offset `from`. The stage
/// controls the file, so it may be missing or not a regular file.
pub(crate) fn read_metrics_chunk(root: &Path, from: u64) -> Result<Vec<u8>, WorkerFailure> {
    let mut file =
        open_stage_file(root, "run/metrics.jsonl").map_err(WorkerFailure::user_failure)?;
    let mut bytes = Vec::new();
    let read =
        file.seek(SeekFrom::Start(from)).and_then(|_| file.take(1 << 20).read_to_end(&mut bytes));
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
}

impl MetricsTracker {
    /// Creates a tracker that also records the values at the rungs of `rule`: the steps at which a
    /// sweep compares its trials.
    pub(crate) fn new(rule: Option<&RungRule>) -> Self {
        let latest =
            LatestMetrics { rungs: rule.map(RungTracker::new), ..LatestMetrics::default() };
        Self { lines: Lines::default(), latest }
    }

    /// Returns the values at the rungs, once one is reached.
    pub(crate) fn rungs(&self) -> Option<&RungValues> {
        self.latest.rungs.as_ref()?.reached_values()
    }

    /// Parses the next bytes of the file.
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.lines.push(bytes, |line| self.latest.add_line(line));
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

        let mut skip_reason = line.refused;
        for (name, value) in line.values {
            if self.values.contains_key(&name) || self.values.len() < NAMES_MAX {
                self.values.insert(name, value);
            } else {
                skip_reason
                    .get_or_insert_with(|| format!("there are more than {NAMES_MAX} metrics"));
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
