//! The metadata of a project's archive of finished runs and old events.

use std::collections::BTreeMap;

use runyard_types::{Digest, PipelineName, RunName, StageName, TimestampMs};
use serde::{Deserialize, Serialize};

use crate::event::EventNumber;

/// Locates a project's archive, which is a log of runs and events in the blob store. This record
/// grows with the number of pipelines, not the number of runs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Archive {
    /// The manifest that lists the log's newest segments and links to the previous manifest.
    pub manifest: Option<Digest>,
    /// The offset just past the log's last record.
    pub end: u64,
    /// The project's events up to and including this number are archived.
    pub events_to: EventNumber,
    pub pipelines: BTreeMap<PipelineName, PipelineArchive>,
    /// Deleted runs whose records are still in the log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deleted: Option<DeletedRuns>,
}

/// A summary of the runs deleted since the archive was last rewritten.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedRuns {
    /// Segments that ended before this time contain nothing about the deleted runs.
    pub since: TimestampMs,
    /// The time of the last deletion.
    pub at: TimestampMs,
    /// The number of deleted runs.
    pub runs: u32,
}

/// The archived runs of a pipeline.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PipelineArchive {
    /// The run numbers, as sorted inclusive ranges.
    pub runs: Vec<(u64, u64)>,
    /// The number of verdicts of each gate in the archived runs. Only release 0.5.0 and earlier read it.
    #[serde(rename = "judged")]
    pub verdict_counts: BTreeMap<StageName, u32>,
}

impl Archive {
    /// Returns whether `run` is archived.
    pub fn has(&self, run: &RunName) -> bool {
        self.pipelines.get(&run.pipeline).is_some_and(|archived| archived.has(run.number))
    }
}

impl PipelineArchive {
    fn has(&self, number: u64) -> bool {
        let next_range = self.runs.partition_point(|(first, _)| *first <= number);
        next_range > 0 && self.runs[next_range - 1].1 >= number
    }

    /// Removes a run number and returns whether it was present.
    pub(crate) fn remove(&mut self, number: u64) -> bool {
        let index = self.runs.iter().position(|(first, last)| (*first..=*last).contains(&number));
        let Some(index) = index else { return false };

        let (first, last) = self.runs.remove(index);
        let remainders = [(first, number.saturating_sub(1)), (number.saturating_add(1), last)];
        let remainders =
            remainders.into_iter().filter(|(from, to)| from <= to && (first..=last).contains(from));
        self.runs.splice(index..index, remainders);
        true
    }

    /// Adds a run number, which must not already be present.
    pub(crate) fn add(&mut self, number: u64) {
        let next_range = self.runs.partition_point(|(first, _)| *first <= number);
        let extends_previous = next_range > 0 && self.runs[next_range - 1].1 + 1 == number;
        let extends_next = self.runs.get(next_range).is_some_and(|(first, _)| *first == number + 1);

        match (extends_previous, extends_next) {
            (true, true) => {
                let (_, last) = self.runs.remove(next_range);
                self.runs[next_range - 1].1 = last;
            }
            (true, false) => self.runs[next_range - 1].1 = number,
            (false, true) => self.runs[next_range].0 = number,
            (false, false) => self.runs.insert(next_range, (number, number)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archived_run_numbers_merge_into_ranges_in_any_order() {
        let mut past = PipelineArchive::default();
        let mut expected_numbers = std::collections::BTreeSet::new();
        for number in [5, 1, 3, 9, 2, 4, 8, 7, 20] {
            assert!(!past.has(number));
            past.add(number);
            expected_numbers.insert(number);
            for other in 0..30 {
                assert_eq!(
                    past.has(other),
                    expected_numbers.contains(&other),
                    "{other} of {:?}",
                    past.runs
                );
            }
        }
        assert_eq!(past.runs, [(1, 5), (7, 9), (20, 20)]);
        for number in [3, 1, 20, 9, 3, 6, 8, 2] {
            assert_eq!(past.remove(number), expected_numbers.remove(&number), "{number}");
            for other in 0..30 {
                assert_eq!(
                    past.has(other),
                    expected_numbers.contains(&other),
                    "{other} of {:?}",
                    past.runs
                );
            }
        }
        assert_eq!(past.runs, [(4, 5), (7, 7)]);
    }
}
