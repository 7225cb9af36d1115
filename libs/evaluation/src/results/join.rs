//! Checks rows that share an ID, sample and seed, and so form one *answer*. They are joined if their
//! files have different metrics, as those of different test suites do; otherwise they are duplicates.

use std::collections::{BTreeMap, BTreeSet};

use super::cell::Cell;
use super::error::{ResultsError, format_first_five_ids, shorten};
use super::labels::LabelKind;
use super::roles::Role;
use super::rows::{Column, RowRef, Rows};
use super::texts::Texts;

/// Flags the files without metrics, and rejects duplicates and conflicts. `is_measured` flags the
/// columns that hold metrics or a model's output.
pub(super) fn join(
    rows: &mut Rows,
    ids: &Texts,
    is_measured: &[bool],
    warnings: &mut Vec<String>,
) -> Result<(), ResultsError> {
    let mut measured_by_file = vec![BTreeSet::new(); rows.files.len()];
    let mut columns_by_file = measured_by_file.clone();
    for (index, column) in rows.columns.iter().enumerate() {
        for file in column.by_file.keys() {
            columns_by_file[*file as usize].insert(index);
            measured_by_file[*file as usize].extend(is_measured[index].then_some(index));
        }
    }

    let files = rows.files.iter().zip(&measured_by_file);
    let measured_in_successful_files: BTreeSet<&BTreeSet<usize>> = files
        .filter(|(file, _)| file.is_error_row.contains(&false))
        .map(|(_, measured)| measured)
        .collect();
    for (file, measured) in rows.files.iter_mut().zip(&measured_by_file) {
        // A crashed shard may still record something, such as its latency or exit code.
        file.has_no_metrics =
            measured.is_empty() || !measured_in_successful_files.contains(measured);
    }

    let has_one_row_per_answer = rows.sorted.len() == rows.rows_by_answer.len();
    if has_one_row_per_answer {
        return Ok(());
    }

    // Files with the same measured columns are of one kind: shards of one test suite. Files without
    // metrics are told apart by their other columns.
    let mut kinds = BTreeMap::new();
    let kind_of_file: Vec<usize> = (measured_by_file.iter().zip(&columns_by_file))
        .map(|(measured, columns)| {
            let next_kind = kinds.len();
            *kinds.entry(if measured.is_empty() { columns } else { measured }).or_insert(next_kind)
        })
        .collect();
    reject_duplicates(rows, ids, &kind_of_file)?;

    for (column, is_measured) in rows.columns.iter().zip(is_measured) {
        let is_per_file = column.is_metadata || column.role == Some(Role::Error);
        if column.by_file.len() < 2 || is_per_file {
            continue;
        }
        match find_conflict(rows, ids, column) {
            Some(conflict) if *is_measured || column.role.is_some() => return Err(conflict),
            Some(_) => warnings.push(format!(
                "rows of different files were joined by id although their `{}` differs; if they \
                 are different examples, give them different ids",
                column.name
            )),
            None => {}
        }
    }
    Ok(())
}

fn reject_duplicates(rows: &Rows, ids: &Texts, kinds: &[usize]) -> Result<(), ResultsError> {
    let is_duplicate = |answer: &&[RowRef]| {
        let mut seen = BTreeSet::new();
        answer.len() > 1
            && answer.iter().any(|row_ref| {
                rows.file(*row_ref).uses_index_as_id || !seen.insert(kinds[row_ref.file as usize])
            })
    };
    let first_duplicate = |example| {
        let answer =
            rows.answers(example).map(|answer| rows.answer_rows(answer)).find(is_duplicate);
        answer.map(|answer| (ids.get(example), answer))
    };
    let duplicates: Vec<(&str, &[RowRef])> = rows.examples().filter_map(first_duplicate).collect();
    let Some((_, first)) = duplicates.first() else { return Ok(()) };

    let count = duplicates.len();
    let ids = format_first_five_ids(duplicates.iter().map(|(id, _)| id));
    let remedy = if first.iter().any(|row_ref| rows.file(*row_ref).uses_index_as_id) {
        "The unnamed index is used as the id, and it repeats; write an `id` column that is unique \
         across all files"
    } else if rows.files.len() == 1 {
        return Err(ResultsError::Duplicates { count, ids });
    } else if first.iter().all(|row_ref| row_ref.file == first[0].file) {
        "Write one row per example, or add a `sample` or `seed` column to distinguish them"
    } else {
        "Give each example to one shard and remove old files. If these are different examples, \
         make their ids unique; if they are repeats, add a `sample` or `seed` column or matrix axis"
    };
    let files = rows.file_names(duplicates.iter().flat_map(|(_, answer)| *answer));
    Err(ResultsError::DuplicatesIn { count, ids, files, remedy })
}

fn find_conflict(rows: &Rows, ids: &Texts, column: &Column) -> Option<ResultsError> {
    let answers = rows
        .examples()
        .flat_map(|example| rows.answers(example).map(move |answer| (example, answer)));
    answers.into_iter().find_map(|(example, answer)| {
        let non_error_rows =
            rows.answer_rows(answer).iter().filter(|row_ref| !rows.is_error(**row_ref));
        let cells = non_error_rows.filter_map(|row_ref| Some((*row_ref, column.get(*row_ref)?)));
        let mut cells = cells.filter(|(_, cell)| !cell.is_blank());
        let (first, cell) = cells.next()?;
        let (second, _) = cells.find(|(_, other)| !is_same(cell, *other))?;
        Some(ResultsError::JoinConflict {
            id: shorten(ids.get(example)),
            column: column.name.clone(),
            first: rows.quote_with_location(column, first),
            second: rows.quote_with_location(column, second),
        })
    })
}

fn is_same(a: Cell<'_>, b: Cell<'_>) -> bool {
    a.text == b.text || LabelKind::Numbers.label(a) == LabelKind::Numbers.label(b)
}
