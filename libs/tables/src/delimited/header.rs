//! The names of a delimited file's columns, and how headers are recognized among its rows.

use std::collections::BTreeSet;

use super::records::{Record, Records};
use crate::sink::{Column, ColumnRole, RowSink};

/// The names in a file's first record.
#[derive(Debug)]
pub(super) struct Header {
    pub(super) names: Vec<String>,
    /// Whether rows start with a name that the header has no cell for, as R's `write.table` writes
    /// them.
    pub(super) has_row_names: bool,
    name_set: BTreeSet<String>,
    id_index: Option<usize>,
}

impl Header {
    /// `rows` is a cursor after the header.
    pub(super) fn new(record: &Record, mut rows: Records<'_>, sink: &dyn RowSink) -> Self {
        let names: Vec<String> = record.texts().map(|name| name.trim().to_owned()).collect();
        let name_set = names.iter().filter(|name| !name.is_empty()).cloned().collect();
        let id_index = names.iter().position(|name| sink.role(name) == ColumnRole::Id);

        // With commas, the extra cell could be half of `1,5`, so R's quotes are required.
        let mut row = Record::default();
        let has_row_names = rows.read_non_blank(&mut row).unwrap_or(false)
            && row.len() == record.len() + 1
            && (rows.dialect.delimiter != b','
                || (record.starts_with_quote && row.starts_with_quote));
        Self { names, has_row_names, name_set, id_index }
    }

    /// Returns the number of cells in a row.
    pub(super) fn width(&self) -> usize {
        self.names.len() + usize::from(self.has_row_names)
    }

    pub(super) fn columns(&self) -> impl Iterator<Item = Column<'_>> {
        let row_names = self.has_row_names.then_some("");
        let names = row_names.into_iter().chain(self.names.iter().map(String::as_str));

        // pandas calls an index `Unnamed: 0` once it has read it back. If the file was then written
        // with another index, that one only counts rows.
        let index = names.clone().position(|name| name == "Unnamed: 0");
        let index = index.or_else(|| (names.clone().next() == Some("")).then_some(0));
        names.enumerate().map(move |(position, name)| Column {
            is_index: Some(position) == index,
            ..Column::untyped(name)
        })
    }

    pub(super) fn is_repeated_by(&self, record: &Record) -> bool {
        record.texts().map(str::trim).eq(&self.names)
    }

    /// Returns whether a record has no numbers or booleans, and repeats the ID's name or most of
    /// the names.
    pub(super) fn resembles(&self, record: &Record) -> bool {
        // Most rows need no trimming to show a number.
        if record.texts().any(|cell| cell.as_bytes().first().is_some_and(u8::is_ascii_digit)) {
            return false;
        }

        let cells = record.texts().map(str::trim);
        let is_value = |cell: &str| {
            cell.starts_with(|c: char| c.is_ascii_digit() || c == '-' || c == '.')
                || ["true", "false"].iter().any(|word| word.eq_ignore_ascii_case(cell))
        };
        if cells.clone().any(is_value) {
            return false;
        }

        let is_id = |index| {
            cells
                .clone()
                .nth(index)
                .is_some_and(|cell| cell.eq_ignore_ascii_case(&self.names[index]))
        };
        let repeated_names: BTreeSet<&str> =
            cells.clone().filter(|cell| self.name_set.contains(*cell)).collect();
        self.id_index.is_some_and(is_id)
            || (repeated_names.len() >= 2 && repeated_names.len() * 2 > record.len())
    }
}
