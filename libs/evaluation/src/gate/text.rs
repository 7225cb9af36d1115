//! Renders a gate decision as plain text for a terminal.

use std::fmt::Write as _;

use super::format;
use super::record::{CheckRecord, ConditionKind, ConditionRecord, DecisionRecord};
use super::spec::{Goal, OnFail};
use super::verdict::Verdict;

/// Returns the human-readable reason for a condition's verdict.
pub(crate) fn reason(record: &ConditionRecord, goal: Goal) -> String {
    let share = record.is_share;
    let is_difference = matches!(record.kind, ConditionKind::Margin | ConditionKind::AnchorMargin);
    let show = |number: f64| {
        if is_difference { format::difference(number, share) } else { format::value(number, share) }
    };
    let figures = format!(
        "{} is {} ({:.0} % interval {})",
        if is_difference { "the difference" } else { "the value" },
        show(record.estimate.unwrap_or(f64::NAN)),
        record.level * 100.0,
        interval(record)
    );
    let other = if record.kind == ConditionKind::AnchorMargin { "anchor" } else { "champion" };
    let bound = if is_difference {
        format::size(record.bound, share)
    } else {
        format::value(record.bound, share)
    };
    let worse = if goal == Goal::Max { "lower" } else { "higher" };
    let meaning = match (record.verdict, record.kind) {
        (Verdict::Pass, ConditionKind::Min) => format!("at least {bound}"),
        (Verdict::Pass, ConditionKind::Max) => format!("at most {bound}"),
        (Verdict::Fail, ConditionKind::Min) => format!("significantly below {bound}"),
        (Verdict::Fail, ConditionKind::Max) => format!("significantly above {bound}"),
        (Verdict::Pass, _) if record.bound == 0.0 => format!("better than the {other}"),
        (Verdict::Pass, _) => {
            format!("not {worse} than the {other} by the margin of {bound}")
        }
        (Verdict::Fail, _) if record.bound == 0.0 => format!("worse than the {other}"),
        (Verdict::Fail, _) => {
            format!("{worse} than the {other} by more than the margin of {bound}")
        }
        (Verdict::Inconclusive | Verdict::CannotTest, _) => {
            let what = if is_difference { "the margin of " } else { "the bound of " };
            let needed = record.examples_needed.map_or_else(String::new, |needed| {
                format!("; about {} more examples are needed", needed - record.n)
            });
            format!("cannot determine whether {what}{bound} is met{needed}")
        }
    };
    format!("{figures}: {meaning}")
}

/// Formats a condition's interval in the unit of its estimate.
pub(crate) fn interval(record: &ConditionRecord) -> String {
    let share = record.is_share;
    let is_difference = matches!(record.kind, ConditionKind::Margin | ConditionKind::AnchorMargin);
    let show = |number: f64| {
        if is_difference { format::difference(number, share) } else { format::value(number, share) }
    };
    let end = |end: Option<f64>| end.map_or_else(|| "unbounded".to_owned(), show);
    format!("{} to {}", end(record.low), end(record.high))
}

impl DecisionRecord {
    /// Renders the decision as plain text: the verdict and its reasons, then the statistics of
    /// every condition.
    pub fn render_text(&self) -> String {
        let mut out = String::new();
        // Writing to a string cannot fail.
        let _ = writeln!(
            out,
            "gate: {}  {}{}",
            self.verdict,
            self.candidate.label,
            self.against_champion_suffix()
        );
        for reason in &self.reasons {
            let _ = writeln!(out, "  {}", reason.replace('\n', "\n    "));
        }
        for check in &self.checks {
            self.write_check_lines(&mut out, check);
        }
        if self.set_uses > 0 {
            let times = match self.set_uses {
                1 => "once".to_owned(),
                uses => format!("{uses} times"),
            };
            let _ = writeln!(
                out,
                "this evaluation set has been used {times} before; reuse makes results optimistic"
            );
        }
        replace_control_chars(&out)
    }

    fn against_champion_suffix(&self) -> String {
        self.champion.as_ref().map_or_else(
            || " (no champion yet)".to_owned(),
            |champion| format!(" against {}", champion.label),
        )
    }

    fn write_check_lines(&self, out: &mut String, check: &CheckRecord) {
        let verdict =
            check.verdict.map_or_else(|| "skipped".to_owned(), |verdict| verdict.to_string());
        let warns = if check.on_fail == OnFail::Warn { ", warn-only" } else { "" };
        let _ =
            writeln!(out, "{}  {} of {}{warns}: {verdict}", check.name, check.stat, check.metric);
        for condition in &check.conditions {
            self.write_condition_lines(out, condition);
        }
    }

    fn write_condition_lines(&self, out: &mut String, condition: &ConditionRecord) {
        let share = condition.is_share;
        let slice = condition.slice.as_ref().map_or_else(String::new, |s| format!(" [{s}]"));
        let (name, bound) = match condition.kind {
            ConditionKind::Min => ("min", format::value(condition.bound, share)),
            ConditionKind::Max => ("max", format::value(condition.bound, share)),
            ConditionKind::Margin => ("margin", format::size(condition.bound, share)),
            ConditionKind::AnchorMargin => ("anchor", format::size(condition.bound, share)),
        };
        let _ = writeln!(out, "  {name} {bound}{slice}: {}", condition.verdict);
        let (Some(candidate), Some(estimate)) = (condition.candidate, condition.estimate) else {
            return;
        };
        let value = |number| format::value(number, share);
        let level = condition.level * 100.0;
        match condition.champion {
            Some(champion) => {
                let _ = writeln!(
                    out,
                    "    champion {}  candidate {}  difference {}  {level:.0} % interval {}",
                    value(champion),
                    value(candidate),
                    format::difference(estimate, share),
                    interval(condition)
                );
            }
            None if condition.method.is_none() => {
                let _ = writeln!(out, "    candidate {}  no interval", value(candidate));
            }
            None => {
                let _ = writeln!(
                    out,
                    "    candidate {}  {level:.0} % interval {}",
                    value(candidate),
                    interval(condition)
                );
            }
        }
        let _ = writeln!(out, "    {}", format_evidence(condition));
        if let Some(detectable) = condition.detectable {
            let _ = writeln!(
                out,
                "    smallest detectable {}: {} (power 80 %)",
                if condition.champion.is_some() { "difference" } else { "distance to the bound" },
                format::size(detectable, share)
            );
        }
    }
}

/// Replaces control characters other than newline, so that user-supplied names and IDs cannot
/// inject terminal escape sequences.
pub(crate) fn replace_control_chars(text: &str) -> String {
    text.chars().map(|c| if c.is_control() && c != '\n' { '\u{fffd}' } else { c }).collect()
}

/// Formats a condition's example counts, interval method and test.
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
    if let Some([candidate, champion]) = condition.discordant {
        parts.push(format!("only candidate correct {candidate}, only champion correct {champion}"));
    }
    if let Some(method) = &condition.method {
        parts.push(format!("interval {method}"));
    }
    if let Some(test) = &condition.test {
        parts.push(format!("{} {}", test.name, format::p(test.p)));
    }
    parts.join(", ")
}
