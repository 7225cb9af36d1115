//! Extracts the sample of values on which a condition is evaluated.
//!
//! A *set metric*, such as F1, is computed over all examples and has no value per example.

use std::collections::BTreeMap;

use runyard_types::SetMetric;

use super::jackknife::{groups_of, require_same_groups};
use super::selection::{Scores, Selection, Source};
use super::spec::Stat;
use crate::set_metrics::{SetMetricError, SetScore};
use crate::stats::{PairedCounts, SampleDesign};

/// The examples for one condition, sorted by ID.
#[derive(Debug, Clone)]
pub(crate) struct ConditionSample {
    pub(crate) data: SampleData,
    /// Each example's cluster index and the number of clusters; `None` unless some cluster has at
    /// least two examples.
    pub(crate) clusters: Option<(Vec<usize>, usize)>,
    /// `None` if all examples weigh the same.
    pub(crate) weights: Option<Vec<f64>>,
    /// Each example's group and the number of groups, if the metric is from a group table.
    pub(crate) groups: Option<(Vec<usize>, usize)>,
}

/// What the candidate, and the baseline if there is one, scored on a sample.
#[derive(Debug, Clone)]
pub(crate) enum SampleData {
    Values(Values),
    Set { metric: SetMetric, candidate: SetScore, baseline: Option<SetScore> },
}

/// One number per example and model.
#[derive(Debug, Clone)]
pub(crate) struct Values {
    pub(crate) candidate: Vec<f64>,
    pub(crate) baseline: Option<Vec<f64>>,
    /// Whether the metric has only the values 0 and 1.
    pub(crate) binary: bool,
}

/// The reason there is no sample.
#[derive(Debug, Clone)]
pub(crate) enum SampleError {
    /// The results do not suit the check.
    Unsuitable(String),
    /// More examples would help. For a slice, this is inconclusive rather than untestable.
    TooFew(String),
}

impl SampleError {
    /// Returns the error for a metric that is a column for one model and a set metric for another.
    pub(crate) fn mixed_sources() -> Self {
        Self::Unsuitable(
            "only one of the two results has a column with the metric's name".to_owned(),
        )
    }
}

impl From<SetMetricError> for SampleError {
    fn from(error: SetMetricError) -> Self {
        match error {
            SetMetricError::Unsuitable(reason) => Self::Unsuitable(reason),
            SetMetricError::Undefined(reason) => Self::TooFew(reason),
        }
    }
}

impl ConditionSample {
    /// Collects the values of the selected examples. `clusters` has the cluster of every example
    /// in the table.
    pub(crate) fn of(
        candidate: &Scores<'_>,
        baseline: Option<&Scores<'_>>,
        clusters: Option<&[u32]>,
        selection: &Selection,
    ) -> Result<Self, SampleError> {
        // The candidate's error rows may lack a weight; the baseline's are not in the sample.
        let weights = baseline.unwrap_or(candidate).table.weights.as_deref();
        let weights = weights.and_then(|weights| unequal_weights(weights, &selection.examples));
        Self::with_weights(candidate, baseline, clusters, selection, weights)
    }

    /// Like [`Self::of`], with a weight for each selected example instead of the table's.
    pub(crate) fn with_weights(
        candidate: &Scores<'_>,
        baseline: Option<&Scores<'_>>,
        clusters: Option<&[u32]>,
        selection: &Selection,
        weights: Option<Vec<f64>>,
    ) -> Result<Self, SampleError> {
        let examples = &selection.examples;
        let clusters = clusters.and_then(|clusters| renumber_clusters(clusters, examples));
        let too_few = |reason: &str| Err(SampleError::TooFew(reason.to_owned()));
        match (examples.len(), &clusters) {
            (0, _) => return too_few("no usable examples remain"),
            (1, _) => return too_few("cannot estimate variance from a single example"),
            (_, Some((_, 1))) => return too_few("cannot estimate variance from a single cluster"),
            _ => {}
        }

        let groups = groups_of(candidate, examples)?;
        if let Some(baseline) = baseline {
            require_same_groups(baseline, examples, groups.as_ref())?;
        }
        // The evaluation's tool has weighed the examples in its own way.
        let weights = if groups.is_some() { None } else { weights };

        let selected_values =
            |column: &[f64]| examples.iter().map(|example| column[*example]).collect::<Vec<f64>>();
        let score = |source: &Source<'_>| -> Result<(SetMetric, SetScore), SampleError> {
            source.set_score(examples, weights.as_deref())?.ok_or_else(SampleError::mixed_sources)
        };

