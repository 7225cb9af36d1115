//! A metric that the evaluation computed with its own tool: on all examples, and once without each
//! group of them.

use std::sync::Arc;

use super::derive::mean;
use super::table::{Origin, Table};

/// The column of the rows that says which example is in which group.
pub(crate) const GROUP_COLUMN: &str = "jackknife_group";
/// Follows advice to write a group table.
pub(crate) const GROUP_TABLE_DOCS: &str = "see docs/reference/results.md#your-own-metric";
/// Fewer examples than this may well have the same value.
const REPEATS_MIN: usize = 10;

/// One column of a group table.
#[derive(Debug, Clone)]
pub(crate) struct GroupedMetric {
    pub(crate) groups: Arc<ExampleGroups>,
    /// The values for each seed of a `seed` column; never empty.
    pub(crate) seeds: Vec<GroupValues>,
}

/// The groups, numbered in the order of their first examples.
#[derive(Debug)]
pub(crate) struct ExampleGroups {
    /// `None` for an example of another task of the matrix.
    pub(crate) by_example: Vec<Option<u32>>,
    pub(crate) names: Vec<String>,
}

/// What the tool computed. All values are finite.
#[derive(Debug, Clone)]
pub(crate) struct GroupValues {
    /// The value on all examples.
    pub(crate) whole: f64,
    /// The value without each group.
    pub(crate) without: Vec<f64>,
}

impl GroupValues {
    pub(crate) fn has_spread(&self) -> bool {
        self.without.windows(2).any(|pair| pair[0] != pair[1])
    }
}

impl GroupedMetric {
    /// Averages the seeds.
    pub(crate) fn values(&self) -> GroupValues {
        let without = |group: usize| mean(self.seeds.iter().map(|seed| seed.without[group]));
        GroupValues {
            whole: mean(self.seeds.iter().map(|seed| seed.whole)),
            without: (0..self.groups.names.len()).map(without).collect(),
        }
    }

    /// Returns the group of each of `examples`, and the number of groups. Fails unless they are the
    /// examples that the tool saw.
    pub(crate) fn groups_of(&self, examples: &[usize]) -> Result<(Vec<usize>, usize), String> {
        let by_example = &self.groups.by_example;
        let covered = (0..by_example.len()).filter(|example| by_example[*example].is_some());
        if !covered.eq(examples.iter().copied()) {
            return Err(changed_examples_reason());
        }

        let groups = by_example.iter().flatten().map(|group| *group as usize);
        Ok((groups.collect(), self.groups.names.len()))
    }
}

pub(crate) fn changed_examples_reason() -> String {
    runyard_types::FrozenText::GroupExamplesChanged.to_string()
}

impl Table {
    /// Looks up a metric of the group table, which may be unusable. Letter case may differ, unless
    /// that is all that tells it from another metric.
    pub(crate) fn grouped_metric(&self, name: &str) -> Option<Result<&GroupedMetric, String>> {
        let in_other_case = || {
            let is_column = self.metrics.get(name).is_some_and(|it| it.origin == Origin::Column);
            let mut matches =
                self.grouped_metrics.iter().filter(|(other, _)| other.eq_ignore_ascii_case(name));
            let (_, first) = matches.next()?;
            (!is_column && matches.next().is_none()).then_some(first)
        };
        let metric = self.grouped_metrics.get(name).or_else(in_other_case)?;
        Some(metric.as_ref().map_err(|reason| format!("`{name}` cannot be tested: {reason}")))
    }

    /// Says that the metric has one value throughout, from which no interval can be computed.
    pub(crate) fn no_spread_note(&self, name: &str) -> Option<String> {
        if let Some(metric) = self.grouped_metric(name) {
            return (!metric.ok()?.values().has_spread()).then(|| {
                format!(
                    "`{name}` is the same without each group, so its uncertainty is unknown; check \
                     that the evaluation leaves the group out, and does not round the value"
                )
            });
        }

        // A whole number, such as a count of 0, is often the same for all examples.
        let metric = self.metric(name).filter(|metric| metric.origin == Origin::Column)?;
        let answered = (0..self.len()).filter(|example| !self.has_error_row[*example]);
        let values = answered.map(|example| metric.values[example]).filter(|it| it.is_finite());
        let first = values.clone().next().filter(|value| value.fract() != 0.0)?;
        (values.clone().all(|value| value == first) && values.count() >= REPEATS_MIN).then(|| {
            format!(
                "`{name}` has the same value in every row; if it is a metric of the whole set, its \
                 interval is wrong, so write a group table instead ({GROUP_TABLE_DOCS})"
            )
        })
    }
}
