//! The rules of the automatic anchor: when a release replaces it, and what stands in for its evaluation.

use super::comparability::{Tolerance, comparable_tables, table_of};
use super::conditions::evaluate_per_slice;
use super::decide::overall_verdict;
use super::differences::name_list;
use super::evaluate::ConditionSpec;
use super::input::GateInput;
use super::record::{CheckRecord, ConditionKind, ConditionRecord, DecisionRecord};
use super::remark::Remark;
use super::siblings::{Recipe, Seeds};
use super::spec::{BaselineEvaluation, Inconclusive, OnFail};
use super::standing::Standing;
use super::unchanged_examples::{recipe, reduce_seeds, unchanged_examples};
use super::verdict::Verdict;

impl DecisionRecord {
    /// Returns whether the candidate becomes the automatic anchor of the check `name` if it goes live. It
    /// does if it is significantly better than the anchor in that check, if the anchor's results are lost, or
    /// if the anchor stops it there, so that only a person can release it.
    pub fn replaces_anchor_of(&self, name: &str) -> bool {
        self.checks_with_anchor().filter(|check| check.name == name).any(|check| {
            anchor_conditions(check).next().is_none()
                || check.on_fail == OnFail::Reject && self.is_stopped_in(check)
                || check.standing_in(ConditionKind::AnchorMargin) == Some(Standing::Better)
        })
    }

    /// Names the deciding checks that have not passed against their anchor;
    /// `None` if there are none.
    pub fn checks_stopped_by_anchor(&self) -> Option<String> {
        let stopped = self.deciding_anchored_checks().filter(|check| self.is_stopped_in(check));
        let names: Vec<String> = stopped.map(|check| check.name.clone()).collect();
        (!names.is_empty()).then(|| name_list(&names))
    }

    fn is_stopped_in(&self, check: &CheckRecord) -> bool {
        let verdicts = Vec::from_iter(anchor_conditions(check).map(|it| it.verdict));
        let is_allowed = |it: &Verdict| {
            *it == Verdict::Inconclusive && self.spec.inconclusive == Inconclusive::Allow
        };
        verdicts.is_empty() || verdicts.iter().any(|it| *it != Verdict::Pass && !is_allowed(it))
    }

    /// Returns whether the candidate has the champion's score in every check that has an anchor.
    pub fn equals_champion(&self) -> bool {
        // A change that today's evaluation applies to both models shows only against the release.
        let at_release = self.champion_check.iter().flat_map(|check| &check.metrics);
        // Several checks of one metric appear there under the name of one.
        let mut at_release = at_release.filter(|metric| {
            let mut named = self.checks.iter().filter(|check| check.name == metric.check);
            named.any(|check| self.checks_with_anchor().any(|it| it.metric == check.metric))
        });
        self.checks_with_anchor().all(|check| check.standing() == Some(Standing::Equal))
            && at_release.all(|metric| metric.candidate == metric.released)
    }

    /// Returns whether the anchor has no results, or none that a deciding check can use. Ask each of
    /// [`Self::by_anchor`].
    pub fn lacks_anchor_results(&self) -> bool {
        let is_usable = self
            .anchor
            .as_ref()
            .is_some_and(|it| it.examples.is_some_and(|count| it.error_rows < count));
        !is_usable
            || self.deciding_anchored_checks().flat_map(anchor_conditions).any(is_untested_anchor)
    }

    /// Returns whether the anchor of `check` and the champion are one model with the same results.
    pub(super) fn is_anchor_the_champion(&self, check: &str) -> bool {
        self.champion.is_some() && self.anchor_of(check) == self.champion.as_ref()
    }

