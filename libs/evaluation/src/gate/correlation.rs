//! Notices that the differences between two models are correlated, although the results name no
//! clusters. The plain interval is then too narrow, so the related examples become clusters.

mod strata;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use self::strata::centred_within_strata;
use super::diff::stand_ins;
use super::evaluate::Evidence;
use super::figures::model_values;
use super::record::DecisionRecord;
use super::sample::{ConditionSample, SampleData};
use super::selection::{Scores, Source};
use super::spec::{Goal, Stat};
use crate::results::Table;
use crate::stats::{SampleDesign, group_dependence, serial_dependence};

/// The level of all of a gate's tests together: half of the promised 1%, as they are approximate.
const LEVEL: f64 = 0.005;
/// Fewer ID prefixes are usually the fixed suites of a test, rather than a sample of groups.
const GROUPS_MIN: usize = 5;
/// The number of lengths of ID prefixes that are tried.
const PREFIX_DEPTHS_MAX: usize = 6;
/// A standard error below this share of the metric's value comes from rounding.
const ROUNDING: f64 = 1e-12;

/// Evidence that a condition's paired differences are not independent.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Correlation {
    /// The number of ID prefixes within which they are correlated.
    pub prefixes: Option<u64>,
    /// The same for ID suffixes. If both are `None`, neighbours are correlated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub suffixes: Option<u64>,
    /// The p-value, corrected for the groups and orders that were tried.
    pub p_value: f64,
}

impl Correlation {
    /// Tests `sample`, which consists of `examples`. Also returns a cluster for each example of the table.
    pub(super) fn find(
        evidence: &Evidence<'_>,
        examples: &[usize],
        sample: &ConditionSample,
    ) -> Option<(Self, Vec<u32>)> {
        let (table, baseline) = (evidence.candidate.table, evidence.baseline.as_ref()?.table);
        if table.clusters.is_some() || baseline.clusters.is_some() || sample.groups.is_some() {
            return None;
        }

        let influence = paired_influence(sample)?;
        let variance: f64 = influence.iter().map(|part| part * part).sum();
        let (value, _) = model_values(Stat::Mean, sample);
        if variance.sqrt() <= ROUNDING * value.abs() {
            return None;
        }
        Self::of(table, baseline, examples, &influence)
    }

    fn of(
        table: &Table,
        baseline: &Table,
        examples: &[usize],
        influence: &[f64],
    ) -> Option<(Self, Vec<u32>)> {
        let orders = table.orders_of(examples);
        let influence = &centred_within_strata(table, examples, &orders.by_row, influence);

        // The IDs are sorted, so those with one prefix are consecutive.
        let by_prefix: Vec<u32> = (0..examples.len() as u32).collect();
        let mut tests = Vec::new();
        for (groups, cut) in group_cuts(&by_prefix, &orders.prefix_depths) {
            tests.push((
                Self { prefixes: Some(groups), suffixes: None, p_value: cut.test(influence) },
                cut,
            ));
        }
        // Such as the days of `store/day`.
        for (groups, cut) in group_cuts(&orders.by_suffix, &orders.suffix_depths) {
            tests.push((
                Self { prefixes: None, suffixes: Some(groups), p_value: cut.test(influence) },
                cut,
            ));
        }

        // An order that differs between the models, such as worst first, does not come from the data.
        let baseline_row = |position: &u32| baseline.file_position(examples[*position as usize]);
        let has_row_order =
            orders.by_row != orders.by_id && orders.by_row.is_sorted_by_key(baseline_row);
        for order in std::iter::once(&orders.by_id).chain(has_row_order.then_some(&orders.by_row)) {
            let cut = Cut::Blocks(order);
            tests
                .push((Self { prefixes: None, suffixes: None, p_value: cut.test(influence) }, cut));
        }

        // Groups make neighbours alike too, so they come first. Slices share the level by their sizes.
        let count = tests.len() as f64;
        let level = LEVEL * examples.len() as f64 / table.len() as f64;
        let (first, cut) = tests.iter().find(|(test, _)| test.p_value * count <= level)?;
        let p_value = tests.iter().map(|(test, _)| test.p_value * count).fold(1.0, f64::min);
        Some((Self { p_value, ..*first }, cut.clusters(examples, table.len())))
    }
}

/// Returns whether the candidate's losses on `examples` are correlated, or no example has a score that shows them.
pub(super) fn may_lose_in_groups(evidence: &Evidence<'_>, examples: &[usize], goal: Goal) -> bool {
    let Evidence { candidate, baseline: Some(baseline), .. } = evidence else { return true };
    let [Some(new), Some(old)] = [candidate, baseline].map(|it| merits(it, examples, goal)) else {
        return true;
    };
    let loss = |(new, old): (f64, f64)| {
        let loss = old - new;
        if loss.is_finite() && loss > ROUNDING * old.abs() { loss } else { 0.0 }
    };
    let losses = Vec::from_iter(new.into_iter().zip(old).map(loss));
    let (_, influence) = SampleDesign::of(losses.len(), None, None).mean_and_influence(&losses);
    Correlation::of(candidate.table, baseline.table, examples, &influence).is_some()
}

