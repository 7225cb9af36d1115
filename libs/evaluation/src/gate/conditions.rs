//! Expands a check into conditions (one per bound, baseline model and slice) and evaluates them.

use std::collections::BTreeSet;

use super::comparability::join;
use super::evaluate::ConditionSpec;
use super::input::{Against, GateInput, Side};
use super::record::{ConditionKind, ConditionRecord};
use super::sample::SliceFilter;
use super::spec::{CheckSpec, IfNone};
use super::verdict::Verdict;
use crate::results::{Results, Table};

/// Maximum number of slices per check. More than this suggests that `by` names the wrong column.
const SLICES_MAX: usize = 200;

/// Evaluates every condition of a check. Returns an empty list if the check only compares with a
/// champion, there is no champion yet, and the gate allows that.
pub(crate) fn judge(input: &GateInput<'_>, check: &CheckSpec) -> Vec<ConditionRecord> {
    let mut records = Vec::new();
    let bounds = [(ConditionKind::Min, check.min), (ConditionKind::Max, check.max)];
    for (kind, bound) in bounds.into_iter().filter_map(|(kind, b)| Some((kind, b?))) {
        records.extend(absolute(&question(input, check, kind, bound), input.candidate));
    }
    let Some(margin) = check.margin else {
        return records;
    };
    let lenient = input.spec.if_none == IfNone::Absolute;
    if !(lenient && *input.champion == Against::Nothing) {
        let question = question(input, check, ConditionKind::Margin, margin);
        records.extend(relative(input, &question, input.champion, "champion"));
    }
    if let Some(margin) = input.spec.anchor_margin {
        let question = question(input, check, ConditionKind::AnchorMargin, margin);
        records.extend(relative(input, &question, input.anchor, "anchor"));
    }
    records
}

fn question<'a>(
    input: &GateInput<'a>,
    check: &'a CheckSpec,
    kind: ConditionKind,
    bound: f64,
) -> ConditionSpec<'a> {
    let alpha = check.alpha.unwrap_or(input.spec.alpha);
    ConditionSpec { check, kind, bound, alpha, seed: input.seed, resamples: input.spec.resamples }
}

fn absolute(question: &ConditionSpec<'_>, candidate: &Side) -> Vec<ConditionRecord> {
    match &candidate.results {
        Ok(Results::Flat(flat)) => vec![question.evaluate_on_aggregate(flat)],
        Ok(Results::Rows(table)) => evaluate_per_slice(question, table, None),
        Err(reason) => {
            vec![
                question
                    .cannot_test_record(None, format!("results of {}: {reason}", candidate.label)),
            ]
        }
    }
}

fn relative(
    input: &GateInput<'_>,
    question: &ConditionSpec<'_>,
    against: &Against,
    what: &str,
) -> Vec<ConditionRecord> {
    let other = match against {
        Against::Model(side) => side,
        Against::Broken(reason) => {
            return vec![
                question
                    .cannot_test_record(None, format!("the {what} was not evaluated: {reason}")),
            ];
        }
        Against::Nothing => {
            let reason = format!(
                "there is no {what} to compare with; set `if-none: absolute` to check only the bounds"
            );
            return vec![question.cannot_test_record(None, reason)];
        }
    };
    if !other.model.is_empty() && input.candidate.model == other.model {
        // Identical models pass without a test: random noise could make them look different, and no
        // number of examples could prove them equal.
        let reason =
            format!("the candidate is byte-identical to the {what}, so it cannot be worse");
        return vec![ConditionRecord {
            verdict: Verdict::Pass,
            ..question.cannot_test_record(None, reason)
        }];
    }
    match join(input.candidate, other, input.spec.stored) {
        Ok((ours, theirs)) => evaluate_per_slice(question, ours, Some(theirs)),
        Err(reason) => vec![question.cannot_test_record(None, reason)],
    }
}

fn evaluate_per_slice(
    question: &ConditionSpec<'_>,
    table: &Table,
    other: Option<&Table>,
) -> Vec<ConditionRecord> {
    let Some(name) = &question.check.by else {
        return vec![question.evaluate_on_rows(table, other, None)];
    };
    let Some(column) = table.slices().get(name) else {
        return vec![question.cannot_test_record(None, missing_slice_message(table, name))];
    };
    // Skip slice values whose examples are not expected to have this metric.
    let metric = table.metric(&question.check.metric);
    let is_asked = |example: usize| metric.is_none_or(|metric| metric.is_asked(example));
    let asked = column.iter().enumerate().filter(|(example, _)| is_asked(*example));
    let values: BTreeSet<&str> = asked.map(|(_, value)| value.as_str()).collect();
    if values.len() > SLICES_MAX {
        let reason =
            format!("`{name}` has {} values; the limit is {SLICES_MAX} slices", values.len());
        return vec![question.cannot_test_record(None, reason)];
    }
    let of = |value| {
        let slice: SliceFilter<'_> = Some((column, value));
        question.evaluate_on_rows(table, other, slice)
    };
    values.into_iter().map(of).collect()
}

fn missing_slice_message(table: &Table, name: &str) -> String {
    if let Some(reason) = table.notes().ignored.get(name) {
        return format!("`by: {name}`: the column is ignored ({reason})");
    }
    let known: Vec<&str> = table.slices().keys().map(String::as_str).collect();
    let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
    format!("`by: {name}`: no such text column; available: {known}")
}
