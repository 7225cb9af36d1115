//! Evaluates one condition: computes its estimate, confidence interval and verdict.
//!
//! A *cluster* is a group of examples that are not independent. A *slice* holds the examples with
//! one value in the check's `by` column. An *anchor* is a fixed older model version.

use super::correlation::{Correlation, may_lose_in_groups};
use super::default_method::default_estimator;
use super::estimator::Estimator;
use super::named_method::named_estimator;
use super::record::{ConditionKind, ConditionRecord};
use super::sample::{ConditionSample, SampleError};
use super::seed::derive_seed;
use super::selection::{Scores, Selection, select_examples};
use super::siblings::SiblingScores;
use super::spec::{CheckSpec, Goal, Stat};
use super::verdict::Verdict;
use super::{figures, format};
use crate::results::FlatMetrics;
use crate::stats::{Interval, Resamples};
use runyard_types::FrozenText::PassesByNamedMethod;
use runyard_types::FrozenText::TooFewClusters;

/// The most examples × resamples for which a condition resamples. With more, the closed-form
/// interval is as good and takes a fraction of the time.
const DRAWS_MAX: u64 = 200_000_000;
/// The smallest p value that a record holds.
const P_VALUE_MIN: f64 = 1e-9;

/// The results on which a condition is evaluated.
#[derive(Debug)]
pub(crate) struct Evidence<'a> {
    pub(crate) candidate: Scores<'a>,
    pub(crate) baseline: Option<Scores<'a>>,
    /// The results of each side's further training seeds.
    pub(super) candidate_siblings: Vec<SiblingScores<'a>>,
    pub(super) baseline_siblings: Vec<SiblingScores<'a>>,
    /// Each example's cluster.
    pub(crate) clusters: Option<Vec<u32>>,
}

/// One bound of a check, with the parameters needed to evaluate it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ConditionSpec<'a> {
    pub(crate) check: &'a CheckSpec,
    pub(crate) kind: ConditionKind,
    pub(crate) bound: f64,
    pub(crate) alpha: f64,
    pub(crate) seed: u64,
    pub(crate) resamples: u32,
    /// Whether the gate has `inconclusive: allow`.
    pub(crate) promotes_inconclusive: bool,
    /// Whether the baseline is another stage of the run.
    pub(crate) is_against_stage: bool,
    /// Whether the reason must name no example.
    pub(crate) is_holdout: bool,
}