/// Returns the score of each example, or one that stands in for a set metric, so that higher is better.
fn merits(scores: &Scores<'_>, examples: &[usize], goal: Goal) -> Option<Vec<f64>> {
    let (column, divisor, goal) = match &scores.source {
        Source::Column(column) => (*column, None, goal),
        Source::Ratio([column, divisor]) => (*column, Some(*divisor), goal),
        Source::Set(metric, _) => {
            let (name, goal) = *stand_ins(metric).first()?;
            (scores.table.metric(name)?, None, goal)
        }
        Source::Grouped(_) => return None,
    };
    let sign = if goal == Goal::Max { 1.0 } else { -1.0 };
    let merit = |at: &usize| sign * column.values[*at] / divisor.map_or(1.0, |it| it.values[*at]);
    Some(examples.iter().map(merit).collect())
}

/// A way to cut the examples into clusters. An order lists their positions in the sample.
#[derive(Clone, Copy)]
enum Cut<'a> {
    /// Between neighbours that share fewer than `depth` separators.
    Groups { order: &'a [u32], shared: &'a [u16], depth: u16 },
    /// Into √n blocks of √n neighbours, as for the batch means of a time series.
    Blocks(&'a [u32]),
}

impl<'a> Cut<'a> {
    fn order(self) -> &'a [u32] {
        let (Self::Groups { order, .. } | Self::Blocks(order)) = self;
        order
    }

    /// Says of each example of the order whether it starts a cluster.
    fn starts(self) -> impl Iterator<Item = bool> + Clone {
        let length = self.order().len();
        let block = length.isqrt();
        (0..length).map(move |index| match self {
            Self::Groups { shared, depth, .. } => index == 0 || shared[index - 1] < depth,
            Self::Blocks(_) => index % block == 0,
        })
    }

    /// Returns the p-value of the hypothesis that the examples are independent.
    fn test(self, influence: &[f64]) -> f64 {
        let values = self.order().iter().map(|position| influence[*position as usize]);
        match self {
            Self::Groups { .. } => group_dependence(values, self.starts()),
            Self::Blocks(_) => serial_dependence(values),
        }
    }

    fn clusters(self, examples: &[usize], table_length: usize) -> Vec<u32> {
        let (mut clusters, mut number) = (vec![0; table_length], 0);
        for (position, is_start) in self.order().iter().zip(self.starts()) {
            number += u32::from(is_start);
            clusters[examples[*position as usize]] = number;
        }
        clusters
    }
}

fn paired_influence(sample: &ConditionSample) -> Option<Vec<f64>> {
    Some(match &sample.data {
        SampleData::Values(values) => sample.design().mean_and_influence(&values.tested_values()).1,
        SampleData::Set { candidate, baseline, .. } => {
            let pairs = candidate.influence.iter().zip(&baseline.as_ref()?.influence);
            pairs.map(|(a, b)| a - b).collect()
        }
    })
}

/// Returns the cuts into groups of IDs that agree up to some separator, each with its number of groups, the
/// largest groups first. `shared` counts the separators that neighbours share.
fn group_cuts<'a>(order: &'a [u32], shared: &'a [u16]) -> impl Iterator<Item = (u64, Cut<'a>)> {
    let depths: BTreeSet<u16> = shared.chunk_by(|a, b| a == b).map(|run| run[0]).collect();
    let counted = move |depth: u16| {
        let cut = Cut::Groups { order, shared, depth };
        let groups = cut.starts().filter(|is_start| *is_start).count();
        (groups >= GROUPS_MIN).then_some((groups as u64, cut))
    };
    depths.into_iter().filter_map(counted).take(PREFIX_DEPTHS_MAX)
}

impl DecisionRecord {
    /// Describes the first correlation that has widened an interval, or is significant among all of the
    /// gate's comparisons.
    pub(super) fn correlation_sentence(&self) -> Option<String> {
        let conditions = self.checks.iter().flat_map(|check| &check.conditions);
        let comparisons = conditions.filter(|it| it.champion.is_some()).count() as f64;
        let (name, correlation, clusters) = self.checks.iter().find_map(|check| {
            check.conditions.iter().find_map(|condition| {
                let correlation = condition.correlation?;
                (condition.clusters.is_some() || correlation.p_value * comparisons <= LEVEL)
                    .then_some((&check.name, correlation, condition.clusters))
            })
        })?;

        let among = match (correlation.prefixes, correlation.suffixes) {
            (Some(count), _) => format!("within {count} ID prefixes"),
            (None, Some(count)) => format!("within {count} ID suffixes"),
            (None, None) => "between neighbouring examples".to_owned(),
        };
        let effect = match clusters {
            Some(count) => format!("is that of {count} clusters"),
            None => "may be too narrow".to_owned(),
        };
        Some(format!(
            "The differences in {name} are correlated {among}, so its interval {effect}. To say which \
             examples are related, give them the same `cluster_id`, and each independent one its own. \
             With `examples:`, name the column that groups them in `cluster:`."
        ))
    }
}
