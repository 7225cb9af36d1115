//! Aggregates rows into examples: rows with the same ID are averaged over samples and seeds.

use std::collections::{BTreeMap, BTreeSet};

use super::cell::{Cell, CellKind};
use super::columns::{ColumnRoles, id_column};
use super::derive::derive;
use super::error::{ResultsError, format_first_five_ids, shorten};
use super::options::{ErrorRows, ResultsOptions};
use super::raw::RawTable;
use super::table::{Metric, Origin, Table, TableNotes};

const ID_BYTES_MAX: usize = 1024;
/// A text column with more distinct values than this, or with values longer than `SLICE_BYTES_MAX`,
/// is treated as free text rather than a slice.
const SLICE_VALUES_MAX: usize = 1000;
const SLICE_BYTES_MAX: usize = 256;

/// Derived metrics for which lower is better. Scoring an error row as 0 would reward it.
const LOSSES: [&str; 4] = ["absolute_error", "squared_error", "brier", "log_loss"];

struct MergedRows<'a> {
    ids: Vec<String>,
    id_column: String,
    columns: BTreeMap<String, Vec<Cell<'a>>>,
}

impl MergedRows<'_> {
    fn column<'a>(&'a self, name: &'a Option<String>) -> Option<(&'a str, &'a [Cell<'a>])> {
        name.as_ref().map(|name| (name.as_str(), self.columns[name].as_slice()))
    }
}

/// Row indices by example ID.
type RowsByExample<'a> = BTreeMap<&'a str, Vec<usize>>;

pub(crate) fn aggregate(
    tables: Vec<RawTable>,
    options: &ResultsOptions,
) -> Result<Table, ResultsError> {
    let rows = concatenate(&tables, options)?;
    let roles = ColumnRoles::of(&rows.id_column, &rows.columns);
    let groups = group(&rows, &roles)?;
    let is_error: Vec<bool> = match rows.column(&roles.error) {
        None => vec![false; rows.ids.len()],
        Some((_, cells)) => cells.iter().map(Cell::marks_error).collect(),
    };
    let in_error = |all: bool| -> Vec<bool> {
        let flag = |members: &Vec<usize>| {
            if all {
                members.iter().all(|row| is_error[*row])
            } else {
                members.iter().any(|row| is_error[*row])
            }
        };
        groups.values().map(flag).collect()
    };
    let errors = in_error(false);
    let error_rows = is_error.iter().filter(|flag| **flag).count();
    if options.error_rows == ErrorRows::Fail && error_rows > 0 {
        let ids = groups.keys().zip(&errors).filter(|(_, error)| **error).map(|(id, _)| *id);
        return Err(ResultsError::ErrorRows { count: error_rows, ids: format_first_five_ids(ids) });
    }
    let dropped = match options.error_rows {
        ErrorRows::Drop => in_error(true),
        ErrorRows::Zero | ErrorRows::Fail => vec![false; groups.len()],
    };

    let mut notes = TableNotes {
        id_column: rows.id_column.clone(),
        rows: rows.ids.len(),
        error_rows,
        rows_per_example_max: groups.values().map(Vec::len).max().unwrap_or(0),
        seeds: rows
            .column(&roles.seed)
            .map(|(_, cells)| cells.iter().filter_map(Cell::label).collect())
            .unwrap_or_default(),
        ignored: roles.ignored.clone(),
        warnings: tables.iter().flat_map(|raw| raw.warnings.clone()).collect(),
    };
    let mean = MeanAggregator { groups: &groups, is_error: &is_error, policy: options.error_rows };
    let mut metrics = BTreeMap::new();
    for (name, values) in derive(&roles, &rows.columns) {
        let loss = LOSSES.contains(&name);
        // Metrics are derived only if there is a ground-truth column.
        let cells = rows.column(&roles.truth).map_or(&[][..], |(_, cells)| cells);
        metrics.insert(name.to_owned(), mean.metric(&values, cells, Origin::Predictions, loss));
    }
    for name in &roles.metrics {
        let cells = &rows.columns[name];
        let values: Vec<f64> = cells.iter().map(|c| c.number().unwrap_or(f64::NAN)).collect();
        metrics.insert(name.clone(), mean.metric(&values, cells, Origin::Column, false));
    }
    // Prefer `target_hash` if present: it represents a target that is too large to compare.
    let target = rows.column(&roles.target_hash).or_else(|| rows.column(&roles.truth));
    let label = |cell: &Cell<'_>| cell.label().unwrap_or_default();
    Ok(Table {
        targets: target.map(|(name, cells)| constant(&groups, name, cells, label)).transpose()?,
        clusters: rows
            .column(&roles.cluster)
            .map(|(name, cells)| constant(&groups, name, cells, label))
            .transpose()?,
        weights: rows
            .column(&roles.weight)
            .map(|(name, cells)| weights(&groups, name, cells))
            .transpose()?
            .flatten(),
        slices: slices(&groups, &roles, &rows.columns, &mut notes),
        ids: groups.keys().map(|id| (*id).to_owned()).collect(),
        metrics,
        errors,
        dropped,
        error_rows: options.error_rows,
        error_rows_max: options.error_rows_max.unwrap_or(0.05),
        missing: options.missing,
        notes,
    })
}

