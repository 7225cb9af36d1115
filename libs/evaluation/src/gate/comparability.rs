//! Checks that two models' results come from the same evaluation and can be compared.
//!
//! A *side* is one model with its results. A *target* is an example's true answer, a *cluster* a
//! group of correlated examples, and an *error row* one on which the evaluation failed.

use super::input::Side;
use super::sample::{renumber_clusters, unequal_weights};
use super::spec::{BaselineEvaluation, GateSpec};
use crate::results::{GROUP_TABLE_DOCS, Results, Table, format_first_five_ids};

/// Python snippet that writes per-example rows, suggested to users whose results contain only
/// aggregate numbers.
const WRITE_ROWS_SNIPPET: &str = "\
import csv, os
with open(os.path.join(os.environ.get(\"RUNYARD_RESULTS\", \"/tmp\"), \"rows.csv\"), \"w\", newline=\"\") as f:
    csv.writer(f).writerows([(\"id\", \"y_true\", \"y_pred\"), *zip(ids, y_true, y_pred)])";

/// What may differ between two results that are compared. Their example IDs never may.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tolerance {
    Nothing,
    Evaluation,
    /// For the stored results of a baseline's earlier evaluation.
    EvaluationAndTargets,
}

impl Tolerance {
    pub(crate) fn of(spec: &GateSpec, evaluation: BaselineEvaluation) -> Self {
        match evaluation {
            BaselineEvaluation::Shared if spec.stored => Self::EvaluationAndTargets,
            BaselineEvaluation::Shared => Self::Nothing,
            BaselineEvaluation::AsReleased
            | BaselineEvaluation::Stage
            | BaselineEvaluation::Earlier => Self::Evaluation,
        }
    }
}

/// Returns the rows of both sides, or the reason they are not comparable.
pub(crate) fn comparable_tables<'a>(
    candidate: &'a Side,
    baseline: &'a Side,
    tolerance: Tolerance,
) -> Result<(&'a Table, &'a Table), String> {
    let (candidate_table, baseline_table) = (table_of(candidate)?, table_of(baseline)?);
    if candidate.evaluation_key != baseline.evaluation_key && tolerance == Tolerance::Nothing {
        return Err(format!(
            "{} and {} were scored by different evaluations (code, data or parameters differ); evaluate {} \
             with the current one, or allow the comparison with `against: {{ stored: allow }}`",
            candidate.label, baseline.label, baseline.label
        ));
    }

    candidate_table.check_row_order(baseline_table)?;
    if candidate_table.ids != baseline_table.ids {
        return Err(describe_unmatched_examples(
            candidate,
            candidate_table,
            baseline,
            baseline_table,
        ));
    }

    if candidate_table.targets.is_some() != baseline_table.targets.is_some() {
        return Err("only one of the two results has targets (y_true, target, label)".to_owned());
    }
    if tolerance != Tolerance::EvaluationAndTargets
        && candidate_table.set_digest() != baseline_table.set_digest()
    {
        // An error row may lack its target.
        let target_differs = |example: &usize| {
            candidate_table
                .target(*example)
                .zip(baseline_table.target(*example))
                .is_some_and(|(a, b)| a != b)
        };
        let differing_ids: Vec<&str> = (0..candidate_table.len())
            .filter(target_differs)
            .map(|example| candidate_table.id(example))
            .collect();
        if !differing_ids.is_empty() {
            return Err(format!(
                "the targets of {} examples differ between {} and {}: {}",
                differing_ids.len(),
                candidate.label,
                baseline.label,
                format_first_five_ids(&differing_ids)
            ));
        }
    }

    if candidate_table.clusters == baseline_table.clusters
        && candidate_table.weights == baseline_table.weights
    {
        return Ok((candidate_table, baseline_table));
    }

    // An error row may lack its weight and cluster too.
    let answered: Vec<usize> = (0..candidate_table.len())
        .filter(|example| {
            !candidate_table.has_error_row[*example] && !baseline_table.has_error_row[*example]
        })
        .collect();
    let same_clusters = candidate_table.clusters == baseline_table.clusters
        || clusters(candidate_table, &answered) == clusters(baseline_table, &answered);
    if !same_clusters || weights(candidate_table, &answered) != weights(baseline_table, &answered) {
        let column = if same_clusters { "weight" } else { "cluster_id" };
        return Err(format!(
            "`{column}` differs between {} and {}",
            candidate.label, baseline.label
        ));
    }

    Ok((candidate_table, baseline_table))
}

fn clusters(table: &Table, examples: &[usize]) -> Option<(Vec<usize>, usize)> {
    renumber_clusters(table.clusters.as_ref()?, examples)
}

fn weights(table: &Table, examples: &[usize]) -> Option<Vec<f64>> {
    unequal_weights(table.weights.as_ref()?, examples)
}

pub(super) fn table_of(side: &Side) -> Result<&Table, String> {
    match &side.results {
        Ok(Results::Rows(table)) => Ok(table),
        Err(reason) => Err(format!("results of {}: {reason}", side.label)),
        Ok(Results::Flat(flat)) => Err(flat.rows_error().unwrap_or_else(|| format!(
            "{} has no per-example rows, which a comparison requires. For a metric of the whole \
             set, such as mAP or BLEU, {GROUP_TABLE_DOCS}. For labels, write them with these three \
             lines:\n{WRITE_ROWS_SNIPPET}",
            side.label
        ))),
    }
}

fn describe_unmatched_examples(
    candidate: &Side,
    candidate_table: &Table,
    baseline: &Side,
    baseline_table: &Table,
) -> String {
    let describe_side = |label: &str, table: &Table, other: &Table| {
        let ids = || table.ids.difference(&other.ids);
        match ids().count() {
            0 => format!("none only in {label}"),
            count => format!("{count} only in {label}: {}", format_first_five_ids(ids())),
        }
    };

    format!(
        "the examples do not match: {}; {}",
        describe_side(&candidate.label, candidate_table, baseline_table),
        describe_side(&baseline.label, baseline_table, candidate_table)
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::{ResultsOptions, parse};

    #[test]
    fn row_numbers_need_equal_counts_and_labels_even_for_stored_results() {
        let side = |rows: &str| {
            let options = ResultsOptions { id: Some("row-number".into()), ..Default::default() };
            let text = format!("y_true,y_pred\n{rows}");
            let results = Ok(parse(&[("a.csv", text.as_bytes())], &options).expect("rows"));
            Side { label: "a".into(), model: "a".into(), evaluation_key: String::new(), results }
        };
        let candidate = side("a,a\na,b\nb,b\n");
        let refusal = |rows: &str| {
            comparable_tables(&candidate, &side(rows), Tolerance::EvaluationAndTargets).err()
        };

        assert_eq!(refusal("a,b\na,a\nb,a\n"), None);
        assert!(refusal("a,a\nb,b\na,b\n").expect("reordered").contains("first in row 2"));
        assert!(refusal("a,a\na,b\n").expect("shorter").contains("3 and 2 rows"));
    }
}
