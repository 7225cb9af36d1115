//! The simulated results, each with a known true value.

use std::fmt;

use runyard_types::SetMetric;

use crate::gate::sample::{ConditionSample, SampleData, Values};
use crate::gate::spec::Stat;
use crate::results::{Labels, Predictions};
use crate::set_metrics;
use crate::stats::normal_quantile_upper;
use crate::stats::test_random::Random;

const CLUSTER_SIZE: usize = 5;

/// How the examples of a sample are grouped and weighted.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Layout {
    Plain,
    /// Half of the variance is shared within a cluster.
    Clustered,
    /// Log-normal weights with σ = 1.
    Weighted,
}

/// The random numbers of one sample.
pub(super) struct Draw<'a> {
    random: &'a mut Random,
    layout: Layout,
    /// The number of independent units: examples, or clusters of them.
    units: usize,
}

impl<'a> Draw<'a> {
    pub(super) fn new(random: &'a mut Random, layout: Layout, units: usize) -> Self {
        Self { random, layout, units }
    }

    /// Returns a standard normal value for each example.
    fn normals(&mut self) -> Vec<f64> {
        if self.layout != Layout::Clustered {
            return (0..self.units).map(|_| self.random.normal()).collect();
        }

        let mut values = Vec::new();
        for _ in 0..self.units {
            let shared = self.random.normal();
            values.extend(
                (0..CLUSTER_SIZE).map(|_| (shared + self.random.normal()) * 0.5_f64.sqrt()),
            );
        }
        values
    }

    /// Returns two models' standard normal values, with a correlation of 0.8.
    fn correlated_normals(&mut self) -> [Vec<f64>; 2] {
        let first = self.normals();
        let second = first.iter().zip(self.normals()).map(|(a, b)| 0.8 * a + 0.6 * b).collect();
        [first, second]
    }
}

/// Returns utterances of log-normal length, of which about half have no error.
fn errors_and_words(latent: &[f64], noise: &[f64], skill: f64) -> [Vec<f64>; 2] {
    let words: Vec<f64> = exp(latent, 0.6).iter().map(|length| (12.0 * length).ceil()).collect();
    let errors =
        words.iter().zip(noise).map(|(words, noise)| (words * (noise - skill).exp()).floor());
    [errors.collect(), words]
}

/// What is measured.
#[derive(Debug, Clone, Copy)]
pub(super) enum Population {
    /// Scores of 0 or 1, with this probability of a 1.
    Share(f64),
    /// 90% against 92%.
    PairedShare,
    Normal,
    LogNormal,
    /// σ = 1 against σ = 0.8.
    PairedLogNormal,
    /// Scores of 0.9, of which 5% are 0.
    RareZeros,
    /// A metric of the whole set, such as F1, of a classifier with 30% positives or a regression.
    Set {
        metric: &'static str,
        paired: bool,
    },
}

impl Population {
    /// Returns `None` if the metric is undefined for the sample, which never passes.
    pub(super) fn sample(self, draw: &mut Draw<'_>) -> Option<ConditionSample> {
        let [first, second] = draw.correlated_normals();
        let n = first.len();
        let weights = (draw.layout == Layout::Weighted).then(|| exp(&draw.normals(), 1.0));
        let clusters = (draw.layout == Layout::Clustered)
            .then(|| ((0..n).map(|example| example / CLUSTER_SIZE).collect(), draw.units));

        let values = |candidate, baseline, binary| {
            SampleData::Values(Values { candidate, baseline, binary })
        };
        let data = match self {
            Self::Share(p) => values(two_valued(&first, p, 1.0), None, true),
            Self::PairedShare => {
                values(two_valued(&first, 0.9, 1.0), Some(two_valued(&second, 0.92, 1.0)), true)
            }
            Self::Normal => values(first, None, false),
            Self::LogNormal => values(exp(&first, 1.0), None, false),
            Self::PairedLogNormal => values(exp(&first, 1.0), Some(exp(&second, 0.8)), false),
            Self::RareZeros => values(two_valued(&first, 0.95, 0.9), None, false),
            Self::Set { metric, paired } => {
                let metric = SetMetric::parse(metric)?;
                let latent = draw.normals();
                let examples: Vec<usize> = (0..n).collect();
                let score = |noise: &[f64], skill| {
                    if metric == SetMetric::RatioOfSums {
                        let [errors, words] = errors_and_words(&latent, noise, skill);
                        let columns = [errors.as_slice(), words.as_slice()];
                        return set_metrics::ratio_of_sums(columns, &examples, weights.as_deref())
                            .ok();
                    }
                    let predictions = predictions(&latent, noise, skill);
                    set_metrics::score(&metric, &predictions, &examples, weights.as_deref()).ok()
                };
                let baseline = if paired { Some(score(&second, 2.8)?) } else { None };
                SampleData::Set { candidate: score(&first, 2.5)?, baseline, metric }
            }
        };
        Some(ConditionSample { data, clusters, weights, groups: None })
    }

