//! Notices that the differences between two models are correlated, although the results name no
//! clusters. The interval is then too narrow. Only the user knows the right clusters, so the verdict
//! stands.

mod strata;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use self::strata::centred_within_strata;
use super::evaluate::Evidence;
use super::figures::model_values;
use super::record::DecisionRecord;
use super::sample::{ConditionSample, SampleData};
use super::spec::Stat;
use crate::results::Table;
use crate::stats::{group_dependence, serial_dependence};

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
    /// Tests `sample`, which consists of `examples`.
    pub(super) fn find(
        evidence: &Evidence<'_>,
        examples: &[usize],
        sample: &ConditionSample,
    ) -> Option<Self> {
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

    fn of(table: &Table, baseline: &Table, examples: &[usize], influence: &[f64]) -> Option<Self> {
        let orders = table.orders_of(examples);
        let influence = &centred_within_strata(table, examples, &orders.by_row, influence);
        let at = |position: &u32| influence[*position as usize];

        // The IDs are sorted, so those with one prefix are consecutive.
        let prefixes = group_tests(&orders.prefix_depths, influence.iter().copied())
            .map(|(groups, p_value)| Self { prefixes: Some(groups), suffixes: None, p_value });
        // Such as the days of `store/day`.
        let suffixes = group_tests(&orders.suffix_depths, orders.by_suffix.iter().map(at))
            .map(|(groups, p_value)| Self { prefixes: None, suffixes: Some(groups), p_value });
        let mut tests = Vec::from_iter(prefixes.chain(suffixes));

        let serial_test = |order: &[u32]| Self {
            prefixes: None,
            suffixes: None,
            p_value: serial_dependence(order.iter().map(at)),
        };
        tests.push(serial_test(&orders.by_id));
        // An order that differs between the models, such as worst first, does not come from the data.
        let baseline_row = |position: &u32| baseline.file_position(examples[*position as usize]);
        if orders.by_row != orders.by_id && orders.by_row.is_sorted_by_key(baseline_row) {
            tests.push(serial_test(&orders.by_row));
        }

        // Groups make neighbours alike too, and say more about the remedy.
        let count = tests.len() as f64;
        let first = tests.iter().find(|test| test.p_value * count <= LEVEL)?;
        let p_value = tests.iter().map(|test| test.p_value * count).fold(1.0, f64::min);
        Some(Self { p_value, ..*first })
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

/// Tests the groups of IDs that agree up to some separator, the largest groups first. `shared` counts
/// the separators that neighbours share. Returns each test's number of groups and p-value.
fn group_tests(
    shared: &[u16],
    influence: impl Iterator<Item = f64> + Clone,
) -> impl Iterator<Item = (u64, f64)> {
    let mut depths = BTreeSet::new();
    depths.extend(shared.chunk_by(|a, b| a == b).map(|run| run[0]));

    let test = move |depth: u16| {
        let starts = || std::iter::once(true).chain(shared.iter().map(|count| *count < depth));
        let groups = starts().filter(|is_start| *is_start).count();
        (groups >= GROUPS_MIN)
            .then(|| (groups as u64, group_dependence(influence.clone(), starts())))
    };
    depths.into_iter().filter_map(test).take(PREFIX_DEPTHS_MAX)
}

impl DecisionRecord {
    /// Describes the first correlation that is significant among all of the gate's comparisons.
    pub(super) fn correlation_sentence(&self) -> Option<String> {
        let conditions = self.checks.iter().flat_map(|check| &check.conditions);
        let comparisons = conditions.filter(|it| it.champion.is_some()).count() as f64;
        let (name, correlation) = self.checks.iter().find_map(|check| {
            let mut found = check.conditions.iter().filter_map(|condition| condition.correlation);
            Some((&check.name, found.find(|it| it.p_value * comparisons <= LEVEL)?))
        })?;

        let parts = if correlation.prefixes.is_some() { "prefixes" } else { "suffixes" };
        let among = match correlation.prefixes.or(correlation.suffixes) {
            Some(count) => {
                format!("within {count} ID {parts}. Unless these are fixed classes or suites,")
            }
            None => "between neighbouring examples, so".to_owned(),
        };
        Some(format!(
            "The differences in {name} are correlated {among} its interval may be too narrow. \
             Give related examples, such as one speaker's or one month's, the same `cluster_id`."
        ))
    }
}
