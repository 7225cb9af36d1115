//! Aggregates rows into examples: rows with the same ID are averaged over samples and seeds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;

use runyard_types::SetMetric;

use super::columns::{Usage, mark_errors, usage};
use super::derive::{Derived, derive, mean};
use super::error::{ResultsError, format_first_five_ids};
use super::join::join;
use super::labels::{LabelKind, number_label};
use super::lookup::alias;
use super::merge::merge;
use super::options::{ErrorRows, ResultsOptions};
use super::raw::RawTable;
use super::roles::{Mapping, Role};
use super::rows::{Column, RowRef, Rows};
use super::table::{Metric, Origin, Table, TableNotes};
use super::{attributes, lm_eval, slices};

const ERROR_ROWS_MAX: f64 = 0.05;
const WARNINGS_MAX: usize = 50;

pub(crate) fn aggregate(
    tables: Vec<RawTable>,
    options: &ResultsOptions,
) -> Result<Table, ResultsError> {
    let mut notes = TableNotes::default();
    let mapping = Mapping::of(options, &tables)?;
    let (mut rows, mut ids) = merge(tables, &mapping, &mut notes)?;
    let warnings = &mut notes.warnings;
    mark_errors(&mut rows, mapping.has(Role::Error), warnings);
    let usages: Vec<Usage> = rows.columns.iter().map(|c| usage(&rows, c, warnings)).collect();
    let is_measured: Vec<bool> = rows.columns.iter().zip(&usages).map(is_measured).collect();
    join(&mut rows, &ids, &is_measured, warnings)?;
    let weights = attributes::weights(&mut rows, &mut ids, warnings)?;
    let (errors, dropped) = flag_errors(&rows, &ids, options.error_rows, &mut notes)?;

    let (mut metrics, mut probabilities) = (BTreeMap::new(), Vec::new());
    let mut slice_columns = BTreeMap::new();
    for (index, (column, usage)) in rows.columns.iter().zip(usages).enumerate() {
        if let Usage::Metric { .. } = usage {
            metrics.insert(column.name.clone(), metric(&rows, column, options.error_rows));
        }
        let ignored = match usage {
            Usage::Text | Usage::Metric { has_text: true } => match slices::count(&rows, column) {
                Ok(values) => {
                    slice_columns.insert(column.name.clone(), (index, values));
                    None
                }
                Err(reason) => (usage == Usage::Text).then_some(reason),
            },
            Usage::Ignored(reason) => Some(reason),
            Usage::Probability => {
                probabilities.push(column);
                None
            }
            Usage::Role | Usage::Metric { .. } => None,
        };
        notes.ignored.extend(ignored.map(|reason| (column.name.clone(), reason.to_owned())));
    }
    probabilities.sort_by_key(|column| &column.name);
    let truth = rows.role(Role::Truth);
    let kind = LabelKind::of(rows.order.iter().filter_map(|at| truth?.get(*at)));
    let targets = attributes::targets(&rows, &ids, kind, &mut notes.warnings)?;
    let clusters = attributes::clusters(&rows, &ids, &mut notes.warnings)?;
    let derived = derive(
        &rows,
        (kind, &probabilities),
        options.error_rows,
        &mut metrics,
        &mut notes.warnings,
    );
    notes.warnings.extend(hiding_warnings(&metrics, &derived));
    notes.warnings.extend(coverage_warnings(&rows, &metrics));
    count_repeats(&rows, &mut notes);
    condense(&mut notes.warnings);
    Ok(Table {
        ids,
        metrics,
        targets,
        clusters,
        weights,
        errors,
        dropped,
        error_rows: options.error_rows,
        error_rows_max: options.error_rows_max.unwrap_or(ERROR_ROWS_MAX),
        missing: options.missing,
        notes,
        rows,
        derived,
        slice_columns,
        slices: OnceLock::new(),
    })
}

fn is_measured((column, usage): (&Column, &Usage)) -> bool {
    matches!(usage, Usage::Metric { .. } | Usage::Probability)
        || matches!(column.role, Some(Role::Prediction | Role::Score))
}

/// Flags the examples with an error row, and those that `error-rows: drop` removes.
fn flag_errors(
    rows: &Rows,
    ids: &[String],
    policy: ErrorRows,
    notes: &mut TableNotes,
) -> Result<(Vec<bool>, Vec<bool>), ResultsError> {
    let has_error = |members: &[RowRef]| members.iter().any(|at| rows.is_error(*at));
    let errors: Vec<bool> = rows.examples().map(|e| has_error(rows.of_example(e))).collect();
    notes.error_rows = rows.order.iter().filter(|at| rows.is_error(**at)).count();
    if policy == ErrorRows::Fail && notes.error_rows > 0 {
        let ids = ids.iter().zip(&errors).filter(|(_, error)| **error).map(|(id, _)| id);
        let ids = format_first_five_ids(ids);
        return Err(ResultsError::ErrorRows { count: notes.error_rows, ids });
    }
    let is_dropped = |example| {
        policy == ErrorRows::Drop && rows.answers(example).all(|a| has_error(rows.of_answer(a)))
    };
    Ok((errors, rows.examples().map(is_dropped).collect()))
}