/// Concatenates the rows of all files. Files may use different ID column names and have different
/// columns.
fn concatenate<'a>(
    tables: &'a [RawTable],
    options: &ResultsOptions,
) -> Result<MergedRows<'a>, ResultsError> {
    let mut all =
        MergedRows { ids: Vec::new(), id_column: String::new(), columns: BTreeMap::new() };
    for raw in tables {
        let id = id_column(raw, options)?;
        let before = all.ids.len();
        for (row, cell) in raw.columns[&id].iter().enumerate() {
            let text = cell.text.trim();
            if text.is_empty() {
                return Err(ResultsError::BlankId {
                    file: raw.file.clone(),
                    row: row + 1,
                    column: id,
                });
            }
            if text.len() > ID_BYTES_MAX {
                return Err(ResultsError::TooLong {
                    file: raw.file.clone(),
                    what: "an id",
                    bytes: text.len(),
                    start: shorten(text),
                    limit: ID_BYTES_MAX,
                });
            }
            all.ids.push(text.to_owned());
        }
        for (name, cells) in raw.columns.iter().filter(|(name, _)| **name != id) {
            let column = all.columns.entry(name.clone()).or_default();
            column.resize(before, Cell::unasked());
            column.extend(cells.iter());
        }
        if all.id_column.is_empty() {
            all.id_column = id;
        }
    }
    for column in all.columns.values_mut() {
        column.resize(all.ids.len(), Cell::unasked());
    }
    Ok(all)
}

fn group<'a>(
    rows: &'a MergedRows<'_>,
    roles: &ColumnRoles,
) -> Result<RowsByExample<'a>, ResultsError> {
    let part = |name: &Option<String>, row: usize| {
        name.as_ref().map_or("", |name| rows.columns[name][row].text.trim())
    };
    let mut groups: RowsByExample<'_> = BTreeMap::new();
    let mut seen = BTreeSet::new();
    let mut twice = BTreeSet::new();
    for (row, id) in rows.ids.iter().enumerate() {
        if !seen.insert((id.as_str(), part(&roles.sample, row), part(&roles.seed, row))) {
            twice.insert(id.as_str());
        }
        groups.entry(id).or_default().push(row);
    }
    if twice.is_empty() {
        return Ok(groups);
    }
    Err(ResultsError::Duplicates { count: twice.len(), ids: format_first_five_ids(twice) })
}

struct MeanAggregator<'a> {
    groups: &'a RowsByExample<'a>,
    is_error: &'a [bool],
    policy: ErrorRows,
}

