//! Renders a gate decision as Markdown, for a pull request comment.
//!
//! A condition's `level` is its confidence level. Its *slack* is how far its estimate lies on the
//! good side of its bound.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use runyard_text::{code_block, escape_markdown as escape, escape_markdown_keeping_code, shorten};

use super::changes::{ChangeSummary, ScoreChanges};
use super::format;
use super::record::{CheckRecord, ConditionKind, ConditionRecord, DecisionRecord};
use super::remark::Remark;
use super::spec::OnFail;
use super::summary::{severity_rank, slack_to_bound};
use super::verdict::Verdict;
use crate::results::without_cell_values;

/// Maximum size of one table or list, in bytes. A report has at most seven, and forges limit a
/// comment to about 65,000 characters. The stored decision record is not truncated.
const PART_BYTES_MAX: usize = 6_000;
/// Maximum length of a name or a slice's value.
const NAME_CHARS_MAX: usize = 80;
/// Maximum length of a reason or a note, and of the code that follows it.
const SENTENCE_CHARS_MAX: usize = 500;
/// Maximum number of columns from the gate's `show:` list.
const COLUMNS_MAX: usize = 10;

/// A table row: the conditions of one check on one slice.
struct Row<'a> {
    check: &'a CheckRecord,
    conditions: Vec<&'a ConditionRecord>,
}

impl DecisionRecord {
    /// Renders the decision as Markdown: what differs from the champion, the verdict table, the
    /// reasons, the notes and the examples that lost most.
    pub fn render_markdown(&self) -> String {
        self.without_repeated_conditions().markdown_report()
    }

    /// Renders only the verdict and its table, which name no example.
    pub fn render_public_markdown(&self) -> String {
        let mut out = self.markdown_heading();
        self.without_repeated_conditions().write_verdict_tables(&mut out);
        out
    }

    fn markdown_heading(&self) -> String {
        let (icon, caveat) = match self.approval_reason() {
            Some(_) => ("⚠️", ", subject to approval"),
            None => (verdict_icon(self.verdict), ""),
        };
        format!("### Gate: {icon} {}{caveat}\n", self.verdict)
    }

    fn write_verdict_tables(&self, out: &mut String) {
        let conditions = self.checks.iter().flat_map(|check| &check.conditions);
        let with_interval = conditions.filter(|condition| format::interval(condition).is_some());
        let levels: BTreeSet<String> =
            with_interval.map(|condition| format::level(condition.level)).collect();
        for is_anchor in [false, true] {
            write_verdict_table(out, &rows(&self.checks, is_anchor), levels.len() > 1);
        }

        // Writing to a string cannot fail.
        if let Some(level) = levels.first() {
            let level = if levels.len() == 1 { format!("{level} ") } else { String::new() };
            let _ = writeln!(out, "\nThe ranges are {level}confidence intervals.");
        }
    }

    fn markdown_report(&self) -> String {
        let mut out = self.markdown_heading();
        write_remarks(&mut out, &self.leading_remarks());
        let _ = writeln!(out, "\n{}", escaped_sentence(&self.models_headline()));
        self.write_differences_list(&mut out);
        self.write_verdict_tables(&mut out);

        for remark in self.statistical_remarks() {
            let _ = writeln!(out, "\n{}", escaped_remark(&remark.text));
        }

        write_limited_lines(
            &mut out,
            self.distinct_reasons().into_iter().map(|reason| list_item("", reason)),
        );
        let notes = self.all_notes();
        let notes = notes.iter().map(|note| list_item("note: ", note));
        write_limited_lines(
            &mut out,
            notes.chain(self.checks.iter().filter_map(detectable_difference_item)),
        );

        if let (Some(summary), Some(changes)) = (&self.changes, self.main_changes()) {
            write_changed_examples(&mut out, summary, changes, self.spec.champion_role());
        }
        out
    }

    /// Writes what differs from the champion, and the notes on the fairness of the test.
    fn write_differences_list(&self, out: &mut String) {
        let lines = self.difference_lines();
        if !lines.is_empty() {
            let _ = writeln!(out, "\n**{}**", self.differences_title());
        }
        let item = |(label, text): &(String, String)| {
            format!("* {}: {}\n", escaped_sentence(label), escaped_sentence(text))
        };
        write_limited_lines(out, lines.iter().map(item));

        write_remarks(out, &self.fairness_notes());
    }
}

fn write_remarks(out: &mut String, remarks: &[Remark]) {
    for remark in remarks {
        let prefix = if remark.is_warning() { "> ⚠️ " } else { "" };
        let _ = writeln!(out, "\n{prefix}{}", escaped_remark(&remark.text));
    }
}