        let data = match (&candidate.source, baseline.map(|scores| &scores.source)) {
            (Source::Column(metric), baseline) => {
                let baseline = match baseline {
                    Some(Source::Set(..) | Source::Ratio(_) | Source::Grouped(_)) => {
                        return Err(SampleError::mixed_sources());
                    }
                    Some(Source::Column(baseline)) => Some(*baseline),
                    None => None,
                };
                SampleData::Values(Values {
                    candidate: selected_values(&metric.values),
                    baseline: baseline.map(|baseline| selected_values(&baseline.values)),
                    binary: metric.binary && baseline.is_none_or(|baseline| baseline.binary),
                })
            }
            (source, baseline) => {
                let (metric, candidate) = score(source)?;
                let baseline = baseline.map(score).transpose()?.map(|(_, score)| score);
                SampleData::Set { metric, candidate, baseline }
            }
        };
        Ok(Self { data, clusters, weights, groups })
    }

    /// Returns the number of examples.
    pub(crate) fn n(&self) -> usize {
        match &self.data {
            SampleData::Values(values) => values.candidate.len(),
            SampleData::Set { candidate, .. } => candidate.influence.len(),
        }
    }

    /// Returns whether the examples are independent and weigh the same.
    pub(crate) fn is_iid(&self) -> bool {
        self.weights.is_none() && self.clusters.is_none()
    }

    /// Returns whether the sample has a baseline's scores too.
    pub(crate) fn is_paired(&self) -> bool {
        match &self.data {
            SampleData::Values(values) => values.baseline.is_some(),
            SampleData::Set { baseline, .. } => baseline.is_some(),
        }
    }

    /// Returns whether `stat` is a proportion between 0 and 1, such as accuracy.
    pub(crate) fn is_share(&self, stat: Stat) -> bool {
        match &self.data {
            SampleData::Values(values) => values.binary && stat == Stat::Mean,
            SampleData::Set { metric, .. } => metric.is_share(),
        }
    }

    /// Returns the per-example values, unless the metric is a set metric.
    pub(crate) fn values(&self) -> Option<&Values> {
        match &self.data {
            SampleData::Values(values) => Some(values),
            SampleData::Set { .. } => None,
        }
    }

    /// Describes the sample's weights and clusters.
    pub(crate) fn design(&self) -> SampleDesign {
        let design = SampleDesign::of(self.n(), self.weights.as_deref(), self.clusters.as_ref());
        match &self.groups {
            Some((groups, count)) => design.pooled(groups, *count),
            None => design,
        }
    }
}

impl Values {
    /// Returns the candidate's values or, for paired data, the differences (candidate minus
    /// baseline).
    pub(crate) fn tested_values(&self) -> Vec<f64> {
        match &self.baseline {
            None => self.candidate.clone(),
            Some(baseline) => self.candidate.iter().zip(baseline).map(|(a, b)| a - b).collect(),
        }
    }

    /// Returns the number of ones among the candidate's values.
    pub(crate) fn successes(&self) -> u64 {
        self.candidate.iter().filter(|value| **value == 1.0).count() as u64
    }

    /// Returns the 2×2 contingency table if the data are paired 0/1 values.
    pub(crate) fn paired_counts(&self) -> Option<PairedCounts> {
        if !self.binary {
            return None;
        }

        let baseline = self.baseline.as_ref()?;
        let pairs = self.candidate.iter().zip(baseline);
        Some(PairedCounts::of(pairs.map(|(a, b)| (*a == 1.0, *b == 1.0))))
    }
}

/// Numbers the clusters of `examples` from 0. Returns `None` if every example is in its own.
pub(super) fn renumber_clusters(
    clusters: &[u32],
    examples: &[usize],
) -> Option<(Vec<usize>, usize)> {
    let mut numbers: BTreeMap<u32, usize> = BTreeMap::new();
    let mut groups = Vec::with_capacity(examples.len());
    for example in examples {
        let next_number = numbers.len();
        groups.push(*numbers.entry(clusters[*example]).or_insert(next_number));
    }
    (numbers.len() < examples.len()).then_some((groups, numbers.len()))
}

/// Returns the weights of `examples`, or `None` if they are all equal.
pub(super) fn unequal_weights(weights: &[f64], examples: &[usize]) -> Option<Vec<f64>> {
    let weights: Vec<f64> = examples.iter().map(|example| weights[*example]).collect();
    weights.iter().any(|weight| *weight != weights[0]).then_some(weights)
}
