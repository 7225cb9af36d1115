//! Expands a check into conditions (one per bound, baseline model and slice) and evaluates them.
//!
//! A baseline is the champion or the *anchor*: a fixed reference model that the gate does not move.
//!
//! A *slice* is the examples that have the same value in the check's `by` column. A *side* is one
//! model with its results.

use std::collections::BTreeMap;

use super::anchor::evaluate_on_last_results;
use super::comparability::{Tolerance, comparable_tables};
use super::evaluate::{ConditionSpec, Evidence};
use super::identical::identity_reason;
use super::input::{Against, GateInput, Side};
use super::record::{ConditionKind, ConditionRecord};
use super::selection::{Scores, Source};
use super::siblings::{Recipe, Seeds};
use super::spec::{BaselineEvaluation, CheckSpec, IfNone, Inconclusive};
use super::verdict::Verdict;
use crate::results::{MetricData, Results, Table};
use crate::set_metrics::lacks_second_class;

/// The `slice` argument for a condition that covers all examples.
const NO_SLICE: Option<&str> = None;
/// Maximum number of slices per check. More than this suggests that `by` names the wrong column.
const SLICES_MAX: usize = 200;

/// Evaluates every condition of a check. Returns an empty list if the check only compares with a
/// champion, there is no champion yet, and the gate allows that.
pub(super) fn evaluate_check(
    input: &GateInput<'_>,
    seeds: &Seeds<'_>,
    released: Option<&Side>,
    check: &CheckSpec,
) -> Vec<ConditionRecord> {
    let condition = |kind, bound| condition_spec(input, check, kind, bound);

    let mut records = Vec::new();
    let bounds = [(ConditionKind::Min, check.min), (ConditionKind::Max, check.max)];
    for (kind, bound) in bounds.into_iter().filter_map(|(kind, bound)| Some((kind, bound?))) {
        records.extend(evaluate_bound(&condition(kind, bound), &seeds.candidate));
    }

    let Some(margin) = check.margin else {
        return records;
    };
    // With `if-none: absolute`, only `min` and `max` decide while there is no champion.
    let skips_champion =
        input.spec.if_none == IfNone::Absolute && *input.champion == Against::Nothing;
    if !skips_champion {
        let condition = condition(ConditionKind::Margin, margin);
        records.extend(evaluate_margin(input, seeds, released, &condition));
    }
    let has_anchor = input.spec.anchor_margin.is_some() || *input.anchor != Against::Nothing;
    if has_anchor && let Some(margin) = input.spec.anchor_margin_of(check) {
        let condition = condition(ConditionKind::AnchorMargin, margin);
        records.extend(evaluate_margin(input, seeds, released, &condition));
    }
    records
}

/// Makes a check's estimates untestable if its metric needs two classes, and the whole test has one.
pub(super) fn require_two_classes(
    input: &GateInput<'_>,
    check: &CheckSpec,
    records: &mut [ConditionRecord],
) {
    let Ok(Results::Rows(table)) = &input.candidate.results else { return };
    let source = Scores::of(table, &check.metric, "candidate").map(|scores| scores.source);
    if !matches!(&source, Ok(Source::Set(metric, rows)) if lacks_second_class(metric, rows)) {
        return;
    }

    let reason = "all examples have the same class, so there can be no false positives; add examples \
                  of the other classes (for captured rows, set `capture.labels`), or check `recall`";
    for record in records.iter_mut().filter(|record| record.estimate.is_some()) {
        let condition = condition_spec(input, check, record.kind, record.bound);
        let untestable = condition.cannot_test_record(record.slice.as_deref(), reason.to_owned());
        *record = ConditionRecord { n: record.n, ..untestable };
    }
}

pub(super) fn condition_spec<'a>(
    input: &GateInput<'_>,
    check: &'a CheckSpec,
    kind: ConditionKind,
    bound: f64,
) -> ConditionSpec<'a> {
    ConditionSpec {
        check,
        kind,
        bound,
        alpha: check.alpha.unwrap_or(input.spec.alpha),
        seed: input.seed,
        resamples: input.spec.resamples,
        promotes_inconclusive: input.spec.inconclusive == Inconclusive::Allow,
        is_holdout: input.spec.is_holdout,
        is_against_stage: kind == ConditionKind::Margin
            && input.spec.champion_evaluation == BaselineEvaluation::Stage,
    }
}

fn evaluate_bound(condition: &ConditionSpec<'_>, recipe: &Recipe<'_>) -> Vec<ConditionRecord> {
    let candidate = recipe.first;
    match candidate.results.as_ref().map(|results| results.data_for(&condition.check.metric)) {
        Ok(MetricData::Flat(flat)) => {
            vec![
                condition.evaluate_on_aggregates(
                    condition.evaluate_on_aggregate(flat),
                    &recipe.siblings,
                ),
            ]
        }
        Ok(MetricData::Rows(table)) => evaluate_per_slice(condition, (table, recipe), None),
        Err(reason) => {
            vec![
                condition.cannot_test_record(
                    NO_SLICE,
                    format!("results of {}: {reason}", candidate.label),
                ),
            ]
        }
    }
}

