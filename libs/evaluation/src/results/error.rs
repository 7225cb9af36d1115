//! Errors from parsing results files.

use runyard_tables::first_five;
pub(crate) use runyard_tables::{quote_cell, shorten};

/// The reason results cannot be parsed. Each message names the file, the location and the fix.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum ResultsError {
    /// No file was given.
    #[error("no results: the stage wrote no file matching `results:` and none to $RUNYARD_RESULTS")]
    NoFile,
    /// The file type is not supported.
    #[error(
        "{file}: results must be .csv, .tsv, .jsonl, .json, .parquet or .arrow, optionally with .gz \
         or .zst{hint}"
    )]
    Kind {
        /// The file's name.
        file: String,
        /// A suggested fix; may be empty.
        hint: &'static str,
    },
    /// The file's contents are not valid for its extension.
    #[error("{file}, line {line}: {problem}")]
    Syntax {
        /// The file's name.
        file: String,
        /// The 1-based line number.
        line: u64,
        /// A description of the problem.
        problem: String,
    },
    /// The file cannot be decoded, for a reason that concerns no particular line.
    #[error("{file}: {problem}")]
    Contents {
        /// The file's name.
        file: String,
        /// The problem and its fix.
        problem: String,
    },
    /// The files up to and including this one exceed a limit on their size.
    #[error("{file}: the results exceed the limit of {limit}; write fewer rows or columns")]
    Limit {
        /// The file's name.
        file: String,
        /// The limit, with its unit.
        limit: String,
    },
    /// The file has no rows.
    #[error("{file}: no rows")]
    Empty {
        /// The file's name.
        file: String,
    },
    /// No ID column was found.
    #[error(
        "{file}: no id column found. Add a column named example_id (or id, doc_id, sample_id), or specify \
         one with `results: {{ files: …, id: COLUMN }}`. If every model has the examples in the same \
         order, use `id: row-number` (`--id row-number` in `results check`). Columns: {columns}"
    )]
    NoId {
        /// The file's name.
        file: String,
        /// The columns that the file has.
        columns: String,
    },
    /// The configured ID column does not exist.
    #[error("{file}: id column `{id}` not found. Columns: {columns}")]
    IdNotThere {
        /// The file's name.
        file: String,
        /// The column that `id:` names.
        id: String,
        /// The columns that the file has.
        columns: String,
    },
    /// A row has an empty ID.
    #[error("{file}, row {row}: `{column}` is empty; every row needs an example id")]
    BlankId {
        /// The file's name.
        file: String,
        /// The 1-based row number, excluding the header.
        row: usize,
        /// The name of the ID column.
        column: String,
    },
    /// Several rows have the same ID, sample and seed.
    #[error(
        "{count} examples have more than one row ({ids}). Write one row per example, or add a `sample` or \
         `seed` column to distinguish them"
    )]
    Duplicates {
        /// The number of affected IDs.
        count: usize,
        /// The first few affected IDs.
        ids: String,
    },
    /// Several rows have the same ID, sample and seed, in results that have several files or use the
    /// index as the ID.
    #[error("{count} examples have more than one row ({ids}) in {files}. {remedy}")]
    DuplicatesIn {
        /// The number of affected IDs.
        count: usize,
        /// The first few affected IDs.
        ids: String,
        /// The first few affected files.
        files: String,
        /// The suggested fix.
        remedy: &'static str,
    },
    /// Rows that are joined by ID disagree on a column that both have.
    #[error(
        "example {id} has conflicting values for `{column}`: {first} and {second}. Rows of different \
         files are joined by id; rename the column in one file, or give different examples different ids"
    )]
    JoinConflict {
        /// The example's ID.
        id: String,
        /// The column's name.
        column: String,
        /// The first value and its location.
        first: String,
        /// The conflicting value and its location.
        second: String,
    },
    /// `columns:` has a key that is not a role: a column's meaning, such as target or weight.
    #[error("`{role}` is not a column role; the roles are {roles}")]
    UnknownRole {
        /// The key.
        role: String,
        /// The known roles.
        roles: String,
    },
    /// `columns:` gives one column two roles.
    #[error("the column `{column}` cannot be both {first} and {second}; name a column for each")]
    TwoRoles {
        /// The column's name.
        column: String,
        /// One role.
        first: &'static str,
        /// The other role.
        second: &'static str,
    },
    /// A column that `columns:` names does not exist.
    #[error("{file}: {role} column `{column}` not found. Columns: {columns}")]
    ColumnNotThere {
        /// The file's name.
        file: String,
        /// The column's role.
        role: &'static str,
        /// The column's name.
        column: String,
        /// The columns that the file has.
        columns: String,
    },
    /// The files together have too many different columns.
    #[error(
        "the files have {examples} examples and {columns} different columns, which exceeds the limit of \
         {cells_max} cells. Write the same few columns in every file"
    )]
    TooWide {
        /// The number of examples.
        examples: usize,
        /// The number of distinct columns.
        columns: usize,
        /// The maximum number of examples times columns.
        cells_max: usize,
    },
    /// Every example has the weight 0.
    #[error("every example has the weight 0, so none is left; write positive weights")]
    NoWeight,
    /// There are error rows (rows without an answer) and `error-rows: fail` is set.
    #[error("{count} rows have no answer ({ids}), and `error-rows: fail` is set")]
    ErrorRows {
        /// The number of error rows.
        count: usize,
        /// The first few affected IDs.
        ids: String,
    },
    /// Rows of the same example disagree on a column that must be constant per example.
    #[error("example {id} has conflicting values for `{column}`: {} and {}", quote_cell(.first), quote_cell(.second))]
    Disagreement {
        /// The example's ID.
        id: String,
        /// The column's name.
        column: String,
        /// The first value.
        first: String,
        /// The conflicting value.
        second: String,
    },
    /// Two files hold results for the same lm-evaluation-harness task.
    #[error(
        "{first} and {second} both contain results for task {task}; remove the older file, or write each \
         run to its own directory"
    )]
    TwoTimes {
        /// The task's name.
        task: String,
        /// The first file.
        first: String,
        /// The second file.
        second: String,
    },
    /// A weight is negative or not a finite number.
    #[error("example {id}: weight {weight} is not a positive number")]
    Weight {
        /// The example's ID.
        id: String,
        /// The rejected weight.
        weight: f64,
    },
    /// A column name or ID exceeds its length limit.
    #[error("{file}: {what} of {bytes} bytes (`{start}…`) exceeds the limit of {limit}")]
    TooLong {
        /// The file's name.
        file: String,
        /// The kind of value that is too long.
        what: &'static str,
        /// The value's length in bytes.
        bytes: usize,
        /// The start of the value.
        start: String,
        /// The limit in bytes.
        limit: usize,
    },
    /// The file has too many columns or cells.
    #[error(
        "{file}, row {row}: too many columns ({columns}) for this number of rows; the limits are \
         {columns_max} columns and {cells_max} cells. Write one row per example with the same few columns"
    )]
    TooLarge {
        /// The file's name.
        file: String,
        /// The number of rows read when the limit was reached.
        row: usize,
        /// The number of columns so far.
        columns: usize,
        /// The maximum number of columns.
        columns_max: usize,
        /// The maximum number of cells, including empty ones.
        cells_max: usize,
    },
    /// A column name appears twice in the header.
    #[error("{file}: duplicate column `{column}` in the header")]
    ColumnTwice {
        /// The file's name.
        file: String,
        /// The duplicated name.
        column: String,
    },
}

