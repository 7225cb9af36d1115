//! Evaluates a condition over several seeds, and holds the first seed's model to it as well.
//!
//! The *baseline* is the champion or the anchor. A model's *siblings* come from its further
//! training seeds.

use super::concentration::Concentration;
use super::default_method::default_estimator;
use super::evaluate::{ConditionSpec, Evidence, smallest_alpha};
use super::figures::{POWER, model_values};
use super::input::Side;
use super::record::{ConditionRecord, FirstSeedRecord, SeedsRecord};
use super::sample::{ConditionSample, SampleError};
use super::seed_estimator::{PAIRS_MAX, SeedEstimator};
use super::seed_remedy::Remedy;
use super::seed_sample::SeedSample;
use super::selection::Selection;
use super::spec::Goal;
use super::verdict::Verdict;
use super::{format, text};
use crate::results::MetricData;
use crate::stats::{mean_mde, normal_quantile_upper};

impl ConditionSpec<'_> {
    /// Decides the condition for one model of each side, over the seeds of their `seed` columns if
    /// they have any.
    pub(super) fn record_with_seed_column(
        &self,
        evidence: &Evidence<'_>,
        examples: &[usize],
        sample: &ConditionSample,
        slice: Option<&str>,
    ) -> Result<ConditionRecord, SampleError> {
        let seeds = SeedSample::of_columns(evidence, examples, sample)?;
        let record = match &seeds {
            Some(seeds) if seeds.seeds_max() > 1 => {
                self.record_over_seeds(evidence, seeds, slice)?
            }
            _ => {
                let baseline =
                    self.relative_margin().and_then(|_| model_values(self.check.stat, sample).1);
                let seed = self.resampling_seed(evidence, 1, slice);
                self.in_metric_unit(baseline)?.record(sample, seed, slice)?
            }
        };

        let has_uneven_seeds = seeds.is_some_and(|seeds| seeds.has_uneven_column);
        // Every class is rare in a small slice, as its interval shows.
        let concentration =
            if slice.is_none() { Concentration::find(evidence, examples, sample) } else { None };
        Ok(ConditionRecord { has_uneven_seeds, concentration, ..record })
    }

    /// Evaluates the condition over all siblings. `first` is the outcome for the first seeds alone,
    /// which used `selection` of `examples`.
    pub(super) fn evaluate_with_siblings(
        &self,
        evidence: &Evidence<'_>,
        (examples, clusters): (&[usize], Option<&[u32]>),
        mut selection: Selection,
        first: &ConditionRecord,
    ) -> ConditionRecord {
        let slice = first.slice.as_deref();
        let (candidate, baseline) = (&evidence.candidate, evidence.baseline.as_ref());
        let candidates = (evidence.candidate_siblings.iter())
            .map(|sibling| (sibling.label, self.select(&sibling.scores, baseline, examples)));
        let baselines = (evidence.baseline_siblings.iter()).map(|sibling| {
            (sibling.label, self.select(candidate, Some(&sibling.scores), examples))
        });
        for (label, usable) in candidates.chain(baselines) {
            match usable {
                Ok(usable) => selection.intersect(&usable),
                Err(reason) => return self.cannot_test_record(slice, format!("{label}: {reason}")),
            }
        }

        let layout = ConditionSample::of(candidate, baseline, clusters, &selection);
        let outcome = layout.and_then(|layout| {
            let seeds = SeedSample::of_siblings(evidence, &selection.examples, &layout)?;
            Ok(self.require_first_seed(self.record_over_seeds(evidence, &seeds, slice)?, first))
        });
        match outcome {
            // A sibling without a value in some slice must not soften the first seed's failure.
            Err(_) if first.verdict == Verdict::Fail => first.clone(),
            outcome => self.record_of_outcome(outcome, &selection, slice),
        }
    }

    /// Evaluates an absolute bound on one aggregate number for each seed. `first` is the outcome
    /// for the first seed alone.
    pub(super) fn evaluate_on_aggregates(
        &self,
        first: ConditionRecord,
        siblings: &[&Side],
    ) -> ConditionRecord {
        let Some(first_value) = first.estimate.filter(|_| !siblings.is_empty()) else {
            return first;
        };

        let mut values = vec![first_value];
        for sibling in siblings {
            let value = match sibling.results.as_ref().map(|it| it.data_for(&self.check.metric)) {
                Ok(MetricData::Flat(flat)) => {
                    let record = self.evaluate_on_aggregate(flat);
                    record.estimate.ok_or(record.reason)
                }
                Ok(MetricData::Rows(_)) => {
                    Err("it has per-example rows, and the first seed has none".to_owned())
                }
                Err(reason) => Err(reason.clone()),
            };
            match value {
                Ok(value) => values.push(value),
                Err(reason) => {
                    return self.cannot_test_record(
                        None,
                        format!("results of {}: {reason}", sibling.label),
                    );
                }
            }
        }

        let record = self.record_of_estimator(&SeedEstimator::of_aggregates(values), 0, None);
        self.require_first_seed(record, &first)
    }

    fn record_over_seeds(
        &self,
        evidence: &Evidence<'_>,
        sample: &SeedSample<'_>,
        slice: Option<&str>,
    ) -> Result<ConditionRecord, SampleError> {
        let stat = self.check.stat;
        let seed = self.resampling_seed(evidence, sample.seeds_max().min(PAIRS_MAX), slice);
        let estimator = SeedEstimator::of(stat, sample, |pair| {
            self.estimator(pair, seed, self.adapt_to_margin(pair, default_estimator(stat, pair)))
        })?;
        let estimator = estimator.with_stretched_baseline(self.baseline_factor());
        let condition = self.in_metric_unit(estimator.variation.baseline.map(|it| it.mean))?;

        let mut record = condition.record_of_estimator(&estimator, sample.layout.n(), slice);
        record.clusters = sample.layout.clusters.as_ref().map(|(_, count)| *count as u64);
        if self.check.method.is_some() {
            let default = SeedEstimator::of(stat, sample, |pair| {
                Ok(self.adapt_to_margin(pair, default_estimator(stat, pair)))
            })?;
            let default = default.with_stretched_baseline(self.baseline_factor());
            let default_verdict = condition.verdict(default.interval(self.alpha));
            record.reason.extend(self.named_method_remark(record.verdict, default_verdict));
        }
        Ok(record)
    }

    fn record_of_estimator(
        &self,
        estimator: &SeedEstimator,
        examples: usize,
        slice: Option<&str>,
    ) -> ConditionRecord {
        let variation = estimator.variation;
        let interval = estimator.interval(self.alpha);
        let verdict = self.verdict(interval);
        let remedy = match verdict {
            Verdict::Inconclusive => Remedy::of(self, estimator, examples),
            Verdict::Pass | Verdict::Fail | Verdict::CannotTest => Remedy::default(),
        };

        // The test is one-sided for an absolute bound and two-sided for a difference.
        let level = if variation.baseline.is_some() { self.alpha } else { 2.0 * self.alpha };
        let se = interval.half_width() / normal_quantile_upper(self.alpha);
        let finite = |number: f64| number.is_finite().then_some(number);
        let p_value_of =
            |target| smallest_alpha(|tail| self.verdict(estimator.interval(tail)) == target);

        let mut record = ConditionRecord {
            verdict,
            is_share: self.check.is_percentage(variation.candidate.mean),
            n: examples as u64,
            candidate: finite(variation.candidate.mean),
            champion: variation.baseline.and_then(|baseline| finite(baseline.mean)),
            estimate: finite(variation.estimate()),
            low: finite(interval.low),
            high: finite(interval.high),
            method: Some(estimator.method_name(self.alpha)),
            p_pass: Some(p_value_of(Verdict::Pass)),
            p_fail: Some(p_value_of(Verdict::Fail)),
            detectable: finite(mean_mde(se, f64::INFINITY, level, POWER)).filter(|mde| *mde > 0.0),
            examples_needed: remedy.examples,
            seeds: Some(SeedsRecord {
                candidate: estimator.candidate_values.clone(),
                baseline: estimator.baseline_values.clone(),
                first: None,
                seeds_needed: remedy.seeds,
                needs_baseline_seeds: remedy.needs_baseline_seeds,
                seeds_dominate: remedy.seeds_dominate,
            }),
            ..self.cannot_test_record(slice, String::new())
        };
        record.reason = text::reason(&record, self.check.goal);
        record
    }

    /// Lowers the verdict over all seeds if the model to be promoted, whose own outcome is `first`,
    /// does not meet the condition.
    fn require_first_seed(
        &self,
        mut record: ConditionRecord,
        first: &ConditionRecord,
    ) -> ConditionRecord {
        let (Some(seeds), Some(estimate)) = (&mut record.seeds, first.estimate) else {
            return record;
        };
        let is_comparison = format::baseline_role(first).is_some();
        // The seeds together can show a gain that is too small for any one of them to show.
        let is_ahead = is_comparison
            && if self.check.goal == Goal::Max { estimate > 0.0 } else { estimate < 0.0 };
        let is_met = first.verdict == Verdict::Pass || is_ahead;
        seeds.first = Some(FirstSeedRecord { is_met, estimate, low: first.low, high: first.high });
        if is_met || record.verdict == Verdict::Fail {
            return record;
        }

        // One model often loses to another of the same recipe, so that alone is no failure unless
        // the model would be promoted otherwise.
        let would_be_promoted = record.verdict == Verdict::Pass || self.promotes_inconclusive;
        if first.verdict == Verdict::Fail && (would_be_promoted || !is_comparison) {
            record.verdict = Verdict::Fail;
            record.p_fail = first.p_fail;
            record.examples_needed = None;
        } else if record.verdict == Verdict::Pass {
            record.verdict = Verdict::Inconclusive;
            record.examples_needed = first.examples_needed;
        }
        record.p_pass = record.p_pass.map(|p| p.max(first.p_pass.unwrap_or(1.0)));

        record.reason.push_str("; the first seed's model does not pass by itself: ");
        record.reason.push_str(&first.reason);
        record
    }
}