fn evaluate_margin(
    input: &GateInput<'_>,
    seeds: &Seeds<'_>,
    released: Option<&Side>,
    condition: &ConditionSpec<'_>,
) -> Vec<ConditionRecord> {
    let spec = input.spec;
    let (role, against, recipe, evaluation) = match condition.kind {
        ConditionKind::AnchorMargin => {
            let (against, recipe, evaluation) = seeds.anchor_of(input, &condition.check.name);
            ("anchor", against, recipe, evaluation)
        }
        _ => (spec.champion_role(), input.champion, &seeds.champion, spec.champion_evaluation),
    };
    let Some(recipe) = recipe else {
        let reason = match against {
            Against::Broken(reason) => format!("the {role} was not evaluated: {reason}"),
            _ => format!(
                "there is no {role} to compare with; set `if-none: absolute` to check only the bounds"
            ),
        };
        return vec![condition.cannot_test_record(NO_SLICE, reason)];
    };
    if evaluation == BaselineEvaluation::Earlier {
        return evaluate_on_last_results(condition, &seeds.candidate, recipe)
            .unwrap_or_else(|reason| vec![condition.cannot_test_record(NO_SLICE, reason)]);
    }
    let baseline = recipe.first;

    let tolerance = Tolerance::of(spec, evaluation);
    let is_shared_champion = condition.kind == ConditionKind::Margin && evaluation.is_shared();
    let released = if is_shared_champion { released } else { None };
    let metric = &condition.check.metric;
    if let Some(reason) =
        identity_reason(input.candidate, (baseline, role), released, metric, tolerance)
    {
        return vec![ConditionRecord {
            verdict: Verdict::Pass,
            ..condition.cannot_test_record(NO_SLICE, reason)
        }];
    }

    match comparable_tables(input.candidate, baseline, tolerance) {
        Ok((candidate_table, baseline_table)) => evaluate_per_slice(
            condition,
            (candidate_table, &seeds.candidate),
            Some((baseline_table, recipe)),
        ),
        Err(reason) => vec![condition.cannot_test_record(NO_SLICE, reason)],
    }
}

/// Each side is given as its first seed's results and all its models.
pub(super) fn evaluate_per_slice(
    condition: &ConditionSpec<'_>,
    (table, candidate): (&Table, &Recipe<'_>),
    baseline: Option<(&Table, &Recipe<'_>)>,
) -> Vec<ConditionRecord> {
    let evaluate = || -> Result<Vec<ConditionRecord>, String> {
        table.check_group_table()?;

        let name = &condition.check.metric;
        let evidence = Evidence {
            candidate: Scores::of(table, name, candidate.role)?,
            baseline: baseline
                .map(|(table, recipe)| Scores::of(table, name, recipe.role))
                .transpose()?,
            candidate_siblings: candidate.sibling_scores(name)?,
            baseline_siblings: match baseline {
                Some((_, recipe)) => recipe.sibling_scores(name)?,
                None => Vec::new(),
            },
            clusters: baseline
                .map_or(table, |(baseline_table, _)| baseline_table)
                .cluster_numbers(),
        };

        let Some(by) = &condition.check.by else {
            let examples: Vec<usize> = (0..table.len()).collect();
            return Ok(vec![condition.evaluate_on_rows(&evidence, &examples, NO_SLICE)]);
        };
        let slices = slices(&evidence, by)?.into_iter();
        Ok(slices
            .map(|(value, examples)| condition.evaluate_on_rows(&evidence, &examples, Some(&value)))
            .collect())
    };
    evaluate().unwrap_or_else(|reason| vec![condition.cannot_test_record(NO_SLICE, reason)])
}

/// Groups the examples that have the metric by their value of the column `by`.
fn slices(evidence: &Evidence<'_>, by: &str) -> Result<Vec<(String, Vec<usize>)>, String> {
    if matches!(evidence.candidate.source, Source::Grouped(_)) {
        return Err(format!(
            "`by: {by}`: a group table has no values for slices; remove `by`, and write a metric for \
             each slice that you want to check"
        ));
    }

    let table = evidence.candidate.table;
    let column = table.slice_column(by).map_err(|reason| format!("`by: {by}`: {reason}"))?;

    // An error row may lack the column, and still belongs to its slice.
    let is_blank = |example: usize| table.has_error_row[example] && column.get(example).is_empty();
    let baseline_column = match &evidence.baseline {
        Some(baseline) if (0..table.len()).any(is_blank) => baseline.table.slice_column(by).ok(),
        _ => None,
    };

    let mut slices: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for example in 0..table.len() {
        let mut sides = std::iter::once(&evidence.candidate).chain(&evidence.baseline);
        if sides.any(|side| side.has_metric_for(example)) {
            let column = match &baseline_column {
                Some(baseline_column) if is_blank(example) => baseline_column,
                _ => &column,
            };
            slices.entry(column.get(example)).or_default().push(example);
        }
    }

    match slices.len() {
        0 => Err("no usable examples remain".to_owned()),
        1..=SLICES_MAX => {
            Ok(slices.into_iter().map(|(value, examples)| (value.to_owned(), examples)).collect())
        }
        count => Err(format!("`{by}` has {count} values; the limit is {SLICES_MAX} slices")),
    }
}