    /// Returns the record that a report shows. If a check's anchor is the champion, it lacks the anchor's
    /// conditions that only repeat a comparison with a margin that is no tighter.
    pub(super) fn without_repeated_conditions(&self) -> Self {
        let mut shown = self.clone();
        for (check, original) in shown.checks.iter_mut().zip(&self.checks) {
            if !self.is_anchor_the_champion(&check.name) {
                continue;
            }
            let is_repeated = |anchor: &ConditionRecord| {
                original.conditions.iter().any(|it| {
                    it.kind == ConditionKind::Margin
                        && it.slice == anchor.slice
                        && it.bound <= anchor.bound
                        && Verdict::all([it.verdict, anchor.verdict]) == it.verdict
                })
            };
            check
                .conditions
                .retain(|it| it.kind != ConditionKind::AnchorMargin || !is_repeated(it));
        }

        let [(_, of_all), (_, of_shown)] =
            [&self.checks, &shown.checks].map(|it| overall_verdict(it));
        if shown.reasons.starts_with(&of_all) {
            shown.reasons.splice(..of_all.len(), of_shown);
        }
        shown
    }

    fn checks_with_anchor(&self) -> impl Iterator<Item = &CheckRecord> {
        let checks = self.checks.iter().zip(&self.spec.checks);
        checks
            .filter(|(_, spec)| self.spec.anchor_margin_of(spec).is_some())
            .map(|(check, _)| check)
    }

    fn deciding_anchored_checks(&self) -> impl Iterator<Item = &CheckRecord> {
        self.checks_with_anchor().filter(|check| check.on_fail == OnFail::Reject)
    }
}

fn anchor_conditions(check: &CheckRecord) -> impl Iterator<Item = &ConditionRecord> {
    check.conditions.iter().filter(|it| it.kind == ConditionKind::AnchorMargin)
}

fn is_untested_anchor(condition: &ConditionRecord) -> bool {
    condition.kind == ConditionKind::AnchorMargin && condition.verdict == Verdict::CannotTest
}

/// Compares the candidate with the anchor's last results, on the examples that have not changed since.
pub(super) fn evaluate_on_last_results(
    condition: &ConditionSpec<'_>,
    candidate: &Recipe<'_>,
    anchor: &Recipe<'_>,
) -> Result<Vec<ConditionRecord>, String> {
    // Without labels, the IDs alone say which examples are unchanged.
    let has_same_data = true;
    let (old, new) =
        unchanged_examples(table_of(anchor.first)?, table_of(candidate.first)?, has_same_data)?;
    let (own, earlier) = (reduce_seeds(candidate, &new), reduce_seeds(anchor, &old));
    let (candidate, anchor) =
        recipe("candidate", &own).zip(recipe("anchor", &earlier)).ok_or("a side has no results")?;

    let (table, anchor_table) =
        comparable_tables(candidate.first, anchor.first, Tolerance::Evaluation)?;
    Ok(evaluate_per_slice(condition, (table, &candidate), Some((anchor_table, &anchor))))
}

/// Replaces the conditions for which not even the anchor's last results are of use by one question.
pub(super) fn ask_about_lost_anchor(
    input: &GateInput<'_>,
    seeds: &Seeds<'_>,
    checks: &mut [CheckRecord],
) -> Option<Remark> {
    let mut lost = Vec::new();
    for check in checks.iter_mut().filter(|check| check.conditions.iter().any(is_untested_anchor)) {
        let (.., evaluation) = seeds.anchor_of(input, &check.name);
        if evaluation == BaselineEvaluation::Earlier {
            check.conditions.retain(|it| it.kind != ConditionKind::AnchorMargin);
            lost.extend((check.on_fail == OnFail::Reject).then(|| check.name.clone()));
        }
    }

    // An approval moves only the anchors of these checks.
    let is_any_kept = checks.iter().any(|check| anchor_conditions(check).next().is_some());
    let whose = if is_any_kept { format!(" of {}", name_list(&lost)) } else { String::new() };
    let text = format!(
        "The anchor{whose} cannot be evaluated, and has no earlier results for today's examples. An approval \
         makes this release the anchor{whose}."
    );
    (!lost.is_empty()).then(|| Remark::warning("the anchor has no results", text))
}
