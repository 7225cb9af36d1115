//! Summarizes a gate decision in one short line per check, for lists, events and commit statuses.
//!
//! A check has *conditions*: absolute bounds, or *margins* by which the candidate may be worse than
//! the champion or the *anchor*, a fixed version. A *slice* is a subset of the examples.

use std::collections::BTreeSet;

use runyard_text::{escape_controls, shorten};
use runyard_types::FrozenText;

use super::format;
use super::record::{CheckRecord, ConditionKind, ConditionRecord, DecisionRecord};
use super::spec::{Goal, OnFail};
use super::standing::Standing;
use super::verdict::Verdict;
use crate::results::without_cell_values;

/// Maximum length of the cause of a "cannot test", which often ends with the remedy.
pub(super) const CAUSE_CHARS_MAX: usize = 240;
/// Maximum length of the first note.
const NOTE_CHARS_MAX: usize = 90;
/// Maximum length of a slice's value.
const SLICE_CHARS_MAX: usize = 24;

/// Returns what a summary shows of a reason or a note, given a maximum length.
type ShowText = fn(&str, usize) -> String;

impl DecisionRecord {
    /// Returns one short line per check, and a last line for any notes, joined by newlines. The
    /// most severe check comes first, so the first line explains the gate's verdict. It is stored and
    /// sent in notifications, so it hides the values of cells.
    pub fn summary(&self) -> String {
        self.summary_with(|text, chars_max| first_line(&without_cell_values(text), chars_max))
    }

    /// Like [`Self::summary`], with the values of cells.
    pub fn summary_with_cells(&self) -> String {
        self.summary_with(first_line)
    }

    /// Like [`Self::summary`], without the reasons and notes, which may name examples.
    pub fn public_summary(&self) -> String {
        self.summary_with(|_, _| "see the gate's report".to_owned())
    }

    fn summary_with(&self, show: ShowText) -> String {
        let mut checks: Vec<&CheckRecord> = self.checks.iter().collect();
        checks.sort_by_key(|check| (check.on_fail == OnFail::Warn, severity_rank(check.verdict)));

        let is_explained = checks.first().is_some_and(|check| {
            check.on_fail == OnFail::Reject && check.verdict == Some(self.verdict)
        });
        let cause = if is_explained { None } else { self.reasons.first() };
        let cause = cause.map(|reason| show(reason, CAUSE_CHARS_MAX));
        let notes = self.notes.first().map(|note| {
            let note = show(note, NOTE_CHARS_MAX);
            match self.notes.len() {
                1 => format!("note: {note}"),
                count => format!("note 1 of {count}: {note}"),
            }
        });

        let unchecked = self.champion_check.as_ref().and_then(|check| check.unchecked.as_ref());
        let unchecked = unchecked
            .filter(|_| matches!(self.verdict, Verdict::Pass | Verdict::Inconclusive))
            .map(|reason| {
                if FrozenText::GroupExamplesChanged.is_in(reason) {
                    return "note: skipped the champion's check against its release: the examples changed".to_owned();
                }
                format!(
                    "note: could not check the champion against its release: {}",
                    show(reason, NOTE_CHARS_MAX)
                )
            });
        let notes = self
            .correlation_sentence()
            .into_iter()
            .chain(self.margin_advice())
            .chain(unchecked)
            .chain(notes);

        let checks =
            checks.into_iter().map(|it| check_line(it, &self.anchor_suffix(&it.name), show));
        let lines = cause.into_iter().chain(checks).chain(notes);
        let mut lines = Vec::from_iter(lines.map(|line| escape_controls(&line)));
        // Some views show only the first line, and a long cause must not displace the remedy.
        if let (Some(first), Some(remedy)) = (lines.first_mut(), &self.remedy) {
            *first = format!("{}. {remedy}", first.trim_end_matches('.'));
        }
        lines.join("\n")
    }
}

/// Orders verdicts, most severe first.
pub(super) fn severity_rank(verdict: Option<Verdict>) -> u8 {
    match verdict {
        Some(Verdict::Fail) => 0,
        Some(Verdict::CannotTest) => 1,
        Some(Verdict::Inconclusive) => 2,
        Some(Verdict::Pass) => 3,
        None => 4,
    }
}

/// Returns how far the estimate lies on the good side of the bound; infinite without an estimate.
pub(super) fn slack_to_bound(condition: &ConditionRecord, goal: Goal) -> f64 {
    condition.estimate.map_or(f64::INFINITY, |estimate| match (condition.kind, goal) {
        (ConditionKind::Min, _) => estimate - condition.bound,
        (ConditionKind::Max, _) | (_, Goal::Min) => condition.bound - estimate,
        (_, Goal::Max) => condition.bound + estimate,
    })
}

