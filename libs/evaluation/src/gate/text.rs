//! Renders a gate decision as plain text for a terminal.
//!
//! A condition's *baseline* is the champion or the *anchor*, a fixed older model. The condition's
//! `champion` field holds the value of either.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use runyard_text::escape_controls;

use super::format;
use super::record::{CheckRecord, ConditionKind, ConditionRecord, DecisionRecord, SET_STAT};
use super::remark::Remark;
use super::spec::{Goal, OnFail};
use super::verdict::Verdict;
use crate::results::replace_control_chars;

/// Returns the human-readable reason for a condition's verdict.
pub(crate) fn reason(record: &ConditionRecord, goal: Goal) -> String {
    // A share is a proportion between 0 and 1, such as accuracy.
    let is_share = record.is_share;
    let is_difference = format::baseline_role(record).is_some();
    let figures = format!(
        "{}{} is {} ({})",
        if is_difference { "the difference" } else { "the value" },
        format::over_seeds(record),
        record
            .estimate
            .map_or_else(|| "unknown".to_owned(), |estimate| format::estimate(estimate, record)),
        interval(record)
    );

    let baseline = format::baseline_role(record).unwrap_or_default();
    let bound = if let Some(share) = record.relative_margin {
        format!("{} ({})", format::relative(share), format::magnitude(record.bound, is_share))
    } else if is_difference {
        format::magnitude(record.bound, is_share)
    } else {
        format::value(record.bound, is_share)
    };
    let worse = if goal == Goal::Max { "lower" } else { "higher" };

    let meaning = match (record.verdict, record.kind) {
        (Verdict::Pass, ConditionKind::Min) => format!("at least {bound}"),
        (Verdict::Pass, ConditionKind::Max) => format!("at most {bound}"),
        (Verdict::Fail, ConditionKind::Min) => format!("significantly below {bound}"),
        (Verdict::Fail, ConditionKind::Max) => format!("significantly above {bound}"),
        (Verdict::Pass, _) if record.bound == 0.0 => format!("better than the {baseline}"),
        (Verdict::Pass, _) => {
            format!("not {worse} than the {baseline} by the margin of {bound}")
        }
        (Verdict::Fail, _) if record.bound == 0.0 => format!("worse than the {baseline}"),
        (Verdict::Fail, _) => {
            format!("{worse} than the {baseline} by more than the margin of {bound}")
        }
        (Verdict::Inconclusive | Verdict::CannotTest, _) => {
            let bound_kind = if is_difference { "the margin of " } else { "the bound of " };
            let needed = match record.examples_needed.map(|total| total.saturating_sub(record.n)) {
                None | Some(0) => String::new(),
                Some(additional) => format!("; about {additional} more examples are needed"),
            };
            format!("cannot determine whether {bound_kind}{bound} is met{needed}")
        }
    };
    format!("{figures}: {meaning}")
}

/// Formats a condition's interval with its level.
fn interval(record: &ConditionRecord) -> String {
    format::interval(record).map_or_else(
        || "no interval".to_owned(),
        |range| format!("{} interval {range}", format::level(record.level)),
    )
}

impl DecisionRecord {
    /// Renders the decision as plain text: the verdict and its reasons, then the statistics of
    /// every condition.
    pub fn render_text(&self) -> String {
        self.without_repeated_conditions().text_report()
    }

    /// Returns a line for each check that names its statistical methods, for wide output.
    pub fn method_lines(&self) -> Vec<String> {
        let line = |check: &CheckRecord| {
            let intervals = check.conditions.iter().filter_map(|it| it.method.as_deref());
            let tests =
                check.conditions.iter().filter_map(|it| Some(it.test.as_ref()?.name.as_str()));
            let names: Vec<&str> =
                intervals.chain(tests).collect::<BTreeSet<_>>().into_iter().collect();
            (!names.is_empty()).then(|| format!("methods of {}: {}", check.name, names.join(", ")))
        };
        self.checks.iter().filter_map(line).collect()
    }

    fn text_report(&self) -> String {
        let mut out = String::new();
        write_remarks(&mut out, &self.leading_remarks());
        self.write_differences(&mut out);

        // Writing to a string cannot fail.
        let _ =
            writeln!(out, "gate: {}  {}", self.verdict, escape_controls(&self.models_headline()));
        let notes = self.all_notes().into_iter().map(|note| format!("note: {note}"));
        for text in self.distinct_reasons().into_iter().map(str::to_owned).chain(notes) {
            let _ = writeln!(out, "  {}", text.replace('\n', "\n    "));
        }

        for check in &self.checks {
            self.write_check_lines(&mut out, check);
        }
        for remark in self.statistical_remarks() {
            let _ = writeln!(out, "{}", escape_controls(&remark.text));
        }
        if let Some(changes) = self.main_changes() {
            let _ = writeln!(
                out,
                "{}; `runyard gate diff` lists them",
                escape_controls(&changes.sentence())
            );
        }

        replace_control_chars(&out)
    }

    /// Returns every remark and note that [`Self::render_text`] prints, unescaped and in its order.
    pub fn report_remarks(&self) -> Vec<Remark> {
        let mut remarks = self.leading_remarks();
        remarks.extend(self.fairness_notes());
        remarks.extend(self.all_notes().into_iter().map(Remark::note));
        remarks.extend(self.statistical_remarks());
        remarks
    }

    /// Returns the remarks with which a report starts, because they may explain its verdict.
    pub(super) fn leading_remarks(&self) -> Vec<Remark> {
        let mut remarks = self.champion_remarks();
        remarks.extend(self.remarks.iter().filter(|remark| remark.is_warning()).cloned());
        remarks.sort_by_key(|remark| !remark.is_warning());
        remarks
    }