/// Averages a numeric column per example.
fn metric(rows: &Rows, column: &Column, policy: ErrorRows) -> Metric {
    // 0 is the best log-likelihood.
    let of_error = if lm_eval::is_log_likelihood(&column.name) { f64::NAN } else { 0.0 };
    let sources = |example| rows.answers(example).filter_map(|answer| rows.source(column, answer));
    let of_example = |example| {
        mean(sources(example).filter_map(|(cell, is_error)| match is_error {
            true => (policy != ErrorRows::Drop).then_some(of_error),
            false => Some(cell.value().unwrap_or(f64::NAN)),
        }))
    };
    let unasked = rows.examples().map(|example| sources(example).next().is_none());
    Metric::new(rows.examples().map(of_example).collect(), Origin::Column, unasked.collect())
}

/// Names the columns, such as `accuracy` or `f1`, that a check finds instead of a computed metric.
fn hiding_warnings(metrics: &BTreeMap<String, Metric>, derived: &Derived) -> Vec<String> {
    let hides = |(name, own): &(&String, &Metric)| match alias(name) {
        Some(other) => metrics
            .get(other)
            .is_some_and(|other| other.origin == Origin::Predictions && own.differs_from(other)),
        None => SetMetric::parse(name).is_some() && derived.predictions.is_ok(),
    };
    let warning = |(name, _)| {
        format!(
            "a check on `{name}` uses the mean of that column, not the `{name}` that the \
             predictions give; rename the column to use that one"
        )
    };
    metrics.iter().filter(hides).map(warning).collect()
}

/// Says which files each metric leaves out, and which files have no metric.
fn coverage_warnings(rows: &Rows, metrics: &BTreeMap<String, Metric>) -> Vec<String> {
    let mut by_coverage: BTreeMap<&[bool], Vec<String>> = BTreeMap::new();
    for (name, metric) in metrics.iter().filter(|(_, metric)| !metric.unasked.is_empty()) {
        by_coverage.entry(&metric.unasked).or_default().push(format!("`{name}`"));
    }
    let warning = |(unasked, names): (&[bool], Vec<String>)| {
        let left_out = || rows.examples().filter(|example| unasked[*example]);
        format!(
            "{} of {} examples are left out of {}, because there is no such column in {}",
            left_out().count(),
            unasked.len(),
            format_first_five_ids(names),
            rows.file_names(left_out().flat_map(|example| rows.of_example(example)))
        )
    };
    let mut warnings: Vec<String> = by_coverage.into_iter().map(warning).collect();
    let is_empty = |at: &RowRef| rows.file(*at).is_bare && !rows.is_error(*at);
    let examples = rows.examples().map(|example| rows.of_example(example));
    let empty: Vec<&[RowRef]> = examples.filter(|members| members.iter().all(is_empty)).collect();
    if !empty.is_empty() && !metrics.is_empty() {
        warnings.push(format!(
            "there is no metric or prediction in {}, so {} examples have missing values",
            rows.file_names(empty.iter().copied().flatten()),
            empty.len()
        ));
    }
    warnings
}

fn count_repeats(rows: &Rows, notes: &mut TableNotes) {
    notes.rows_per_example_max = rows.examples().map(|e| rows.answers(e).len()).max().unwrap_or(0);
    let cells = rows.role(Role::Seed).into_iter().flat_map(Column::cells).map(|(_, cell)| cell);
    let stated = cells.filter(|cell| LabelKind::Numbers.is_stated(*cell));
    // Inserting one by one needs no list of all cells.
    let mut seeds = BTreeSet::new();
    seeds.extend(stated.map(number_label));
    notes.seeds = seeds.into_iter().map(String::from).collect();
}

/// Removes the repeats that shards cause, and limits the number of warnings.
fn condense(warnings: &mut Vec<String>) {
    let mut seen = BTreeSet::new();
    warnings.retain(|warning| seen.insert(warning.clone()));
    if let Some(more @ 1..) = warnings.len().checked_sub(WARNINGS_MAX) {
        warnings.truncate(WARNINGS_MAX);
        warnings.push(format!("{more} more warnings are not shown"));
    }
}