    /// Returns the true value or difference. That of a set metric is measured on `n` examples.
    pub(super) fn true_value(self, stat: Stat, n: usize) -> f64 {
        let log_normal = |sigma: f64| match stat {
            Stat::Mean => (sigma * sigma / 2.0).exp(),
            Stat::Quantile(q) => (sigma * normal_quantile_upper(1.0 - q)).exp(),
        };

        match self {
            Self::Share(p) => p,
            Self::PairedShare => -0.02,
            Self::Normal => 0.0,
            Self::LogNormal => log_normal(1.0),
            Self::PairedLogNormal => log_normal(1.0) - log_normal(0.8),
            Self::RareZeros => 0.95 * 0.9,
            Self::Set { .. } => {
                let sample = self.sample(&mut Draw::new(&mut Random::new(0), Layout::Plain, n));
                let (candidate, baseline) =
                    crate::gate::figures::model_values(stat, &sample.expect("defined"));
                candidate - baseline.unwrap_or(0.0)
            }
        }
    }
}

fn exp(normals: &[f64], sigma: f64) -> Vec<f64> {
    normals.iter().map(|z| (sigma * z).exp()).collect()
}

/// Returns `value` for a share `p` of the examples and 0 for the others.
fn two_valued(normals: &[f64], p: f64, value: f64) -> Vec<f64> {
    let limit = normal_quantile_upper(1.0 - p);
    normals.iter().map(|z| if *z < limit { value } else { 0.0 }).collect()
}

/// Simulates a model whose two classes' scores lie `skill` standard deviations apart. As a
/// regression, it predicts `latent` with an error of 1 / `skill`.
fn predictions(latent: &[f64], noise: &[f64], skill: f64) -> Predictions {
    let (mut truth, mut predicted, mut scores) = (Labels::default(), Labels::default(), Vec::new());
    for (class, noise) in two_valued(latent, 0.3, 1.0).iter().zip(noise) {
        let logit = skill * (class - 0.5) + noise;
        truth.push(Some(&[*class as u32]));
        predicted.push(Some(&[u32::from(logit > 0.0)]));
        scores.push(1.0 / (1.0 + (-2.0 * logit).exp()));
    }

    let numbers = latent.iter().zip(noise).map(|(y, noise)| y + noise / skill).collect();
    Predictions {
        example_starts: (0..=latent.len() as u32).collect(),
        is_error_row: vec![false; latent.len()],
        classes: vec!["0".to_owned(), "1".to_owned()],
        truth: Some(truth),
        predicted: Some(predicted),
        scores: vec![(1, scores)],
        numeric_columns: Some((latent.to_vec(), numbers)),
        ..Predictions::default()
    }
}

impl fmt::Display for Population {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Share(p) => write!(f, "share of {}%", p * 100.0),
            Self::PairedShare => f.write_str("shares of 90% and 92%, paired"),
            Self::Normal => f.write_str("normal values"),
            Self::LogNormal => f.write_str("log-normal values"),
            Self::PairedLogNormal => f.write_str("log-normal values, paired"),
            Self::RareZeros => f.write_str("equal scores with 5% zeros"),
            Self::Set { metric, paired: false } => write!(f, "`{metric}`"),
            Self::Set { metric, paired: true } => write!(f, "`{metric}`, paired"),
        }
    }
}

impl fmt::Display for Layout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Plain => "",
            Self::Clustered => ", clusters",
            Self::Weighted => ", weights",
        })
    }
}
