//! Notices that a few examples decide a metric of the whole set, as those of a rare class do in mAP.
//! The verdict stands, because only more examples can tell.
//!
//! An example's *influence* is its contribution to the estimate's error.

use runyard_types::{Average, SetMetric};
use serde::{Deserialize, Serialize};

use super::evaluate::Evidence;
use super::record::DecisionRecord;
use super::sample::{ConditionSample, SampleData};
use super::selection::Source;
use crate::results::Predictions;
use crate::set_metrics::SetScore;

/// The examples of a class from which the group jackknife keeps its level.
const CLASS_EXAMPLES_MIN: usize = 25;
/// Up to half of a group table's groups count as few, but no more than this.
const FEW_GROUPS_MAX: usize = 20;
/// The share of the variance that the other groups have in all but about 1% of even tests: for one
/// model, and in addition for a baseline that differs from it. Both were chosen by simulation.
const REST_SHARES_MIN: [f64; 2] = [0.02, 0.04];

/// The few parts of a test that decide a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Concentration {
    /// This many of a group table's groups have nearly all of the variance.
    Groups { deciding: u64, total: u64 },
    /// The rarest classes, with this many examples together, have most of a macro average's variance.
    RareClasses { examples: u64, total: u64 },
}

impl Concentration {
    /// Examines `sample`, which consists of `examples`.
    pub(super) fn find(
        evidence: &Evidence<'_>,
        examples: &[usize],
        sample: &ConditionSample,
    ) -> Option<Self> {
        let SampleData::Set { candidate, baseline, .. } = &sample.data else { return None };
        match (&sample.groups, &evidence.candidate.source) {
            (Some((groups, count)), _) => {
                Self::of_groups(candidate, baseline.as_ref(), groups, *count)
            }
            (None, Source::Set(metric, predictions)) if weighs_classes_alike(metric) => {
                Self::of_classes(predictions, examples)
            }
            (None, _) => None,
        }
    }

    /// A group table hides the classes, but groups without the rare one change its metric far less
    /// than the others. The models' own values count too, because a wrong pass comes from a test
    /// in which their difference shows nothing.
    pub(super) fn of_groups(
        candidate: &SetScore,
        baseline: Option<&SetScore>,
        groups: &[usize],
        count: usize,
    ) -> Option<Self> {
        if baseline == Some(candidate) {
            return None;
        }

        // Examples of one group have the same influence, so a large group is no louder than a small one.
        let (mut variances, mut of_difference) = (vec![0.0; count], 0.0);
        let pairs = candidate.influence.iter().zip(&baseline.unwrap_or(candidate).influence);
        for ((own, other), group) in pairs.zip(groups) {
            variances[*group] += own * own + other * other + (own - other).powi(2);
            of_difference += (own - other).powi(2);
        }
        variances.sort_unstable_by(|a, b| b.total_cmp(a));

        let total: f64 = variances.iter().sum();
        let [alone, added] = REST_SHARES_MIN;
        let rest_min = total * (alone + added * (of_difference / total).sqrt());
        let is_enough = |few: &usize| variances[*few..].iter().sum::<f64>() < rest_min;
        let deciding = (1..=FEW_GROUPS_MAX.min(count / 2)).find(is_enough)?;
        Some(Self::Groups { deciding: deciding as u64, total: count as u64 })
    }

    /// A class's part of the variance is inversely proportional to its examples.
    fn of_classes(predictions: &Predictions, examples: &[usize]) -> Option<Self> {
        let truth = predictions.truth.as_ref()?;
        let mut sizes = vec![0_usize; predictions.classes.len()];
        for example in examples {
            let classes = predictions.rows_of(*example).find_map(|row| truth.get(row));
            classes.into_iter().flatten().for_each(|class| sizes[*class as usize] += 1);
        }
        sizes.retain(|size| *size > 0);
        sizes.sort_unstable();

        let total: f64 = sizes.iter().map(|size| 1.0 / *size as f64).sum();
        let (mut rare, mut variance) = (0, 0.0);
        for size in sizes {
            if variance > total / 2.0 {
                break;
            }
            rare += size;
            variance += 1.0 / size as f64;
        }
        let is_few = (1..CLASS_EXAMPLES_MIN).contains(&rare) && rare * 10 <= examples.len();
        is_few.then_some(Self::RareClasses { examples: rare as u64, total: examples.len() as u64 })
    }
}

fn weighs_classes_alike(metric: &SetMetric) -> bool {
    use SetMetric::{AveragePrecision, BalancedAccuracy, F1, Precision, Recall, RocAuc};
    matches!(
        metric,
        BalancedAccuracy
            | F1(Average::Macro)
            | Precision(Average::Macro)
            | Recall(Average::Macro)
            | RocAuc(Average::Macro)
            | AveragePrecision(Average::Macro)
    )
}

impl DecisionRecord {
    /// Describes the first check that a few examples decide.
    pub(super) fn concentration_sentence(&self) -> Option<String> {
        let (name, concentration) = self.checks.iter().find_map(|check| {
            Some((&check.name, check.conditions.iter().find_map(|it| it.concentration)?))
        })?;

        let finding = match concentration {
            Concentration::Groups { deciding, total } => format!(
                "A few groups decide {name}: nearly all of its uncertainty comes from {deciding} of \
                 {total}, as with a rare class. A loss there passes too often."
            ),
            Concentration::RareClasses { examples, total } => format!(
                "A few examples decide {name}: most of its uncertainty comes from the rarest classes, \
                 which have {examples} of {total}."
            ),
        };
        Some(format!(
            "{finding} Give each class at least {CLASS_EXAMPLES_MIN} independent examples, or merge \
             rare classes."
        ))
    }
}
