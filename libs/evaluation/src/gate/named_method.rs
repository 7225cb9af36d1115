//! Applies the interval method that a check names with `method:`.
//!
//! The *tested values* are the candidate's, minus the baseline's if two models are compared.

use super::estimator::Estimator;
use super::sample::{ConditionSample, Values};
use super::spec::{CheckSpec, MethodName, Stat};
use crate::stats::{Bootstrap, ClusteredMean, MeanSummary, RatioOfSums, Resamples};

/// Returns the estimator of `method`, or the reason it does not suit the data. Returns `default`
/// where it is that method, where the data have no variance, and in place of a bootstrap if there
/// are no `resamples`.
pub(crate) fn named_estimator(
    method: MethodName,
    check: &CheckSpec,
    sample: &ConditionSample,
    resamples: Option<Resamples<'_>>,
    default: Estimator,
) -> Result<Estimator, String> {
    let requires = |requirement: &str| {
        format!("`{}` of `{}`: method {method} requires {requirement}", check.stat, check.metric)
    };
    let values = sample.values().ok_or_else(|| requires("one value per example"))?;
    if let Some(requirement) = unmet_requirement(method, check.stat, sample, values) {
        return Err(requires(requirement));
    }

    let (successes, n) = (values.successes(), sample.n() as u64);
    let estimator = match method {
        MethodName::Wilson => Some(Estimator::Wilson { successes, n }),
        MethodName::ClopperPearson => Some(Estimator::ClopperPearson { successes, n }),
        MethodName::Newcombe => values.paired_counts().map(Estimator::Newcombe),
        MethodName::AgrestiMin => values.paired_counts().map(Estimator::AgrestiMin),
        MethodName::T => match &sample.clusters {
            None => MeanSummary::of(&values.tested_values())
                .filter(|summary| summary.sd > 0.0)
                .map(Estimator::T),
            Some((cluster_of_example, cluster_count)) => {
                ClusteredMean::of(&values.tested_values(), cluster_of_example, *cluster_count)
                    .filter(|mean| mean.se > 0.0)
                    .map(Estimator::ClusteredT)
            }
        },
        // The default estimator already is this method.
        MethodName::Clustered | MethodName::OrderStatistics => None,
        MethodName::Bca | MethodName::Percentile => {
            let Some(resamples) = resamples else { return Ok(default) };
            return Ok(Estimator::Bootstrap {
                bootstrap: bootstrap(check.stat, sample, values, resamples),
                accelerated: method == MethodName::Bca,
                // The interval is widened to include the default method's.
                narrowest: Box::new(default),
            });
        }
    };
    Ok(estimator.unwrap_or(default))
}

fn unmet_requirement(
    method: MethodName,
    stat: Stat,
    sample: &ConditionSample,
    values: &Values,
) -> Option<&'static str> {
    use MethodName::{
        AgrestiMin, Bca, ClopperPearson, Clustered, Newcombe, OrderStatistics, Percentile, T,
        Wilson,
    };

    let is_mean = stat == Stat::Mean;
    let is_paired = values.baseline.is_some();

    Some(match method {
        Wilson | ClopperPearson if is_paired || !values.binary => "0/1 values from a single model",
        Newcombe | AgrestiMin if !is_paired || !values.binary => "pairs of 0/1 values",
        OrderStatistics if is_mean => "a quantile",
        Wilson | ClopperPearson | Newcombe | AgrestiMin | T | Clustered if !is_mean => {
            "`stat: mean`"
        }
        Bca if !is_mean => "`stat: mean`; use `percentile` for a quantile",
        Percentile if !is_mean && !is_paired => {
            "two models to compare; use `order-statistics` for one"
        }
        Clustered | OrderStatistics => return None,
        Bca | Percentile if is_mean => return None,
        _ if sample.weights.is_some() => "equally weighted examples",
        T => return None,
        _ if sample.clusters.is_some() => {
            "independent examples, but cluster_id groups some of them"
        }
        _ => return None,
    })
}

fn bootstrap(
    stat: Stat,
    sample: &ConditionSample,
    values: &Values,
    resamples: Resamples<'_>,
) -> Bootstrap {
    if let (Stat::Quantile(q), Some(baseline)) = (stat, &values.baseline) {
        return Bootstrap::of_quantile_difference(&values.candidate, baseline, q, resamples);
    }

    let tested_values = values.tested_values();
    if sample.is_iid() {
        return Bootstrap::of(&RatioOfSums::mean(tested_values), resamples);
    }

    let n = tested_values.len();
    let weights = sample.weights.clone().unwrap_or_else(|| vec![1.0; n]);
    let (cluster_of_example, cluster_count) =
        sample.clusters.clone().unwrap_or_else(|| ((0..n).collect(), n));
    let (mut numerators, mut denominators) = (vec![0.0; cluster_count], vec![0.0; cluster_count]);
    for ((value, weight), cluster) in tested_values.iter().zip(&weights).zip(&cluster_of_example) {
        numerators[*cluster] += value * weight;
        denominators[*cluster] += weight;
    }
    Bootstrap::of(&RatioOfSums::ratio(numerators, denominators), resamples)
}
