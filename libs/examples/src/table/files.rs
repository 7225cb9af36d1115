//! Chooses the tables of a folder that are the test.

use runyard_checks::{DataFile, SPLIT_COLUMN, is_named_after, list_data_files, wanted_split};
use runyard_pipeline::ExampleColumns;
use runyard_tables::{FileKind, Splits, is_hidden_or_auxiliary, split_of_name};

use super::rows::{RawCell, read_rows};
use crate::error::ExamplesError;
use crate::left_out::is_unread_table;
use crate::reader::ExampleReader;

/// Returns the files to read, each with its path from the working directory. If their names settle
/// `where: { split }`, removes that from `settings`. A column of that name takes precedence.
pub(super) fn select(
    reader: &ExampleReader<'_>,
    settings: &mut ExampleColumns,
) -> Result<Vec<(DataFile, String)>, ExamplesError> {
    let from = &reader.examples.from;
    let path = reader.require(from)?;
    let with_path = |file: &DataFile| {
        let shown = if path.is_dir() { format!("{from}/{}", file.name) } else { from.clone() };
        (file.clone(), shown)
    };
    let mut files = list_data_files(&path)?;
    files.retain(|file| !path.is_dir() || !is_hidden_or_auxiliary(&file.name));
    let all = files.iter().map(with_path).collect();

    let tables = files.iter().filter(|file| is_table(file));
    let tables: Vec<&str> = tables.map(|file| file.name.as_str()).collect();
    let splits = Splits::of_tables(&tables);
    let wanted = match (settings.filter.get(SPLIT_COLUMN), &splits) {
        (Some(_), _) => wanted_split(&settings.filter),
        (None, Some(splits)) => {
            let remedy = ", or select its files, as in `where: { split: test }`";
            return Err(ExamplesError::several_splits(from, splits, remedy));
        }
        (None, None) => None,
    };

    let named = files.iter().filter(|file| is_named_after(&file.name, wanted, splits.as_ref()));
    let named: Vec<_> = named.map(with_path).collect();
    let mut has_column = false;
    for (file, shown) in &named {
        read_rows((file, shown), None, &mut |_, cells| {
            has_column |= cells.iter().any(|cell| cell.column == SPLIT_COLUMN);
            Ok(())
        })?;
    }
    if has_column || named.is_empty() {
        return Ok(all);
    }
    settings.filter.remove(SPLIT_COLUMN);
    Ok(named)
}

/// What the column `split` says of the rows so far.
#[derive(Default)]
pub(crate) struct SplitColumn {
    has_training: bool,
    has_held_out: bool,
}

impl SplitColumn {
    pub(crate) fn observe(&mut self, cells: &[RawCell]) {
        let cell = cells.iter().find(|cell| cell.column == SPLIT_COLUMN);
        match cell.and_then(|cell| split_of_name(&cell.text)) {
            Some("train") => self.has_training = true,
            Some(_) => self.has_held_out = true,
            None => {}
        }
    }

    pub(crate) fn is_mixed(&self) -> bool {
        self.has_training && self.has_held_out
    }
}

/// Returns whether a file is a table, even a broken one. Only its start tells that from a sidecar such as
/// `training_args.json`.
pub(crate) fn is_table(file: &DataFile) -> bool {
    if !FileKind::of_path(&file.name).may_be_table() {
        return false;
    }
    // The error only ends the read at the first row.
    match read_rows((file, ""), None, &mut |_, _| Err(ExamplesError::new("", ""))) {
        Ok((_, Some(reason))) => is_unread_table(&file.name, reason),
        _ => true,
    }
}