    pub(super) fn fairness_notes(&self) -> Vec<Remark> {
        self.remarks.iter().filter(|remark| !remark.is_warning()).cloned().collect()
    }

    /// Writes what differs from the champion, and the notes on the fairness of the test.
    fn write_differences(&self, out: &mut String) {
        let lines = self.difference_lines();
        if !lines.is_empty() {
            let _ = writeln!(out, "{}:", self.differences_title().to_lowercase());
        }
        for (label, text) in lines {
            let _ = writeln!(out, "  {}: {}", label.to_lowercase(), escape_controls(&text));
        }

        write_remarks(out, &self.fairness_notes());
    }

    fn write_check_lines(&self, out: &mut String, check: &CheckRecord) {
        let verdict =
            check.verdict.map_or_else(|| "skipped".to_owned(), |verdict| verdict.to_string());
        let warn_suffix = if check.on_fail == OnFail::Warn { ", warn-only" } else { "" };
        // A metric of the whole set, such as F1, has no statistic to name.
        let stat =
            if check.stat == SET_STAT { String::new() } else { format!("{} of ", check.stat) };
        let _ = writeln!(
            out,
            "{}  {stat}{}{warn_suffix}: {verdict}",
            check.name,
            escape_controls(&check.metric)
        );

        for condition in &check.conditions {
            let slice =
                condition.slice.as_ref().map(|slice| format!(" [{}]", escape_controls(slice)));
            let anchor = if condition.kind == ConditionKind::AnchorMargin {
                format!("anchor{} ", self.anchor_suffix(&check.name))
            } else {
                String::new()
            };
            let slice = slice.unwrap_or_default();
            let bound = format::bound(condition);
            let _ = writeln!(out, "  {anchor}{bound}{slice}: {}", condition.verdict);

            if let Some(figures) = figures(check, condition) {
                let _ = writeln!(out, "    {}", figures.join("\n    "));
            } else if !self.reasons.iter().any(|reason| reason.ends_with(&condition.reason)) {
                let _ = writeln!(out, "    {}", condition.reason.replace('\n', "\n      "));
            }
        }
    }
}

fn write_remarks(out: &mut String, remarks: &[Remark]) {
    for remark in remarks {
        let level = if remark.is_warning() { "warning" } else { "note" };
        let _ = writeln!(out, "{level}: {}", escape_controls(&remark.text));
    }
}

/// Returns the lines with a condition's statistics; `None` if it has none.
fn figures(check: &CheckRecord, condition: &ConditionRecord) -> Option<Vec<String>> {
    if condition.checklist.is_some() {
        return Some(vec![escape_controls(&condition.reason)]);
    }

    let is_share = condition.is_share;
    let candidate = format::value(condition.candidate?, is_share);
    let estimate = condition.estimate?;
    let interval = interval(condition);

    let comparison = format::baseline_role(condition).zip(condition.champion);
    let values = match comparison {
        Some((baseline, value)) => format!(
            "{baseline} {}  candidate {candidate}  difference {}  {interval}{}",
            format::value(value, is_share),
            format::difference(estimate, is_share),
            format::assumption(check, condition),
        ),
        None => format!("candidate {candidate}  {interval}"),
    };

    let evidence = Some(format_evidence(condition)).filter(|line| !line.is_empty());
    let detectable = condition.detectable.map(|size| {
        let quantity = if comparison.is_some() { "difference" } else { "distance to the bound" };
        format!(
            "smallest detectable {quantity}: {} (power 80 %)",
            format::magnitude(size, is_share)
        )
    });
    Some(
        [values]
            .into_iter()
            .chain(seed_lines(condition))
            .chain(evidence)
            .chain(detectable)
            .collect(),
    )
}

/// Returns the lines with each seed's value, and with the figures of the first seed's model.
fn seed_lines(condition: &ConditionRecord) -> Vec<String> {
    let Some(seeds) = &condition.seeds else { return Vec::new() };
    let line = |role: &str, values: &[f64]| {
        let values: Vec<String> =
            values.iter().map(|value| format::value(*value, condition.is_share)).collect();
        format!("{role} by seed: {}", values.join(", "))
    };

    let mut lines = Vec::new();
    lines.extend(format::baseline_role(condition).map(|role| line(role, &seeds.baseline)));
    lines.push(line("candidate", &seeds.candidate));
    lines.extend(seeds.first.as_ref().map(|first| {
        let show = |number| format::estimate(number, condition);
        let range = first
            .low
            .zip(first.high)
            .map(|(low, high)| format!(" ({} to {})", show(low), show(high)));
        let outcome = if first.is_met { "met" } else { "not met" };
        format!(
            "first seed by itself: {}{}, {outcome}",
            show(first.estimate),
            range.unwrap_or_default()
        )
    }));
    lines
}

/// Formats a condition's example counts and the p-value of its difference.
fn format_evidence(condition: &ConditionRecord) -> String {
    let mut parts = Vec::new();
    if condition.n > 0 {
        parts.push(format!("{} examples", condition.n));
    }
    if let Some(clusters) = condition.clusters {
        parts.push(format!("in {clusters} clusters"));
    }
    if condition.left_out > 0 {
        parts.push(format!("{} excluded", condition.left_out));
    }

    if let Some([only_candidate, only_baseline]) = condition.discordant {
        let baseline = format::baseline_role(condition).unwrap_or_default();
        parts.push(format!(
            "only candidate correct {only_candidate}, only {baseline} correct {only_baseline}"
        ));
    }
    if let Some(test) = &condition.test {
        parts.push(format::p_value(test.p));
    }
    parts.join(", ")
}
