//! Reads what belongs to an example whatever the model: its weight, target and cluster.
//!
//! A cluster is a group of correlated examples. An error row records that the model gave no answer.
//!
//! The *target* is the ground truth, or a hash of it.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::cell::{Cell, CellKind};
use super::cell_reader::{CellReader, number_or_nan};
use super::error::{ResultsError, format_first_five_ids, shorten};
use super::labels::{LabelKind, number_label};
use super::raw::RawColumn;
use super::roles::Role;
use super::rows::Rows;
use super::texts::Texts;

fn has_error(rows: &Rows, example: usize) -> bool {
    rows.example_rows(example).iter().any(|row_ref| rows.is_error(*row_ref))
}

/// Removes the examples of weight 0. Returns the other weights, or `None` if they are all equal.
pub(super) fn read_weights_and_drop_zeros(
    rows: &mut Rows,
    ids: &mut Texts,
    warnings: &mut Vec<String>,
) -> Result<Option<Vec<f64>>, ResultsError> {
    let Some(column) = rows.column_with_role(Role::Weight) else { return Ok(None) };

    let mut reader =
        CellReader::new(column, |cell| (!cell.is_blank()).then(|| number_or_nan(cell).to_bits()));
    let mut weights = Vec::with_capacity(ids.len());
    for (example, id) in ids.iter().enumerate() {
        let weight = rows.example_value(&mut reader, example, id)?.map_or(f64::NAN, f64::from_bits);
        let is_valid = weight.is_finite() && weight >= 0.0;
        let is_unknown = weight.is_nan() && has_error(rows, example);
        if !is_valid && !is_unknown {
            return Err(ResultsError::Weight { id: shorten(id), weight });
        }
        weights.push(weight);
    }

    let unknown_count = weights.iter().filter(|weight| weight.is_nan()).count();
    if unknown_count > 0 {
        let largest = weights.iter().copied().fold(0.0, f64::max);
        let largest = if largest > 0.0 { largest } else { 1.0 };
        weights.iter_mut().filter(|weight| weight.is_nan()).for_each(|weight| *weight = largest);
        warnings.push(format!(
            "{unknown_count} examples with an error row have no weight, and get the largest \
             ({largest}); write the weight in error rows too"
        ));
    }

    if weights.contains(&0.0) {
        let keep: Vec<bool> = weights.iter().map(|weight| *weight > 0.0).collect();
        let left_out = || ids.iter().zip(&keep).filter(|(_, keep)| !**keep).map(|(id, _)| id);
        let count = left_out().count();
        let first_ids = format_first_five_ids(left_out());
        warnings
            .push(format!("{count} examples have the weight 0, and are left out ({first_ids})"));

        rows.retain(&keep);
        *ids = ids.iter().zip(&keep).filter(|(_, keep)| **keep).map(|(id, _)| id).collect();
        weights.retain(|weight| *weight > 0.0);
    }

    let first = *weights.first().ok_or(ResultsError::NoWeight)?;
    Ok(weights.iter().any(|weight| *weight != first).then_some(weights))
}

/// Returns each example's normalized target, which is null if an error row does not state it.
pub(super) fn targets(
    rows: &Rows,
    ids: &Texts,
    kind: LabelKind,
    warnings: &mut Vec<String>,
) -> Result<Option<RawColumn>, ResultsError> {
    // Prefer `target_hash` if present: it represents a target that is too large to compare.
    let (column, kind) =
        match (rows.column_with_role(Role::TargetHash), rows.column_with_role(Role::Truth)) {
            (Some(hash), _) => (hash, LabelKind::Text),
            (None, Some(truth)) => (truth, kind),
            (None, None) => return Ok(None),
        };

    let mut targets = RawColumn::default();
    let mut reader =
        CellReader::new(column, |cell| if kind.has_label(cell) { kind.label(cell) } else { None });
    for (example, id) in ids.iter().enumerate() {
        match rows.example_value(&mut reader, example, id)? {
            None if has_error(rows, example) => targets.push(Cell::null()),
            target => targets.push(Cell::new(CellKind::Text, &target.unwrap_or_default())),
        }
    }

    let is_ambiguous =
        |cell: Cell<'_>| kind.has_label(cell) && cell.number().is_some_and(f64::is_nan);
    if let Some(row_ref) = column.find(is_ambiguous) {
        warnings.push(format!(
            "`{}`: {} is read as a class; leave the cell empty if the value is missing",
            column.name,
            rows.quote_with_location(column, row_ref)
        ));
    }
    Ok(Some(targets))
}

/// Numbers the clusters in the order of first appearance. An example without one is its own.
pub(super) fn clusters(
    rows: &Rows,
    ids: &Texts,
    warnings: &mut Vec<String>,
) -> Result<Option<Vec<u32>>, ResultsError> {
    let Some(column) = rows.column_with_role(Role::Cluster) else { return Ok(None) };

    let mut reader = CellReader::new(column, |cell| {
        LabelKind::Numbers.has_label(cell).then(|| number_label(cell))
    });
    let mut numbers: BTreeMap<Cow<'_, str>, u32> = BTreeMap::new();
    let mut clusters = Vec::with_capacity(ids.len());
    let mut singletons = 0;
    for (example, id) in ids.iter().enumerate() {
        let next_number = numbers.len() as u32 + singletons;
        let name = rows.example_value(&mut reader, example, id)?;
        singletons += u32::from(name.is_none());
        clusters.push(name.map_or(next_number, |name| *numbers.entry(name).or_insert(next_number)));
    }

    if singletons > 0 {
        warnings.push(format!(
            "`{}` is empty or NA for {singletons} examples; each is a cluster of its own",
            column.name
        ));
    }
    Ok(Some(clusters))
}
