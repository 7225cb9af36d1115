//! Finds the tables of one side of an `overlap:`, and its columns in each.

use runyard_pipeline::{DataCheck, IncludeFilter, OverlapSide};

use crate::checks::column_path::split_path;
use crate::checks::keyed_rows::KeyedFile;
use crate::checks::reading::TableReading;
use crate::checks::tally::describe_missing_table;
use crate::files::DataFile;
use crate::wording::{one_line, quoted};

/// Reads the files that `side` selects, by the rules of all data checks. `label` is `training` or
/// `test`.
///
/// # Errors
/// Fails if there is no table, or if one is unreadable or lacks a column.
pub(super) fn keyed_files<'a>(
    files: &'a [DataFile],
    (label, side): (&str, &OverlapSide),
    columns: &[String],
    warnings: &mut Vec<String>,
) -> Result<Vec<KeyedFile<'a>>, String> {
    let in_side = |message: String| format!("in the {label} data, {message}");
    let path_roots =
        columns.iter().map(|name| split_path(name)).filter(|(_, path)| !path.is_empty());
    let unique =
        columns.iter().cloned().chain(path_roots.map(|(root, _)| root.to_owned())).collect();
    let check = DataCheck { files: side.files.clone(), unique, ..DataCheck::default() };
    let filter = IncludeFilter::new(&check.files)?;

    let mut reading = TableReading::default();
    let mut keyed = Vec::new();
    for file in files.iter().filter(|file| filter.matches(&file.name)) {
        let Some(table) = reading.read(file, vec![&check]).map_err(in_side)? else { continue };
        // Distributed writers leave empty shards, which cannot name any column.
        let is_empty_shard = table.rows == 0 && table.columns.is_empty();
        if is_empty_shard || reading.leaves_out(file, &table, &check) {
            continue;
        }

        let find_column = |name: &str| {
            table.find_column(name).map_err(|problem| {
                in_side(format!("{}: column {} {problem}", one_line(&file.name), quoted(name)))
            })
        };
        let (mut indexes, mut paths) = (Vec::new(), Vec::new());
        for name in columns {
            let (root, path) = split_path(name);
            // A column's own name may have dots.
            let is_path = !table.has_column(name) && table.has_column(root);
            paths.extend(is_path.then(|| (indexes.len(), path.to_owned())));
            indexes.push(find_column(if is_path { root } else { name.as_str() })?);
        }
        let (rows, expected_names) = (table.rows, table.expected_names);
        keyed.push(KeyedFile { file, indexes, paths, rows, expected_names });
    }

    let remarks = reading.left_out_warnings().into_iter();
    warnings.extend(remarks.chain(reading.note_warnings()).map(in_side));

    if keyed.is_empty() {
        return Err(format!("the {label} data {}", describe_missing_table(&check)));
    }
    filter.unchecked_tables().map_or(Ok(keyed), |problem| Err(in_side(problem)))
}