fn check_line(check: &CheckRecord, anchor_suffix: &str, show: ShowText) -> String {
    let Some(condition) = deciding_condition(check) else {
        return format!("{} is skipped: there is no champion yet", check.name);
    };

    let is_warning = check.on_fail == OnFail::Warn && condition.verdict != Verdict::Pass;
    let warning = if is_warning { "warning: " } else { "" };
    let verb = match condition.verdict {
        Verdict::Pass => "passes",
        Verdict::Fail => "fails",
        Verdict::Inconclusive => "is inconclusive",
        Verdict::CannotTest => "cannot be tested",
    };
    let is_worse =
        condition.verdict == Verdict::Pass && check.standing() == Some(Standing::WorseWithinMargin);
    let standing = if is_worse {
        "; worse, but within the margin"
    } else if condition.fails_by_itself() {
        "; it fails without the correction for several conditions"
    } else {
        ""
    };
    format!(
        "{warning}{} {verb}{}: {}{}{standing}",
        check.name,
        describe_slices(check, condition),
        format_figures(check, condition, anchor_suffix, show),
        direction(check, condition)
    )
}

/// Says which way a difference is good, unless that is known to be upwards.
fn direction(check: &CheckRecord, condition: &ConditionRecord) -> &'static str {
    if check.goal == Goal::Min && !check.is_goal_assumed && condition.champion.is_some() {
        return "; lower is better";
    }
    format::assumption(check, condition)
}

/// Returns the condition that best explains a check's verdict: a comparison before an absolute
/// bound, and the worst slice.
pub(super) fn deciding_condition(check: &CheckRecord) -> Option<&ConditionRecord> {
    let order = |condition: &ConditionRecord| {
        let kind = match condition.kind {
            ConditionKind::Margin => 0,
            ConditionKind::AnchorMargin => 1,
            ConditionKind::Min | ConditionKind::Max => 2,
        };
        let differs_from_check = Some(condition.verdict) != check.verdict;
        (differs_from_check, severity_rank(Some(condition.verdict)), kind)
    };
    check.conditions.iter().min_by(|a, b| {
        order(a)
            .cmp(&order(b))
            .then(slack_to_bound(a, check.goal).total_cmp(&slack_to_bound(b, check.goal)))
    })
}

/// Says how many slices share the verdict of the `shown` condition, and which one that is.
fn describe_slices(check: &CheckRecord, shown: &ConditionRecord) -> String {
    let Some(slice) = &shown.slice else { return String::new() };
    let count_slices = |verdict: Option<Verdict>| {
        let matching = check
            .conditions
            .iter()
            .filter(|condition| verdict.is_none_or(|expected| condition.verdict == expected));
        matching.filter_map(|condition| condition.slice.as_deref()).collect::<BTreeSet<_>>().len()
    };

    let slice = shorten(slice, SLICE_CHARS_MAX);
    let qualifier = if shown.estimate.is_some() { "worst" } else { "such as" };
    match count_slices(Some(shown.verdict)) {
        1 => format!(" in [{slice}]"),
        matching => {
            format!(" in {matching} of {} slices, {qualifier} [{slice}]", count_slices(None))
        }
    }
}

fn format_figures(
    check: &CheckRecord,
    condition: &ConditionRecord,
    anchor_suffix: &str,
    show_text: ShowText,
) -> String {
    if let Some(counts) = condition.checklist {
        return format::checklist(counts);
    }

    let estimate = match condition.estimate {
        Some(estimate) if condition.verdict != Verdict::CannotTest => estimate,
        _ => return show_text(&condition.reason, CAUSE_CHARS_MAX),
    };

    let interval = format::interval(condition).unwrap_or_else(|| "no interval".to_owned());
    let show = |value: f64| format::value(value, condition.is_share);
    let estimate = format::estimate(estimate, condition);
    let figures = match (format::baseline_role(condition), condition.candidate, condition.champion)
    {
        (Some(role), Some(candidate), Some(baseline)) => {
            let suffix =
                if condition.kind == ConditionKind::AnchorMargin { anchor_suffix } else { "" };
            let [candidate, baseline] = [candidate, baseline].map(show);
            format!("{candidate} against the {role}{suffix}'s {baseline}, {estimate} ({interval})")
        }
        _ => {
            // A bound may decide a check that also compares the two models.
            let comparison = check.comparisons().find(|it| it.slice == condition.slice);
            let other = comparison.and_then(|it| format::baseline_role(it).zip(it.champion));
            let other = other.map(|(role, it)| format!(" against the {role}'s {}", show(it)));
            format!("{estimate} ({interval}){}", other.unwrap_or_default())
        }
    };
    let first = condition.seeds.as_ref().and_then(|seeds| seeds.first.as_ref());
    let unmet = first
        .filter(|first| !first.is_met)
        .map(|first| format::estimate(first.estimate, condition))
        .filter(|first_estimate| *first_estimate != estimate)
        .map(|first_estimate| format!("; the first seed has {first_estimate}"));
    format!(
        "{figures}{}, {}{}",
        format::over_seeds(condition),
        format::bound(condition),
        unmet.unwrap_or_default()
    )
}

pub(super) fn first_line(text: &str, chars_max: usize) -> String {
    match text.trim().split_once('\n') {
        Some((first, _)) => shorten(&format!("{} …", first.trim_end()), chars_max),
        None => shorten(text.trim(), chars_max),
    }
}