/// Groups the conditions into rows, the most severe first. `is_anchor` selects the comparisons with
/// the anchor (a fixed older version) instead of all other conditions.
fn rows(checks: &[CheckRecord], is_anchor: bool) -> Vec<Row<'_>> {
    let mut rows = Vec::new();
    for check in checks {
        let mut slices: BTreeMap<Option<&str>, Vec<&ConditionRecord>> = BTreeMap::new();
        for condition in &check.conditions {
            if (condition.kind == ConditionKind::AnchorMargin) == is_anchor {
                slices.entry(condition.slice.as_deref()).or_default().push(condition);
            }
        }

        let first_row = rows.len();
        for conditions in slices.into_values() {
            // A comparison also leaves out the champion's error rows, so its value may differ.
            let values = conditions.iter().filter_map(|condition| {
                Some(format::value(condition.candidate?, condition.is_share))
            });
            if values.collect::<BTreeSet<_>>().len() <= 1 {
                rows.push(Row { check, conditions });
            } else {
                rows.extend(
                    conditions
                        .into_iter()
                        .map(|condition| Row { check, conditions: vec![condition] }),
                );
            }
        }
        rows[first_row..].sort_by(|a, b| a.slack().total_cmp(&b.slack()));
    }

    // Warn-only checks come last.
    rows.sort_by_key(|row| (row.check.on_fail == OnFail::Warn, severity_rank(Some(row.verdict()))));
    rows
}

impl Row<'_> {
    fn verdict(&self) -> Verdict {
        Verdict::all(self.conditions.iter().map(|condition| condition.verdict))
    }

    fn slack(&self) -> f64 {
        self.conditions
            .iter()
            .map(|condition| slack_to_bound(condition, self.check.goal))
            .fold(f64::INFINITY, f64::min)
    }

    fn comparison(&self) -> Option<&ConditionRecord> {
        self.conditions.iter().copied().find(|condition| format::baseline_role(condition).is_some())
    }

    fn cells(&self, has_baseline: bool, shows_level: bool) -> Vec<String> {
        let estimate = |condition: &ConditionRecord| {
            if let Some(counts) = condition.checklist {
                return Some(format::checklist(counts));
            }

            let estimate = format::estimate(condition.estimate?, condition);
            let assumption = format::assumption(self.check, condition);
            let level = format!(", at {}", format::level(condition.level));
            let level = if shows_level { level.as_str() } else { "" };
            let interval = format::interval(condition).map(|range| format!("{range}{level}"));
            Some(format!(
                "{estimate} ({}){assumption}",
                interval.as_deref().unwrap_or("no interval")
            ))
        };

        let comparison = self.comparison();
        let mut absolute_bounds =
            self.conditions.iter().filter(|condition| format::baseline_role(condition).is_none());
        let value = |number: Option<f64>| Some(format::value(number?, comparison?.is_share));
        let candidate = absolute_bounds
            .find_map(|condition| estimate(condition))
            .or_else(|| value(comparison?.candidate));
        // Only identical weights pass a comparison without figures.
        let is_same_model = comparison
            .is_some_and(|condition| condition.verdict == Verdict::Pass && condition.n == 0);
        let figures = if has_baseline && is_same_model {
            vec![Some("the same weights".to_owned()), candidate, Some("none".to_owned())]
        } else if has_baseline {
            let baseline = value(comparison.and_then(|condition| condition.champion));
            vec![baseline, candidate, comparison.and_then(estimate)]
        } else {
            vec![candidate]
        };

        // A condition without figures does not know its metric's unit.
        let is_share = self.check.conditions.iter().any(|condition| condition.is_share);
        let bound = |condition: &&ConditionRecord| {
            let is_share = if condition.n == 0 { is_share } else { condition.is_share };
            let bound =
                format::bound(&ConditionRecord { is_share, ..ConditionRecord::clone(condition) });
            match self.conditions.len() {
                1 => bound,
                _ => format!("{} {bound}", verdict_icon(condition.verdict)),
            }
        };
        let slice = self.conditions.first().and_then(|condition| condition.slice.as_deref());
        let slice =
            slice.map(|slice| format!(" \\[{}\\]", escaped_name(slice))).unwrap_or_default();
        let warn_suffix = if self.check.on_fail == OnFail::Warn { " (warn-only)" } else { "" };

        let mut cells = vec![format!("{}{slice}", escaped_name(&self.check.name))];
        cells.extend(figures.into_iter().map(|figure| figure.unwrap_or_else(|| "–".to_owned())));
        cells.push(self.conditions.iter().map(bound).collect::<Vec<_>>().join(", "));
        cells.push(format!("{} {}{warn_suffix}", verdict_icon(self.verdict()), self.verdict()));
        cells
    }
}

