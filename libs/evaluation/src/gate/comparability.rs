//! Checks that two models' results come from the same evaluation and can be compared.

use super::input::Side;
use super::sample::{renumber, unequal_weights};
use crate::results::{Results, Table};

/// Python snippet that writes per-example rows, suggested to users whose results contain only
/// aggregate numbers.
const THREE_LINES: &str = "\
import csv, os
with open(os.path.join(os.environ.get(\"RUNYARD_RESULTS\", \"/tmp\"), \"rows.csv\"), \"w\", newline=\"\") as f:
    csv.writer(f).writerows([(\"id\", \"y_true\", \"y_pred\"), *zip(ids, y_true, y_pred)])";

/// Returns the rows of both sides if they cover the same examples under the same evaluation, or the
/// reason they are not comparable. With `stored`, the evaluation and the targets may differ, but
/// the examples must still match.
pub(crate) fn join<'a>(
    candidate: &'a Side,
    other: &'a Side,
    stored: bool,
) -> Result<(&'a Table, &'a Table), String> {
    let (ours, theirs) = (rows(candidate)?, rows(other)?);
    if candidate.evaluation_key != other.evaluation_key && !stored {
        return Err(format!(
            "{} and {} were scored by different evaluations (code, data or parameters differ); evaluate {} \
             with the current one, or allow the comparison with `against: {{ stored: allow }}`",
            candidate.label, other.label, other.label
        ));
    }
    if ours.ids() != theirs.ids() {
        return Err(unmatched(candidate, ours, other, theirs));
    }
    if ours.targets.is_some() != theirs.targets.is_some() {
        return Err("only one of the two results has targets (y_true, target, label)".to_owned());
    }
    if !stored {
        // An error row may lack its target.
        let differs =
            |e: &usize| ours.target(*e).zip(theirs.target(*e)).is_some_and(|(a, b)| a != b);
        let differing: Vec<&String> =
            (0..ours.len()).filter(differs).map(|e| &ours.ids[e]).collect();
        if !differing.is_empty() {
            return Err(format!(
                "the targets of {} examples differ between {} and {}: {}",
                differing.len(),
                candidate.label,
                other.label,
                five(&differing)
            ));
        }
    }
    // An error row may lack its weight and cluster too.
    let answered: Vec<usize> =
        (0..ours.len()).filter(|e| !ours.errors[*e] && !theirs.errors[*e]).collect();
    let same_clusters = ours.clusters == theirs.clusters
        || clusters(ours, &answered) == clusters(theirs, &answered);
    if !same_clusters || weights(ours, &answered) != weights(theirs, &answered) {
        let what = if same_clusters { "weight" } else { "cluster_id" };
        return Err(format!("`{what}` differs between {} and {}", candidate.label, other.label));
    }
    Ok((ours, theirs))
}

fn clusters(table: &Table, examples: &[usize]) -> Option<(Vec<usize>, usize)> {
    renumber(table.clusters.as_ref()?, examples)
}

fn weights(table: &Table, examples: &[usize]) -> Option<Vec<f64>> {
    unequal_weights(table.weights.as_ref()?, examples)
}

fn rows(side: &Side) -> Result<&Table, String> {
    match &side.results {
        Ok(Results::Rows(table)) => Ok(table),
        Err(reason) => Err(format!("results of {}: {reason}", side.label)),
        Ok(Results::Flat(_)) => Err(format!(
            "{} has no per-example rows, which a comparison requires. Write them with these three \
             lines:\n{THREE_LINES}",
            side.label
        )),
    }
}

fn unmatched(candidate: &Side, ours: &Table, other: &Side, theirs: &Table) -> String {
    let alone = |a: &'_ Table, b: &Table| -> Vec<String> {
        a.ids.iter().filter(|id| b.ids.binary_search(id).is_err()).cloned().collect()
    };
    let part = |label: &str, ids: Vec<String>| match ids.len() {
        0 => format!("none only in {label}"),
        count => format!("{count} only in {label}: {}", five(&ids.iter().collect::<Vec<_>>())),
    };
    format!(
        "the examples do not match: {}; {}",
        part(&candidate.label, alone(ours, theirs)),
        part(&other.label, alone(theirs, ours))
    )
}

/// Formats up to five example IDs for a message.
fn five(ids: &[&String]) -> String {
    crate::results::format_first_five_ids(ids.iter().map(|id| id.as_str()))
}
