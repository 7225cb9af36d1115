//! Tests whether the champion scores worse than at its release, and if so compares the candidate
//! with the released results.
//!
//! An evaluation that no longer suits the champion and a stricter scorer give the same results, so
//! nothing here names a cause.

use std::borrow::Cow;

use super::champion_record::{ChampionCheck, ChampionMetric};
use super::comparability::table_of;
use super::conditions::{condition_spec, evaluate_per_slice};
use super::default_method::default_estimator;
use super::figures::model_values;
use super::input::{GateInput, ReleasedResults, Side};
use super::record::ConditionKind;
use super::sample::{ConditionSample, SampleError};
use super::selection::{Scores, Selection};
use super::siblings::{Recipe, Seeds};
use super::spec::{CheckSpec, Goal, OnFail};
use super::test_changes::moved_examples;
use super::unchanged_examples::{recipe, reduce, reduce_seeds, unchanged_examples};
use super::verdict::Verdict;
use crate::results::{Results, Table};
use crate::stats::PairedCounts;

/// The probability that noise alone makes the champion worse in any metric.
const FALSE_ALARM_RATE: f64 = 0.01;

/// Returns `None` if the champion has no results of today, or no margin decides the verdict.
pub(super) fn check_champion(
    input: &GateInput<'_>,
    seeds: &Seeds<'_>,
    released: &ReleasedResults,
) -> Option<ChampionCheck> {
    let champion = seeds.champion.as_ref()?.first;
    let groups = margins_by_metric(&input.spec.checks);
    if groups.is_empty() {
        return None;
    }

    let mut record = ChampionCheck::default();
    if let (Ok(then), Ok(now)) = (table_of(&released.side), table_of(champion)) {
        let shared = then.shared_examples(now).count() + moved_examples(then, now);
        let [dropped, added] = [then, now].map(|table| (table.len() - shared) as u64);
        record.exchanged = (dropped > 0 && added > 0).then_some([dropped, added]);
    }
    let shared = match SharedResults::of(released, champion, &seeds.candidate) {
        Ok(shared) => shared,
        Err(reason) => return Some(ChampionCheck { unchecked: Some(reason), ..record }),
    };

    let alpha = FALSE_ALARM_RATE / groups.len() as f64;
    let mut tested_groups = Vec::new();
    for checks in &groups {
        match shared.test_champion(checks[0], alpha) {
            Ok(metric) => {
                record.metrics.push(metric);
                tested_groups.push(checks);
            }
            Err(reason) => {
                record.unchecked.get_or_insert(format!("for {}, {reason}", checks[0].name));
            }
        }
    }

    if record.is_worse() {
        for (metric, checks) in record.metrics.iter_mut().zip(tested_groups) {
            let passes = checks.iter().all(|check| shared.candidate_passes(input, check));
            metric.candidate_passes = Some(passes);
        }
    }
    Some(record)
}

/// Groups the deciding checks that have a margin by their metric, statistic and goal.
fn margins_by_metric(checks: &[CheckSpec]) -> Vec<Vec<&CheckSpec>> {
    let mut groups: Vec<Vec<&CheckSpec>> = Vec::new();
    for check in checks.iter().filter(|it| it.margin.is_some() && it.on_fail == OnFail::Reject) {
        let is_same = |other: &CheckSpec| {
            other.metric == check.metric && other.stat == check.stat && other.goal == check.goal
        };
        match groups.iter_mut().find(|group| is_same(group[0])) {
            Some(group) => group.push(check),
            None => groups.push(vec![check]),
        }
    }

    // The first check lends its name to figures of the whole test.
    groups.iter_mut().for_each(|group| group.sort_by_key(|check| check.by.is_some()));
    groups
}

/// All results, reduced to the examples that the release's test and today's share.
struct SharedResults<'a> {
    /// One side for each training seed; never empty.
    released: Vec<Cow<'a, Side>>,
    today: Cow<'a, Side>,
    /// One side for each training seed; empty if the candidate lacks the champion's examples.
    candidate: Vec<Cow<'a, Side>>,
}

