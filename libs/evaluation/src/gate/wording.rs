//! The sentences that the text and Markdown reports share.

use std::collections::BTreeSet;

use super::changes::ScoreChanges;
use super::diff::{ChangeCounts, ExampleChange};
use super::diff_slices::SliceChange;
use super::differences::name_list;
use super::format;
use super::record::{CheckRecord, ConditionKind, DecisionRecord, SideRecord};
use super::spec::{BaselineEvaluation, Goal, OnFail};
use super::summary::severity_rank;

impl DecisionRecord {
    /// Returns the checks, those with the most severe verdict first, and among equals those that
    /// compare models.
    pub fn checks_by_importance(&self) -> Vec<&CheckRecord> {
        let mut checks: Vec<&CheckRecord> = self.checks.iter().collect();
        checks.sort_by_key(|check| importance(check));
        checks
    }

    /// Returns the changes of the most important check that has any.
    pub(super) fn main_changes(&self) -> Option<&ScoreChanges> {
        let scores = &self.changes.as_ref()?.scores;
        let changes_of =
            |check: &CheckRecord| scores.iter().find(|score| score.checks.contains(&check.name));
        let changes = self.checks_by_importance().into_iter().find_map(changes_of)?;
        (changes.counts.worse + changes.counts.better > 0).then_some(changes)
    }

    /// Names the candidate and the models that it was compared with: the champion, and the anchor
    /// of each check.
    pub(super) fn models_headline(&self) -> String {
        let name = |side: &SideRecord, evaluation| match evaluation {
            BaselineEvaluation::Shared => side.label.clone(),
            BaselineEvaluation::AsReleased => format!("{} (evaluated as released)", side.label),
            BaselineEvaluation::Earlier => format!("{} (its last results)", side.label),
            BaselineEvaluation::Stage => format!("the baseline {}", side.label),
        };
        let spec = &self.spec;
        let champion = match (&self.champion, &self.champion_broken) {
            (Some(champion), _) => format!(" against {}", name(champion, spec.champion_evaluation)),
            (None, Some(_)) => format!(" (the {} could not be evaluated)", spec.champion_role()),
            (None, None) => " (no champion yet)".to_owned(),
        };
        let anchor_with_checks = |part: &Self| {
            let checks = part.spec.checks.iter().filter(|it| spec.anchor_margin_of(it).is_some());
            let checks: Vec<String> = checks.map(|check| check.name.clone()).collect();
            let model = part.anchor.as_ref().map(|it| name(it, part.spec.anchor_evaluation));
            let model = model.as_deref().unwrap_or("not evaluated");
            format!("; anchor of {}: {model}", name_list(&checks))
        };
        let anchor = match (&self.anchor, &self.anchor_broken) {
            _ if !self.further_anchors.is_empty() => {
                self.by_anchor().iter().map(anchor_with_checks).collect()
            }
            (Some(_), _) if self.anchor == self.champion => ", which is also the anchor".to_owned(),
            (Some(anchor), _) => format!(", anchor {}", name(anchor, spec.anchor_evaluation)),
            (None, Some(_)) => " (the anchor could not be evaluated)".to_owned(),
            (None, None) => String::new(),
        };
        format!("{}{champion}{anchor}", self.candidate.label)
    }

    /// Returns the reasons without repetitions, which arise when one cause stops several conditions.
    pub(super) fn distinct_reasons(&self) -> Vec<&str> {
        let mut seen = BTreeSet::new();
        self.reasons.iter().map(String::as_str).filter(|reason| seen.insert(*reason)).collect()
    }

    /// Returns the record's notes, and one for each `show` column that the results lack.
    pub(super) fn all_notes(&self) -> Vec<String> {
        let unknown = self.changes.iter().flat_map(|changes| &changes.unknown_columns);
        let unknown = unknown.map(|name| format!("`show` names `{name}`, which the results lack"));
        self.notes.iter().cloned().chain(unknown).collect()
    }
}

/// Returns a sort key that is smallest for the most important check.
fn importance(check: &CheckRecord) -> (bool, u8, bool) {
    let compares_models =
        check.conditions.iter().any(|condition| condition.kind == ConditionKind::Margin);
    (check.on_fail == OnFail::Warn, severity_rank(check.verdict), !compares_models)
}

impl ChangeCounts {
    /// Describes the counts in one sentence. `stands_in_for` lists the metrics without per-example
    /// values, such as F1, in whose place `score` is compared.
    pub fn sentence(&self, score: &str, goal: Goal, stands_in_for: &[String]) -> String {
        let mut remarks = Vec::new();
        if stands_in_for == [score] {
            remarks.push("per example, not the figure of the whole set".to_owned());
        } else if !stands_in_for.is_empty() {
            remarks.push(format!("standing in for {}", stands_in_for.join(", ")));
        }
        if goal == Goal::Min {
            remarks.push("lower is better".to_owned());
        }
        let remarks =
            if remarks.is_empty() { String::new() } else { format!(" ({})", remarks.join("; ")) };

        let Self { worse, better, same, left_out } = *self;
        let examples = if worse == 1 { "example" } else { "examples" };
        let left_out = if left_out > 0 { format!(", {left_out} left out") } else { String::new() };
        format!(
            "{score}{remarks}: {worse} {examples} got worse, {better} better, {same} unchanged{left_out}"
        )
    }
}

impl ExampleChange {
    /// Formats the baseline model's score and the candidate's.
    pub fn figures(&self) -> [String; 2] {
        format::scores([self.baseline, self.candidate])
    }
}

impl SliceChange {
    /// Formats the baseline model's mean, the candidate's, and their difference.
    /// `is_share` says that the means are proportions, such as accuracy.
    pub fn figures(&self, is_share: bool) -> [String; 3] {
        [
            format::value(self.baseline, is_share),
            format::value(self.candidate, is_share),
            format::difference(self.candidate - self.baseline, is_share),
        ]
    }
}

impl ScoreChanges {
    pub(super) fn sentence(&self) -> String {
        self.counts.sentence(&self.score, self.goal, &self.stands_in_for)
    }
}
