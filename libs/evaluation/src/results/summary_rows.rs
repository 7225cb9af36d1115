//! Leaves out the rows, such as `Total`, that a spreadsheet or pandas adds to sum up the others.
//!
//! Only labels and positions decide, never scores, so that all models keep the same examples.

use std::collections::{BTreeMap, BTreeSet};

use super::cell::Cell;
use super::error::{format_first_five_ids, quote_cells};
use super::labels::integer_digits;
use super::raw::{INDEX_COLUMN, RawColumn, RawTable};
use super::roles::Role;

const TOTAL_LABELS: [&str; 4] = ["total", "totals", "grand total", "subtotal"];
const SUMMARY_LABELS: [&str; 9] =
    ["sum", "mean", "average", "avg", "overall", "all", "macro avg", "micro avg", "weighted avg"];
const STATISTIC_LABELS: [&str; 7] = ["count", "std", "var", "sem", "median", "min", "max"];
/// Among integer IDs, more other IDs than this are not suspected of being summaries.
const UNUSUAL_IDS_MAX: usize = 10;

/// How strongly a label suggests a summary row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LabelStrength {
    /// Recognized even outside the ID column, in a row without an ID.
    Total,
    Summary,
    /// Also a common word or name, so among words it counts only beside a stronger label.
    Statistic,
}

/// Removes a file's summary rows with a warning, and returns their positions in ascending order.
pub(super) fn remove_summary_rows(
    raw: &mut RawTable,
    roles: &BTreeMap<String, Role>,
    warnings: &mut Vec<String>,
) -> Vec<usize> {
    let id_name = roles.iter().find(|(_, role)| **role == Role::Id).map(|(name, _)| name);
    let Some(ids) = id_name.and_then(|name| raw.columns.get(name)) else { return Vec::new() };

    let mut summaries = totals_without_id(raw, ids);
    // `df.loc["Total"] = df.sum()` puts the label into the index, and a sum into the ID column.
    let index = raw.columns.get(INDEX_COLUMN).filter(|index| !std::ptr::eq(*index, ids));
    for labels in index.into_iter().chain([ids]) {
        let rows = summaries_labelled_in(labels).into_iter();
        summaries.extend(rows.map(|row| (row, labels.get(row).trimmed())));
    }
    if summaries.len() == raw.rows {
        summaries.clear();
    }

    let kept_ids = ids.iter().enumerate().filter(|(row, _)| !summaries.contains_key(row));
    let suspects = suspected_summaries(kept_ids.map(|(_, id)| id.trimmed()));
    if !suspects.is_empty() {
        warnings.push(format!(
            "in {}, the rows with the ids {} count as examples; remove them if they sum up the others",
            raw.file,
            quote_cells(suspects)
        ));
    }
    if summaries.is_empty() {
        return Vec::new();
    }

    let described = summaries.iter().map(|(row, label)| format!("`{label}` in row {}", row + 1));
    warnings.push(format!(
        "summary rows are not examples, and are left out of {}: {}",
        raw.file,
        format_first_five_ids(described)
    ));

    let removed_rows: BTreeSet<usize> = summaries.into_keys().collect();
    for cells in raw.columns.values_mut() {
        let kept = cells.iter().enumerate().filter(|(row, _)| !removed_rows.contains(row));
        *cells = kept.map(|(_, cell)| cell).collect();
    }
    raw.rows -= removed_rows.len();
    removed_rows.into_iter().collect()
}

/// Recognizes a label in any letter case, also as `Total:` or `Total (n=200)`.
#[inline]
fn label_strength(text: &str) -> Option<LabelStrength> {
    // Most IDs end in a digit.
    if text.as_bytes().last().is_none_or(u8::is_ascii_digit) {
        return None;
    }

    let word = text.split_once(" (n=").map_or(text, |(word, _)| word).trim_end_matches(':');
    let labels = [
        (&TOTAL_LABELS[..], LabelStrength::Total),
        (&SUMMARY_LABELS[..], LabelStrength::Summary),
        (&STATISTIC_LABELS[..], LabelStrength::Statistic),
    ];
    let has_word = |labels: &[&str]| labels.iter().any(|label| label.eq_ignore_ascii_case(word));
    labels.into_iter().find(|(labels, _)| has_word(labels)).map(|(_, strength)| strength)
}

pub(super) fn is_total_label(text: &str) -> bool {
    label_strength(text) == Some(LabelStrength::Total)
}

pub(super) fn is_strong_label(text: &str) -> bool {
    label_strength(text).is_some_and(|strength| strength != LabelStrength::Statistic)
}

/// Finds the rows without an ID that say `Total` in another column, each with that label.
fn totals_without_id<'a>(raw: &'a RawTable, ids: &RawColumn) -> BTreeMap<usize, &'a str> {
    let with_label = |row: usize| {
        let mut texts = raw.columns.values().map(|cells| cells.get(row).trimmed());
        Some((row, texts.find(|text| is_total_label(text))?))
    };
    (0..raw.rows).filter(|row| ids.get(*row).is_blank()).filter_map(with_label).collect()
}

/// Finds the summary rows by their cell in `labels`. Where the other rows are named by words too,
/// `total` may be an example, so only the last rows are summaries.
fn summaries_labelled_in(labels: &RawColumn) -> Vec<usize> {
    let text = |row: &usize| labels.get(*row).trimmed();
    let is_labelled = |row: &usize| label_strength(text(row)).is_some();
    let mut rows: Vec<usize> = (0..labels.len()).filter(is_labelled).collect();
    if rows.is_empty() {
        return rows;
    }

    let has_digit = |cell: &Cell<'_>| cell.text.bytes().any(|byte| byte.is_ascii_digit());
    if 2 * labels.iter().filter(has_digit).count() > labels.len() - rows.len() {
        // pandas' `describe` writes the quartiles between `min` and `max`.
        let is_quartile = |row: &usize| matches!(text(row), "25%" | "50%" | "75%");
        if rows.iter().any(|row| text(row) == "std") {
            rows.extend((0..labels.len()).filter(is_quartile));
        }
        return rows;
    }

    let last_rows = (0..labels.len()).rev().take_while(is_labelled);
    let first_summary = last_rows.filter(|row| is_strong_label(text(row))).last();
    first_summary.map_or_else(Vec::new, |first| (first..labels.len()).collect())
}

/// Returns the IDs that are a summary's label, or else the few that are not integers like the rest.
fn suspected_summaries<'a>(ids: impl Iterator<Item = &'a str> + Clone) -> Vec<&'a str> {
    let labels: Vec<&str> = ids.clone().filter(|id| is_strong_label(id)).collect();
    if !labels.is_empty() {
        return labels;
    }

    let is_integer = |id: &&str| integer_digits(id).is_some();
    let unusual_ids = ids.clone().filter(|id| !is_integer(id));
    let unusual_ids: Vec<&str> = unusual_ids.take(UNUSUAL_IDS_MAX + 1).collect();
    let are_few = (1..=UNUSUAL_IDS_MAX).contains(&unusual_ids.len())
        && ids.filter(is_integer).count() >= UNUSUAL_IDS_MAX * unusual_ids.len();
    if are_few { unusual_ids } else { Vec::new() }
}