impl<'a> SharedResults<'a> {
    /// Fails with the reason why the champion's two results are not comparable.
    fn of(
        released: &'a ReleasedResults,
        champion: &'a Side,
        candidate: &Recipe<'a>,
    ) -> Result<Self, String> {
        let then = match &released.side.results {
            Ok(Results::Rows(table)) => table,
            Ok(Results::Flat(_)) => return Err("its released results have no example IDs".into()),
            Err(reason) => return Err(reason.clone()),
        };
        let now = table_of(champion).map_err(|_| "it has no per-example results of today")?;
        let (old, new) = unchanged_examples(then, now, released.has_same_data)?;

        let has_examples = table_of(candidate.first).is_ok_and(|table| table.ids == now.ids);
        Ok(Self {
            released: reduce_seeds(
                &Recipe::of("champion", &released.side, &released.siblings),
                &old,
            ),
            today: reduce(champion, &new),
            candidate: if has_examples { reduce_seeds(candidate, &new) } else { Vec::new() },
        })
    }

    /// Tests the first seed's model, which is the one that serves. It is paired with itself, so the
    /// variation between seeds does not count.
    fn test_champion(&self, check: &CheckSpec, alpha: f64) -> Result<ChampionMetric, String> {
        let released = Scores::of(table_of(&self.released[0])?, &check.metric, "release")?;
        let today = Scores::of(table_of(&self.today)?, &check.metric, "champion")?;
        let value = |sample: &ConditionSample| {
            Some(model_values(check.stat, sample).0).filter(|value| value.is_finite())
        };

        let examples = 0..released.table.len();
        let answers =
            PairedCounts::of(examples.map(|i| (today.is_answered(i), released.is_answered(i))));
        let (lost, gained) = (answers.only_champion, answers.only_candidate);
        let alpha = if lost > gained { alpha / 2.0 } else { alpha };
        let answers_fewer = lost > gained && answers.mcnemar().exact / 2.0 <= alpha;

        let sample = match paired_sample(&today, &released) {
            Err(reason) if !answers_fewer => return Err(reason),
            sample => sample.ok(),
        };
        let scores_worse = sample.as_ref().is_some_and(|sample| {
            let interval = default_estimator(check.stat, sample).interval(alpha);
            if check.goal == Goal::Max { interval.high < 0.0 } else { interval.low > 0.0 }
        });

        let at_release = paired_sample(&released, &released)?;
        let candidate = self.candidate.first().and_then(|side| {
            let scores = Scores::of(table_of(side).ok()?, &check.metric, "candidate").ok()?;
            value(&paired_sample(&scores, &released).ok()?)
        });
        Ok(ChampionMetric {
            check: check.name.clone(),
            is_share: value(&at_release).is_some_and(|it| check.is_percentage(it)),
            examples: at_release.n() as u64,
            unanswered: lost,
            released: value(&at_release),
            today: sample.as_ref().and_then(value),
            candidate,
            is_worse: scores_worse || answers_fewer,
            candidate_passes: None,
        })
    }

    /// Applies the check's margin, with its slices and all seeds, to the released results.
    fn candidate_passes(&self, input: &GateInput<'_>, check: &CheckSpec) -> bool {
        let (Some(candidate), Some(released), Some(margin)) = (
            recipe("candidate", &self.candidate),
            recipe("champion", &self.released),
            check.margin,
        ) else {
            return false;
        };
        let (Ok(table), Ok(released_table)) = (table_of(candidate.first), table_of(released.first))
        else {
            return false;
        };

        let condition = condition_spec(input, check, ConditionKind::Margin, margin);
        let records =
            evaluate_per_slice(&condition, (table, &candidate), Some((released_table, &released)));
        Verdict::all(records.iter().map(|record| record.verdict)) == Verdict::Pass
    }
}

/// Returns the check's value on all answered examples, and whether it is a share.
pub(super) fn whole_value(table: &Table, check: &CheckSpec) -> Option<(f64, bool)> {
    let scores = Scores::of(table, &check.metric, "champion").ok()?;
    let sample = paired_sample(&scores, &scores).ok()?;
    let (value, _) = model_values(check.stat, &sample);
    value.is_finite().then(|| (value, check.is_percentage(value)))
}

/// Pairs the examples that both sides answered, with the weights and clusters of the release.
fn paired_sample(scores: &Scores<'_>, released: &Scores<'_>) -> Result<ConditionSample, String> {
    let is_paired =
        |example: &usize| scores.is_answered(*example) && released.is_answered(*example);
    let examples = Vec::from_iter((0..released.table.len()).filter(is_paired));
    let selection = Selection { left_out: released.table.len() - examples.len(), examples };
    ConditionSample::of(scores, Some(released), released.table.clusters.as_deref(), &selection)
        .map_err(|(SampleError::TooFew(reason) | SampleError::Unsuitable(reason))| reason)
}