impl ConditionSpec<'_> {
    /// Returns a record with the verdict `CannotTest` and the given reason.
    pub(crate) fn cannot_test_record(
        &self,
        slice: Option<&str>,
        reason: String,
    ) -> ConditionRecord {
        ConditionRecord {
            kind: self.kind,
            slice: slice.map(str::to_owned),
            bound: self.bound,
            relative_margin: self.relative_margin(),
            checklist: None,
            verdict: Verdict::CannotTest,
            is_share: self.check.is_percentage(self.bound),
            n: 0,
            left_out: 0,
            clusters: None,
            candidate: None,
            champion: None,
            estimate: None,
            low: None,
            high: None,
            level: 1.0 - 2.0 * self.alpha,
            method: None,
            t_interval: None,
            resamples: None,
            discordant: None,
            test: None,
            p_pass: None,
            p_fail: None,
            p_fail_adjusted: None,
            detectable: None,
            examples_needed: None,
            seeds: None,
            has_uneven_seeds: false,
            correlation: None,
            concentration: None,
            is_against_stage: self.is_against_stage,
            reason,
        }
    }

    /// Evaluates the condition on an aggregate number without per-example rows. The value alone
    /// decides, and the record notes that there is no interval.
    pub(crate) fn evaluate_on_aggregate(&self, flat: &FlatMetrics) -> ConditionRecord {
        let name = &self.check.metric;
        if self.check.stat != Stat::Mean || self.check.by.is_some() {
            let reason = format!("`{name}` has no per-example rows, which `stat` and `by` require");
            return self.cannot_test_record(None, reason);
        }
        if flat.not_finite.contains(name) {
            return self.cannot_test_record(None, format!("`{name}` is NaN or infinite"));
        }
        let Some(value) = flat.values.get(name).copied() else {
            let available: Vec<&str> = flat.values.keys().map(String::as_str).collect();
            let reason = format!("unknown metric `{name}`; available: {}", available.join(", "));
            return self.cannot_test_record(None, flat.rows_error().unwrap_or(reason));
        };

        let holds = match self.kind {
            ConditionKind::Min => value >= self.bound,
            _ => value <= self.bound,
        };
        let (verdict, negation) = if holds { (Verdict::Pass, "") } else { (Verdict::Fail, "not ") };
        let comparison = if self.kind == ConditionKind::Min { "at least" } else { "at most" };
        let is_share = self.check.is_percentage(value);
        let reason = format!(
            "{} is {negation}{comparison} {} (no interval: no per-example rows)",
            format::value(value, is_share),
            format::value(self.bound, is_share)
        );

        ConditionRecord {
            verdict,
            is_share,
            candidate: Some(value),
            estimate: Some(value),
            ..self.cannot_test_record(None, reason)
        }
    }

    /// Evaluates the condition on `examples`, which are all examples or those of `slice`.
    pub(crate) fn evaluate_on_rows(
        &self,
        evidence: &Evidence<'_>,
        examples: &[usize],
        slice: Option<&str>,
    ) -> ConditionRecord {
        if let Some(record) = self.evaluate_checklist(evidence, examples, slice) {
            return record;
        }

        let (candidate, baseline) = (&evidence.candidate, evidence.baseline.as_ref());
        let selection = match self.select(candidate, baseline, examples) {
            Ok(selection) => selection,
            Err(reason) => return self.cannot_test_record(slice, reason),
        };

        let sample_with = |clusters: Option<&[u32]>| {
            ConditionSample::of(candidate, baseline, clusters, &selection)
        };
        let evaluate = |clusters: Option<&[u32]>, sample: Result<ConditionSample, SampleError>| {
            let outcome = sample.and_then(|sample| {
                self.record_with_seed_column(evidence, &selection.examples, &sample, slice)
            });
            let first = self.record_of_outcome(outcome, &selection, slice);

            let has_siblings =
                !evidence.candidate_siblings.is_empty() || !evidence.baseline_siblings.is_empty();
            if !has_siblings || first.estimate.is_none() {
                return first;
            }
            let record = self.evaluate_with_siblings(
                evidence,
                (examples, clusters),
                selection.clone(),
                &first,
            );
            ConditionRecord { concentration: first.concentration, ..record }
        };

        let declared = evidence.clusters.as_deref();
        let sample = sample_with(declared);
        let found = sample
            .as_ref()
            .ok()
            .and_then(|it| Correlation::find(evidence, &selection.examples, it));
        let plain = evaluate(declared, sample);
        let Some((correlation, clusters)) = found else { return plain };

        // Guessed clusters only take back a pass: `inconclusive: allow` would promote a rejection that they
        // soften. A margin limits the losses, so gains that come in groups do not count against it.
        let mut record = plain;
        if record.verdict == Verdict::Pass
            && (self.bound == 0.0
                || may_lose_in_groups(evidence, &selection.examples, self.check.goal))
        {
            let clustered = evaluate(Some(&clusters), sample_with(Some(&clusters)));
            let width =
                |it: &ConditionRecord| it.high.zip(it.low).map_or(f64::INFINITY, |(a, b)| a - b);
            // A check's `method` may not take clusters.
            if clustered.estimate.is_some() && width(&clustered) >= width(&record) {
                record = clustered;
            }
        }
        ConditionRecord { correlation: Some(correlation), ..record }
    }

    /// Selects those of `examples` that are usable for these two models.
    pub(super) fn select(
        &self,
        candidate: &Scores<'_>,
        baseline: Option<&Scores<'_>>,
        examples: &[usize],
    ) -> Result<Selection, String> {
        let has_negative_bound = self.kind == ConditionKind::Min && self.bound < 0.0;
        select_examples(candidate, baseline, examples, self.lower_is_better(), has_negative_bound)
    }

    /// Turns an error into a record, and adds the numbers of examples.
    pub(super) fn record_of_outcome(
        &self,
        outcome: Result<ConditionRecord, SampleError>,
        selection: &Selection,
        slice: Option<&str>,
    ) -> ConditionRecord {
        let record = match outcome {
            Ok(record) => record,
            Err(SampleError::TooFew(reason)) if slice.is_some() => ConditionRecord {
                verdict: Verdict::Inconclusive,
                ..self.cannot_test_record(slice, reason)
            },
            Err(SampleError::TooFew(reason) | SampleError::Unsuitable(reason)) => {
                self.cannot_test_record(slice, reason)
            }
        };

        ConditionRecord {
            n: selection.examples.len() as u64,
            left_out: selection.left_out as u64,
            ..record
        }
    }

    /// Returns whether lower values help the candidate to meet the condition.
    fn lower_is_better(&self) -> bool {
        match self.kind {
            ConditionKind::Min => false,
            ConditionKind::Max => true,
            ConditionKind::Margin | ConditionKind::AnchorMargin => self.check.goal == Goal::Min,
        }
    }

    /// Returns the value of the estimate at which the verdict changes.
    pub(crate) fn threshold(&self) -> f64 {
        match (self.kind, self.check.goal) {
            (ConditionKind::Min | ConditionKind::Max, _) | (_, Goal::Min) => self.bound,
            (_, Goal::Max) => -self.bound,
        }
    }

    /// Returns the seed for resampling; `None` if that takes too long for this many `samples`.
    pub(super) fn resampling_seed(
        &self,
        evidence: &Evidence<'_>,
        samples: usize,
        slice: Option<&str>,
    ) -> Option<u64> {
        let draws = (evidence.candidate.table.len() * samples) as u64 * u64::from(self.resamples);
        let kind = match self.kind {
            ConditionKind::Min => "min",
            ConditionKind::Max => "max",
            ConditionKind::Margin => "margin",
            ConditionKind::AnchorMargin => "anchor",
        };
        (draws <= DRAWS_MAX)
            .then(|| derive_seed(self.seed, &[&self.check.name, kind, slice.unwrap_or("")]))
    }

    /// Applies the check's method, or returns `default`. Without a `seed`, nothing is resampled.
    pub(super) fn estimator(
        &self,
        sample: &ConditionSample,
        seed: Option<u64>,
        default: Estimator,
    ) -> Result<Estimator, SampleError> {
        let check = self.check;
        if sample.values().is_none() && check.stat != Stat::Mean {
            return Err(SampleError::Unsuitable(format!(
                "`{}` is one number for the whole set, so it has no {}; remove `stat`",
                check.metric, check.stat
            )));
        }

        let Some(method) = check.method else { return Ok(default) };
        let resamples = seed.map(|seed| Resamples::Seeded { seed, count: self.resamples });
        let stretched = self.stretched(sample);
        let sample = stretched.as_ref().unwrap_or(sample);
        named_estimator(method, check, sample, resamples, default).map_err(SampleError::Unsuitable)
    }

    /// Decides the condition for one model of each side. Without a `seed`, nothing is resampled.
    pub(super) fn record(
        &self,
        sample: &ConditionSample,
        seed: Option<u64>,
        slice: Option<&str>,
    ) -> Result<ConditionRecord, SampleError> {
        let check = self.check;
        let default = default_estimator(check.stat, sample);
        let default = self.adapt_to_margin(sample, default);
        let default_verdict = self.verdict(default.interval(self.alpha));
        let estimator = self.estimator(sample, seed, default)?;
        let interval = estimator.interval(self.alpha);
        let verdict = self.verdict(interval);

        let is_share = sample.is_share(check.stat);
        let finite = |number: f64| number.is_finite().then_some(number);
        let p_value_of =
            |target| smallest_alpha(|tail| self.verdict(estimator.interval(tail)) == target);
        let counts =
            if is_share { sample.values().and_then(|values| values.paired_counts()) } else { None };
        let (candidate, champion) = figures::model_values(check.stat, sample);

        let mut record = ConditionRecord {
            verdict,
            is_share: check.is_percentage(candidate),
            n: sample.n() as u64,
            clusters: sample.clusters.as_ref().map(|(_, count)| *count as u64),
            candidate: finite(candidate),
            champion: champion.and_then(finite),
            estimate: finite(estimator.estimate()),
            low: finite(interval.low),
            high: finite(interval.high),
            method: Some(estimator.method_name(self.alpha).to_owned()),
            t_interval: figures::t_interval(self, sample, &estimator),
            resamples: match &estimator {
                Estimator::Bootstrap { bootstrap, .. } => Some(bootstrap.replicates() as u64),
                _ => None,
            },
            discordant: counts.map(|counts| [counts.only_candidate, counts.only_champion]),
            test: figures::significance_test(self, sample, seed),
            p_pass: Some(p_value_of(Verdict::Pass)),
            p_fail: Some(p_value_of(Verdict::Fail)),
            detectable: figures::detectable_effect(self, sample, &estimator),
            examples_needed: (verdict == Verdict::Inconclusive)
                .then(|| figures::examples_needed(self, sample.n(), &estimator))
                .flatten(),
            ..self.cannot_test_record(slice, String::new())
        };

        record.reason = super::text::reason(&record, check.goal);
        record.reason.extend(self.remark(&record, &estimator, default_verdict));
        Ok(record)
    }

    /// Returns what the figures alone do not tell about a verdict.
    fn remark(
        &self,
        record: &ConditionRecord,
        estimator: &Estimator,
        default_verdict: Verdict,
    ) -> Option<String> {
        if record.verdict == Verdict::Pass {
            return self.named_method_remark(record.verdict, default_verdict);
        }

        let Estimator::Share { share, range_min, .. } = estimator else { return None };
        let best_bound = range_min + share.perfect_score_bound(self.alpha) * (1.0 - range_min);
        let is_capped = self.kind == ConditionKind::Min && best_bound < self.bound;
        let clusters = record.clusters?;
        (is_capped && record.verdict == Verdict::Inconclusive).then(|| {
            let best_bound = format::value(best_bound, record.is_share);
            format!("; {clusters}{TooFewClusters} more than {best_bound}, so add clusters")
        })
    }

    /// Returns a remark if the condition passes only by the method that the check names.
    pub(super) fn named_method_remark(
        &self,
        verdict: Verdict,
        default_verdict: Verdict,
    ) -> Option<String> {
        let method = self.check.method?;
        (verdict == Verdict::Pass && default_verdict != Verdict::Pass).then(|| {
            format!(" {PassesByNamedMethod}: {method}`; the default method would not pass it")
        })
    }

    pub(super) fn verdict(&self, interval: Interval) -> Verdict {
        if self.holds(interval) {
            Verdict::Pass
        } else if self.is_violated(interval) {
            Verdict::Fail
        } else {
            Verdict::Inconclusive
        }
    }

    /// Returns whether the whole interval satisfies the bound.
    fn holds(&self, interval: Interval) -> bool {
        match self.kind {
            ConditionKind::Min => interval.low >= self.bound,
            ConditionKind::Max => interval.high <= self.bound,
            ConditionKind::Margin | ConditionKind::AnchorMargin => {
                self.as_gain(interval).low > -self.bound
            }
        }
    }

    /// Returns whether the whole interval violates the bound.
    fn is_violated(&self, interval: Interval) -> bool {
        match self.kind {
            ConditionKind::Min => interval.high < self.bound,
            ConditionKind::Max => interval.low > self.bound,
            ConditionKind::Margin | ConditionKind::AnchorMargin => {
                self.as_gain(interval).high < -self.bound
            }
        }
    }

    /// Orients the interval of a difference so that higher is better.
    fn as_gain(&self, interval: Interval) -> Interval {
        match self.check.goal {
            Goal::Max => interval,
            Goal::Min => interval.negated(),
        }
    }
}

/// Finds by bisection the smallest alpha at which the interval is decisive. Returns 1 if it is not
/// decisive even at 0.5.
pub(super) fn smallest_alpha(is_decisive: impl Fn(f64) -> bool) -> f64 {
    let (mut low, mut high) = (P_VALUE_MIN, 0.5);
    if !is_decisive(high) {
        return 1.0;
    }
    if is_decisive(low) {
        return low;
    }

    for _ in 0..40 {
        let middle = (low + high) / 2.0;
        if is_decisive(middle) { high = middle } else { low = middle }
    }
    high
}
