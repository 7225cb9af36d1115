//! Merges the columns of all files by role or name, and sorts their rows by example.
//!
//! A column's *role* is its meaning, such as the ID or the target. A *metadata* column describes
//! the examples, and is never a metric. The *index* column is the unnamed one of pandas and R.

use std::collections::{BTreeMap, BTreeSet};

use super::cell::{Cell, CellKind};
use super::error::{ResultsError, shorten};
use super::lm_eval;
use super::raw::{INDEX_COLUMN, RawColumn, RawTable};
use super::roles::{Role, RoleMapping, columns_named};
use super::rows::{Column, RowRef, Rows, SourceFile};
use super::table::TableNotes;

const ID_BYTES_MAX: usize = 1024;
/// The limit on examples × distinct columns, which files with unrelated columns multiply.
const CELLS_MAX: usize = 128 << 20;
/// The roles that a matrix axis can have. An axis named `target` or `weight` gets no role.
const AXIS_ROLES: [Role; 3] = [Role::Sample, Role::Seed, Role::Cluster];

/// What makes columns of different files the same column.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum ColumnKey {
    Role(Role),
    Name(String),
}

/// Returns the rows and the sorted example IDs.
pub(super) fn merge(
    tables: Vec<RawTable>,
    mapping: &RoleMapping<'_>,
    notes: &mut TableNotes,
) -> Result<(Rows, Vec<String>), ResultsError> {
    let case_sensitive_names = names_that_differ_only_by_case(&tables);
    let mut columns: BTreeMap<ColumnKey, Column> = BTreeMap::new();
    let mut rows = Rows::default();
    let mut ids = Vec::new();
    for (file, mut raw) in (0..).zip(tables) {
        notes.warnings.append(&mut raw.warnings);
        notes.rows += raw.rows;
        let mut roles = mapping.resolve(&raw, &mut notes.warnings)?;
        let axes = add_axes(&mut raw, &mut roles);
        let is_lm_eval = lm_eval::task_of_file(&raw.file).is_some();

        for (name, cells) in raw.columns {
            let role = roles.get(&name).copied();
            if role == Some(Role::Id) {
                check_ids(&raw.file, &name, &cells)?;
                if file == 0 {
                    notes.id_column = name;
                }
                ids.push(cells);
                continue;
            }

            let parent = name.split_once('.').map(|(parent, _)| parent);
            let is_metadata = axes.contains(&name)
                || name == INDEX_COLUMN
                || parent.is_some_and(|parent| {
                    roles.contains_key(parent) || (is_lm_eval && parent == "doc")
                });
            let key = match (role, name.to_ascii_lowercase()) {
                (Some(role), _) => ColumnKey::Role(role),
                (None, lowercase) if case_sensitive_names.contains(&lowercase) => {
                    ColumnKey::Name(name.clone())
                }
                (None, lowercase) => ColumnKey::Name(lowercase),
            };

            let column = columns.entry(key).or_insert_with(|| Column {
                name: name.clone(),
                role,
                is_metadata,
                by_file: BTreeMap::new(),
            });
            column.is_metadata &= is_metadata;
            column.by_file.insert(file, (name, cells));
        }

        rows.files.push(SourceFile {
            name: raw.file,
            is_error_row: vec![false; raw.rows],
            has_no_metrics: false,
            uses_index_as_id: roles.get(INDEX_COLUMN) == Some(&Role::Id),
        });
    }

    rows.columns = columns.into_values().collect();
    let ids = sort(&mut rows, &ids);
    if ids.len().saturating_mul(rows.columns.len()) > CELLS_MAX {
        let (examples, columns) = (ids.len(), rows.columns.len());
        return Err(ResultsError::TooWide { examples, columns, cells_max: CELLS_MAX });
    }
    Ok((rows, ids))
}

/// Returns, in lower case, the names that one file has twice, such as `Score` and `score`.
fn names_that_differ_only_by_case(tables: &[RawTable]) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for raw in tables {
        let mut seen = BTreeSet::new();
        let lowercase = raw.columns.keys().map(|name| name.to_ascii_lowercase());
        names.extend(lowercase.filter(|name| !seen.insert(name.clone())));
    }
    names
}

/// Adds a constant column for each matrix axis that the file lacks, and returns their names.
fn add_axes(raw: &mut RawTable, roles: &mut BTreeMap<String, Role>) -> BTreeSet<String> {
    let mut added_names = BTreeSet::new();
    for (name, value) in std::mem::take(&mut raw.matrix_axes) {
        if columns_named(raw, &name).next().is_some() {
            continue;
        }

        let is_free = |role: &Role| !roles.values().any(|taken| taken == role);
        if let Some(role) =
            Role::from_key(&name).filter(|role| AXIS_ROLES.contains(role) && is_free(role))
        {
            roles.insert(name.clone(), role);
        }

        let mut cells = RawColumn::default();
        (0..raw.rows).for_each(|_| cells.push(Cell::new(CellKind::Text, &value)));
        raw.columns.insert(name.clone(), cells);
        added_names.insert(name);
    }
    added_names
}

fn check_ids(file: &str, column: &str, cells: &RawColumn) -> Result<(), ResultsError> {
    for (row, text) in (1..).zip(cells.iter().map(|cell| cell.text.trim())) {
        if text.is_empty() {
            let (file, column) = (file.to_owned(), column.to_owned());
            return Err(ResultsError::BlankId { file, row, column });
        }
        if text.len() > ID_BYTES_MAX {
            return Err(ResultsError::TooLong {
                file: file.to_owned(),
                what: "an id",
                bytes: text.len(),
                start: shorten(text),
                limit: ID_BYTES_MAX,
            });
        }
    }
    Ok(())
}

/// Fills the index of `rows` from each file's ID column, and returns the distinct IDs.
fn sort(rows: &mut Rows, id_columns: &[RawColumn]) -> Vec<String> {
    let mut rows_by_id = Vec::with_capacity(id_columns.iter().map(RawColumn::len).sum());
    for (file, cells) in (0..).zip(id_columns) {
        let key = |(row, cell)| (Cell::trimmed(cell), RowRef { file, row });
        rows_by_id.extend((0..).zip(cells.iter()).map(key));
    }

    let repeat_columns = [rows.column_with_role(Role::Sample), rows.column_with_role(Role::Seed)];
    let sample_and_seed =
        |row_ref: RowRef| repeat_columns.map(|column| column?.get(row_ref).map(Cell::trimmed));
    let sample_and_seed = |row_ref: RowRef| sample_and_seed(row_ref).map(Option::unwrap_or_default);
    rows_by_id.sort_unstable_by(|(a, row_a), (b, row_b)| {
        a.cmp(b)
            .then_with(|| (sample_and_seed(*row_a), row_a).cmp(&(sample_and_seed(*row_b), row_b)))
    });

    // An answer is the rows of one example that have the same sample and seed.
    let mut ids = Vec::new();
    let mut answer_starts = vec![0];
    let mut example_starts = vec![0];
    let mut end = 0;
    for example in rows_by_id.chunk_by(|(a, _), (b, _)| a == b) {
        for answer in example.chunk_by(|(_, a), (_, b)| sample_and_seed(*a) == sample_and_seed(*b))
        {
            end += answer.len() as u32;
            answer_starts.push(end);
        }
        example_starts.push(answer_starts.len() as u32 - 1);
        let (id, _) = example[0];
        ids.push(id.to_owned());
    }

    rows.sorted = rows_by_id.iter().map(|(_, row_ref)| *row_ref).collect();
    rows.answer_starts = answer_starts;
    rows.example_starts = example_starts;
    ids
}