fn write_verdict_table(out: &mut String, rows: &[Row<'_>], shows_level: bool) {
    let baseline = rows.iter().find_map(|row| format::baseline_role(row.comparison()?));
    let titles = match baseline {
        Some(baseline) => vec!["check", baseline, "candidate", "difference", "required", "verdict"],
        None => vec!["check", "candidate", "required", "verdict"],
    };
    write_table(out, &titles, rows.iter().map(|row| row.cells(baseline.is_some(), shows_level)));
}

fn write_changed_examples(
    out: &mut String,
    summary: &ChangeSummary,
    changes: &ScoreChanges,
    role: &str,
) {
    let _ = writeln!(
        out,
        "\n{}. `runyard gate diff` lists them.",
        escaped_sentence(&changes.sentence())
    );

    let columns: Vec<String> =
        summary.columns.iter().take(COLUMNS_MAX).map(|column| escaped_name(column)).collect();
    let mut titles = vec!["got worse", role, "candidate"];
    titles.extend(columns.iter().map(String::as_str));
    let examples = changes.worst.iter().map(|example| {
        let scores = format::scores([example.champion, example.candidate]);
        let cells = example.cells.iter().take(COLUMNS_MAX).map(|cell| escape(cell));
        [escape(&example.id)].into_iter().chain(scores).chain(cells).collect()
    });
    write_table(out, &titles, examples);

    let slices = changes.slices.iter().map(|slice| {
        let title = format!("{} = {}", escaped_name(&slice.column), escaped_name(&slice.value));
        let head = [title, slice.examples.to_string()];
        head.into_iter().chain(slice.figures(changes.is_share)).collect()
    });
    write_table(out, &["lost most", "examples", role, "candidate", "difference"], slices);
}

fn detectable_difference_item(check: &CheckRecord) -> Option<String> {
    let overall = check
        .conditions
        .iter()
        .find(|condition| condition.slice.is_none() && condition.champion.is_some())?;
    Some(format!(
        "* {}: {} examples can detect a difference of {} or more (power 80 %)\n",
        escaped_name(&check.name),
        overall.n,
        format::magnitude(overall.detectable?, overall.is_share)
    ))
}

/// Writes a table, unless it has no rows. The cells must be escaped.
fn write_table(out: &mut String, titles: &[&str], rows: impl Iterator<Item = Vec<String>>) {
    let mut rows = rows.map(|cells| format!("| {} |\n", cells.join(" | "))).peekable();
    if rows.peek().is_some() {
        let _ = write!(out, "\n| {} |\n|{}", titles.join(" | "), " --- |".repeat(titles.len()));
        write_limited_lines(out, rows);
    }
}

/// Writes a newline, then as many lines as fit into one part, then the number of the others.
fn write_limited_lines(out: &mut String, lines: impl Iterator<Item = String>) {
    let mut lines = lines.peekable();
    if lines.peek().is_some() {
        out.push('\n');
    }

    let end = out.len() + PART_BYTES_MAX;
    while let Some(line) = lines.next_if(|line| out.len() + line.len() <= end) {
        out.push_str(&line);
    }
    if let omitted @ 1.. = lines.count() {
        let _ = writeln!(out, "\n`runyard gate show` has {omitted} more.");
    }
}

/// Formats a list item. Lines after the first are code or a program's output.
fn list_item(prefix: &str, text: &str) -> String {
    let text = &without_cell_values(text);
    let Some((first_line, code)) = text.split_once('\n') else {
        return format!("* {prefix}{}\n", escaped_sentence(text));
    };
    let code = code_block("python", &shorten(code, SENTENCE_CHARS_MAX)).replace('\n', "\n  ");
    format!("* {prefix}{}\n\n  {code}\n", escaped_sentence(first_line))
}

fn escaped_name(text: &str) -> String {
    escape(&shorten(text, NAME_CHARS_MAX))
}

fn escaped_sentence(text: &str) -> String {
    escape(&shorten(text, SENTENCE_CHARS_MAX))
}

fn escaped_remark(text: &str) -> String {
    escape_markdown_keeping_code(&shorten(&without_cell_values(text), SENTENCE_CHARS_MAX))
}

fn verdict_icon(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::Pass => "✅",
        Verdict::Fail => "❌",
        Verdict::Inconclusive => "❔",
        Verdict::CannotTest => "⛔",
    }
}
