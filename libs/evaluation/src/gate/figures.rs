//! The figures that a condition reports beside its interval. None of them affects the verdict.
//!
//! `SampleData::Set` holds a metric of the whole set of examples, such as ROC AUC, with each
//! example's influence on it. A sample's *design* is its weights and clusters.

use runyard_types::SetMetric;

use super::estimator::Estimator;
use super::evaluate::ConditionSpec;
use super::record::TestRecord;
use super::sample::{ConditionSample, SampleData};
use super::spec::Stat;
use crate::stats::{
    ClusteredMean, MeanSummary, Quantile, mcnemar_mde, mean_mde, normal_cdf, normal_quantile_upper,
    sign_flip,
};

/// Statistical power used for detectable-effect and sample-size estimates.
pub(super) const POWER: f64 = 0.80;
/// Samples with fewer pairs than this, or skewness above `T_SKEWNESS_MAX`, use a sign-flip test
/// instead of the paired t-test.
const T_PAIRS_MIN: usize = 30;
const T_SKEWNESS_MAX: f64 = 1.0;

/// Returns the candidate's value and the baseline's.
pub(super) fn model_values(stat: Stat, sample: &ConditionSample) -> (f64, Option<f64>) {
    let values = match &sample.data {
        SampleData::Set { candidate, baseline, .. } => {
            return (candidate.value, baseline.as_ref().map(|baseline| baseline.value));
        }
        SampleData::Values(values) => values,
    };

    let design = sample.design();
    let statistic = |values: &[f64]| match stat {
        Stat::Quantile(q) => {
            let (quantile, _) = Quantile::of(values, q, &design);
            quantile.estimate
        }
        Stat::Mean => design.mean(values),
    };
    (statistic(&values.candidate), values.baseline.as_deref().map(statistic))
}

/// Returns Student's t interval of an unweighted, unclustered mean, for comparison with a wider
/// one.
pub(super) fn t_interval(
    condition: &ConditionSpec<'_>,
    sample: &ConditionSample,
    estimator: &Estimator,
) -> Option<[f64; 2]> {
    if !sample.is_iid() {
        return None;
    }

    let values = sample.values()?;
    let is_wider = match estimator {
        Estimator::Score(..) => !values.binary,
        other => matches!(other, Estimator::Bootstrap { .. }),
    };
    if !is_wider || condition.check.stat != Stat::Mean {
        return None;
    }

    let interval = MeanSummary::of(&values.tested_values())?.t_interval(condition.alpha)?;
    Some([interval.low, interval.high]).filter(|ends| ends.iter().all(|end| end.is_finite()))
}

/// Runs the test of no difference that suits the data. Without a `seed`, nothing is resampled.
pub(super) fn significance_test(
    condition: &ConditionSpec<'_>,
    sample: &ConditionSample,
    seed: Option<u64>,
) -> Option<TestRecord> {
    let record =
        |name: &str, p: f64| p.is_finite().then(|| TestRecord { name: name.to_owned(), p });

    let values = match &sample.data {
        // Wald's test needs more than a few groups.
        SampleData::Set { metric: SetMetric::Reported, .. } => return None,
        SampleData::Set { metric, candidate, baseline } => {
            let baseline = baseline.as_ref()?;
            let pairs = candidate.influence.iter().zip(&baseline.influence);
            let influence: Vec<f64> = pairs.map(|(a, b)| a - b).collect();
            let se = sample.design().spread(&influence).variance.sqrt();
            let z = Some((candidate.value - baseline.value) / se).filter(|z| z.is_finite())?;
            let name = if matches!(metric, SetMetric::RocAuc(_)) { "delong/1" } else { "wald/1" };
            return record(name, 2.0 * normal_cdf(-z.abs()));
        }
        SampleData::Values(values) => values,
    };
    if values.baseline.is_none() || condition.check.stat != Stat::Mean || sample.weights.is_some() {
        return None;
    }

    let differences = values.tested_values();
    if let Some((groups, count)) = &sample.clusters {
        return record("clustered-t/1", ClusteredMean::of(&differences, groups, *count)?.p()?);
    }
    if let Some(counts) = values.paired_counts() {
        return record("mcnemar-mid-p/1", counts.mcnemar().mid_p);
    }

    let summary = MeanSummary::of(&differences)?;
    let suits_t = summary.n >= T_PAIRS_MIN && summary.skewness.abs() <= T_SKEWNESS_MAX;
    if !suits_t && let Some(seed) = seed {
        let flip = sign_flip(&differences, condition.resamples, seed ^ 1);
        return record(if flip.exact { "sign-flip-exact/1" } else { "sign-flip/1" }, flip.p);
    }
    record("paired-t/1", summary.t_test(0.0)?.p)
}

/// Returns the minimum detectable effect (MDE): the smallest difference, or distance from the
/// bound, that the sample would detect.
pub(super) fn detectable_effect(
    condition: &ConditionSpec<'_>,
    sample: &ConditionSample,
    estimator: &Estimator,
) -> Option<f64> {
    let alpha = condition.alpha;
    let bound = condition.bound;
    let counts = sample.values().and_then(|values| values.paired_counts());
    if let Some(counts) = counts
        && sample.is_iid()
        && condition.check.stat == Stat::Mean
    {
        let discordance = counts.discordant() as f64 / counts.n() as f64;
        return mcnemar_mde(counts.n(), discordance, alpha, POWER);
    }

    let (se, df) = match estimator {
        Estimator::Quantile(..) | Estimator::Exact(_) => return None,
        Estimator::ClusteredT(mean) => (mean.se, mean.clusters as f64 - 1.0),
        Estimator::T(summary) => (summary.se(), summary.n as f64 - 1.0),
        Estimator::Wilson { n, .. } | Estimator::ClopperPearson { n, .. }
            if bound > 0.0 && bound < 1.0 =>
        {
            ((bound * (1.0 - bound) / *n as f64).sqrt(), f64::INFINITY)
        }
        // The interval's width already allows for a small sample.
        other => (other.se(alpha), f64::INFINITY),
    };

    // The test is one-sided for an absolute bound and two-sided for a difference.
    let level = if sample.is_paired() { alpha } else { 2.0 * alpha };
    Some(mean_mde(se, df, level, POWER)).filter(|mde| mde.is_finite() && *mde > 0.0)
}

/// Returns the sample size that would decide the condition if the estimate stayed the same.
pub(super) fn examples_needed(
    condition: &ConditionSpec<'_>,
    n: usize,
    estimator: &Estimator,
) -> Option<u64> {
    let estimate = estimator.estimate();
    // The check's bound, negated if it limits how far a higher-is-better metric may drop.
    let threshold = condition.threshold();
    let interval = estimator.interval(condition.alpha);
    let interval_radius =
        if threshold < estimate { estimate - interval.low } else { interval.high - estimate };

    let z = normal_quantile_upper(condition.alpha);
    let ratio = (z + normal_quantile_upper(1.0 - POWER)) * interval_radius
        / z
        / (estimate - threshold).abs();
    let needed = (n as f64 * ratio * ratio).ceil();

    // Above 1e9 the estimate practically equals the bound, so a sample size would not be useful
    // advice.
    (needed.is_finite() && needed < 1e9).then(|| (needed as u64).max(n as u64 + 1))
}
