//! Expands a check into conditions (one per bound, baseline model and slice) and evaluates them.

use std::collections::BTreeMap;

use super::comparability::join;
use super::evaluate::{ConditionSpec, Evidence};
use super::input::{Against, GateInput, Side};
use super::record::{ConditionKind, ConditionRecord};
use super::selection::Scores;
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
    what: &'static str,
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
        Ok((ours, theirs)) => evaluate_per_slice(question, ours, Some((theirs, what))),
        Err(reason) => vec![question.cannot_test_record(None, reason)],
    }
}

/// `baseline` is the other model's results and its role.
fn evaluate_per_slice(
    question: &ConditionSpec<'_>,
    table: &Table,
    baseline: Option<(&Table, &'static str)>,
) -> Vec<ConditionRecord> {
    let evaluate = || -> Result<Vec<ConditionRecord>, String> {
        let name = &question.check.metric;
        let evidence = Evidence {
            candidate: Scores::of(table, name, "candidate")?,
            baseline: baseline.map(|(table, role)| Scores::of(table, name, role)).transpose()?,
            clusters: baseline.map_or(table, |(other, _)| other).cluster_numbers(),
        };
        let Some(by) = &question.check.by else {
            let all: Vec<usize> = (0..table.len()).collect();
            return Ok(vec![question.evaluate_on_rows(&evidence, &all, None)]);
        };
        let slices = slices(&evidence, by)?.into_iter();
        Ok(slices
            .map(|(value, of)| question.evaluate_on_rows(&evidence, &of, Some(&value)))
            .collect())
    };
    evaluate().unwrap_or_else(|reason| vec![question.cannot_test_record(None, reason)])
}

/// Groups the examples that have the metric by their value of the column `by`.
fn slices(evidence: &Evidence<'_>, by: &str) -> Result<Vec<(String, Vec<usize>)>, String> {
    let table = evidence.candidate.table;
    let column = table.slice_column(by).map_err(|reason| format!("`by: {by}`: {reason}"))?;
    // An error row may lack the column, and still belongs to its slice.
    let is_blank = |example: usize| table.errors[example] && column.get(example).is_empty();
    let other = evidence.baseline.as_ref().filter(|_| (0..table.len()).any(is_blank));
    let other = other.and_then(|other| other.table.slice_column(by).ok());
    let mut slices: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for example in 0..table.len() {
        let mut sides = std::iter::once(&evidence.candidate).chain(&evidence.baseline);
        if sides.any(|side| side.is_asked(example)) {
            let column = other.as_ref().filter(|_| is_blank(example)).unwrap_or(&column);
            slices.entry(column.get(example)).or_default().push(example);
        }
    }
    match slices.len() {
        0 => Err("no usable examples remain".to_owned()),
        1..=SLICES_MAX => {
            Ok(slices.into_iter().map(|(value, of)| (value.to_owned(), of)).collect())
        }
        count => Err(format!("`{by}` has {count} values; the limit is {SLICES_MAX} slices")),
    }
}