impl MeanAggregator<'_> {
    /// Averages `values` per example. `cells` are the source cells, used to skip rows whose file
    /// does not have the column.
    fn metric(&self, values: &[f64], cells: &[Cell<'_>], origin: Origin, loss: bool) -> Metric {
        let is_unasked = |row: &usize| cells.get(*row).is_some_and(|c| c.kind == CellKind::Unasked);
        let value = |row: usize| match (self.is_error[row], self.policy) {
            (false, _) => Some(values[row]),
            (true, ErrorRows::Drop) => None,
            (true, _) if loss => Some(f64::NAN),
            (true, _) => Some(0.0),
        };
        let of_example = |members: &Vec<usize>| {
            let (mut sum, mut count) = (0.0, 0_u32);
            let asked = members.iter().filter(|row| !is_unasked(row));
            for value in asked.filter_map(|row| value(*row)) {
                sum += value;
                count += 1;
            }
            if count == 0 { f64::NAN } else { sum / f64::from(count) }
        };
        let values: Vec<f64> = self.groups.values().map(of_example).collect();
        let binary = values.iter().all(|v| v.is_nan() || *v == 0.0 || *v == 1.0);
        let of_others = |members: &Vec<usize>| members.iter().all(is_unasked);
        let mut unasked: Vec<bool> = self.groups.values().map(of_others).collect();
        if !unasked.contains(&true) {
            unasked.clear();
        }
        Metric { values, binary, origin, unasked }
    }
}

/// Returns one value per example from a column that must be constant across an example's rows.
fn constant(
    groups: &RowsByExample<'_>,
    name: &str,
    cells: &[Cell<'_>],
    text: impl Fn(&Cell<'_>) -> String,
) -> Result<Vec<String>, ResultsError> {
    let mut out = Vec::with_capacity(groups.len());
    for (id, members) in groups {
        let first = text(&cells[members[0]]);
        for row in &members[1..] {
            let other = text(&cells[*row]);
            if other != first {
                return Err(ResultsError::Disagreement {
                    id: shorten(id),
                    column: name.to_owned(),
                    first: shorten(&first),
                    second: shorten(&other),
                });
            }
        }
        out.push(first);
    }
    Ok(out)
}

/// Returns each example's weight, or `None` if all weights are equal.
fn weights(
    groups: &RowsByExample<'_>,
    name: &str,
    cells: &[Cell<'_>],
) -> Result<Option<Vec<f64>>, ResultsError> {
    constant(groups, name, cells, |cell| cell.text.trim().to_owned())?;
    let mut weights = Vec::with_capacity(groups.len());
    for (id, members) in groups {
        let weight = cells[members[0]].number().unwrap_or(f64::NAN);
        if !(weight.is_finite() && weight > 0.0) {
            return Err(ResultsError::Weight { id: shorten(id), weight });
        }
        weights.push(weight);
    }
    let equal = weights.iter().all(|weight| *weight == weights[0]);
    Ok((!equal).then_some(weights))
}

fn slices(
    groups: &RowsByExample<'_>,
    roles: &ColumnRoles,
    columns: &BTreeMap<String, Vec<Cell<'_>>>,
    notes: &mut TableNotes,
) -> BTreeMap<String, Vec<String>> {
    let mut slices = BTreeMap::new();
    for name in &roles.texts {
        let text = |cell: &Cell<'_>| cell.text.trim().to_owned();
        let reason = match constant(groups, name, &columns[name], text) {
            Err(_) => "differs between the rows of an example",
            Ok(values) if values.iter().any(|value| value.len() > SLICE_BYTES_MAX) => "long text",
            Ok(values) => {
                let distinct: BTreeSet<&str> = values.iter().map(String::as_str).collect();
                if distinct.len() <= SLICE_VALUES_MAX {
                    slices.insert(name.clone(), values);
                    continue;
                }
                "more than 1,000 distinct values"
            }
        };
        notes.ignored.insert(name.clone(), reason.to_owned());
    }
    slices
}