/// Formats up to five of `ids` for a message.
pub(crate) fn format_first_five_ids<S: AsRef<str>>(ids: impl IntoIterator<Item = S>) -> String {
    first_five(ids, shorten)
}

/// Formats up to `limit` of `ids`, and counts the others.
pub(crate) fn format_first_ids<'a>(mut ids: impl Iterator<Item = &'a str>, limit: usize) -> String {
    let named = Vec::from_iter(ids.by_ref().take(limit).map(shorten)).join(", ");
    match ids.count() {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

/// Quotes the first few of these values for a message.
pub(crate) fn quote_cells<S: AsRef<str>>(values: impl IntoIterator<Item = S>) -> String {
    first_five(values, quote_cell)
}

/// Hides the values of cells in a message that may be posted to a forge.
pub fn without_cell_values(message: &str) -> String {
    const VALUE: &str = "“…”";
    const LIST: &str = "(see `runyard gate show`)";

    let mut parts = message.split('“');
    let start = parts.next().unwrap_or_default().to_owned();
    let hidden = parts.fold(start, |text, part| {
        let rest = part.split_once('”').map_or("", |(_, rest)| rest);
        let before_comma = text.strip_suffix(", ").unwrap_or_default();
        match before_comma.strip_suffix(VALUE).or_else(|| before_comma.strip_suffix(LIST)) {
            Some(start) => format!("{start}{LIST}{}", rest.strip_prefix(", …").unwrap_or(rest)),
            None => text + VALUE + rest,
        }
    });
    hidden.replace(&format!("({LIST})"), LIST)
}

/// Replaces control characters other than newline, so that user-supplied names and IDs cannot
/// inject terminal escape sequences.
pub(crate) fn replace_control_chars(text: &str) -> String {
    text.chars().map(|c| if c.is_control() && c != '\n' { '\u{fffd}' } else { c }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hidden_list_of_values_says_where_to_find_them() {
        let message =
            format!("the classes are {}; use", quote_cells(["a", "b", "c", "d", "e", "f"]));
        assert_eq!(without_cell_values(&message), "the classes are (see `runyard gate show`); use");
        assert_eq!(
            without_cell_values(&format!("those ({})", quote_cells(["a", "b"]))),
            "those (see `runyard gate show`)"
        );
    }
}
