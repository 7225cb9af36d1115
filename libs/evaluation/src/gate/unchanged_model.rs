//! Passes a candidate that has the champion's released score on every example.
//!
//! It changes no answer, so what the release's gate has settled is not decided again: a bound that a
//! person waived, and the loss against the anchor. Nor does the champion have to run.

use super::baseline_remedy::has_only_errors;
use super::comparability::{Tolerance, comparable_tables};
use super::conditions::condition_spec;
use super::identical::have_equal_scores;
use super::input::{Against, GateInput, ReleasedResults, Side};
use super::record::{ConditionKind, ConditionRecord};
use super::spec::{CheckSpec, OnFail};
use super::verdict::Verdict;
use crate::results::MetricData;

/// Passes those `conditions` of `check` that must not stop an unchanged model.
pub(super) fn pass_unchanged_model(
    input: &GateInput<'_>,
    released: &ReleasedResults,
    check: &CheckSpec,
    conditions: &mut [ConditionRecord],
) {
    if conditions.iter().all(|it| it.verdict == Verdict::Pass)
        || !scores_alike(input.candidate, &released.side, &check.metric)
    {
        return;
    }

    let lacks_champion = match input.champion {
        Against::Model(side) => side.results.is_err() || has_only_errors(side),
        Against::Broken(_) => true,
        Against::Nothing => false,
    };
    // A check that only warns stops nobody, and its warning still holds.
    let is_settled =
        check.on_fail == OnFail::Reject && released.since.unchanged_checks.contains(&check.name);

    for record in conditions.iter_mut().filter(|it| it.verdict != Verdict::Pass) {
        let reason = match record.kind {
            ConditionKind::Margin | ConditionKind::AnchorMargin if lacks_champion => {
                "the champion could not be evaluated, but the candidate has its released score on every example"
            }
            ConditionKind::AnchorMargin if !released.since.has_same_anchor => continue,
            ConditionKind::Min | ConditionKind::Max | ConditionKind::AnchorMargin if is_settled => {
                "the champion was released with the same scores under this check"
            }
            ConditionKind::Min
            | ConditionKind::Max
            | ConditionKind::Margin
            | ConditionKind::AnchorMargin => continue,
        };
        let condition = condition_spec(input, check, record.kind, record.bound);
        let untested = condition.cannot_test_record(record.slice.as_deref(), reason.to_owned());
        *record = ConditionRecord { verdict: Verdict::Pass, ..untested };
    }
}

/// Returns whether two models have the same examples and labels, and the same value of `metric` on each.
pub(super) fn scores_alike(first: &Side, second: &Side, metric: &str) -> bool {
    if let (Ok(a), Ok(b)) = (&first.results, &second.results)
        && let (MetricData::Flat(a), MetricData::Flat(b)) = (a.data_for(metric), b.data_for(metric))
    {
        return a.values.contains_key(metric) && a.values.get(metric) == b.values.get(metric);
    }
    comparable_tables(first, second, Tolerance::Evaluation)
        .is_ok_and(|(a, b)| have_equal_scores(a, b, metric))
}
