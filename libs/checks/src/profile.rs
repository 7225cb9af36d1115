//! The facts about one file's columns from which checks are decided.

mod allowed_values;
mod column;
mod request;
mod sink;

use std::collections::BTreeSet;

use runyard_tables::{Contents, LeftOutReason, Note, RowSink, TableError, TableFormat};

pub(crate) use self::column::ColumnProfile;
pub(crate) use self::request::{ProfileRequest, is_compared, named_columns};
use self::sink::ProfileSink;
use crate::drift::TableDistribution;
use crate::files::DataFile;
use crate::value::folded_name;
use crate::wording::quoted_list;

/// Maximum number of a file's columns that a message lists.
const LISTED_COLUMNS_MAX: usize = 12;

#[derive(Debug)]
pub(crate) struct TableProfile<'a> {
    pub(crate) rows: u64,
    /// All columns in the reader's order. Only the requested ones have facts about their values.
    pub(crate) columns: Vec<ColumnProfile<'a>>,
    /// What the reader skipped or guessed, and other oddities of the file.
    pub(crate) notes: Vec<Note>,
    /// The folded names by which the reader told a JSON table from settings. A second read needs the same.
    pub(crate) expected_names: BTreeSet<String>,
    /// Whether a header or a schema names the columns. In JSON, a column is absent where it is null.
    has_schema: bool,
    /// Whether more distributions were requested than a table can hold.
    has_omitted_distributions: bool,
}

#[derive(Debug)]
pub(crate) enum FileProfile<'a> {
    Table(TableProfile<'a>),
    LeftOut(LeftOutReason),
}

/// Reads `file` once, and examines the columns that `request` asks for.
pub(crate) fn read_profile<'a>(
    file: &DataFile,
    request: &ProfileRequest<'a>,
) -> Result<FileProfile<'a>, TableError> {
    profile_with(|sink| file.read(sink), request)
}

/// Like [`read_profile`], for the table that `read` delivers.
pub(crate) fn profile_with<'a>(
    read: impl FnOnce(&mut dyn RowSink) -> Result<Contents, TableError>,
    request: &ProfileRequest<'a>,
) -> Result<FileProfile<'a>, TableError> {
    let mut sink = ProfileSink::new(request);
    let report = match read(&mut sink)? {
        Contents::Table(report) => report,
        Contents::LeftOut(reason) => return Ok(FileProfile::LeftOut(reason)),
    };

    let mut notes = report.notes;
    notes.extend(sink.total_row_note());
    sink.columns.iter_mut().for_each(ColumnProfile::finish);
    Ok(FileProfile::Table(TableProfile {
        rows: report.rows,
        columns: sink.columns,
        notes,
        expected_names: request.named.clone(),
        has_schema: !matches!(report.format, TableFormat::Json | TableFormat::JsonLines),
        has_omitted_distributions: sink.has_omitted_distributions,
    }))
}

impl TableProfile<'_> {
    pub(crate) fn has_column(&self, name: &str) -> bool {
        let folded = folded_name(name);
        self.columns.iter().any(|column| folded_name(&column.name) == folded)
    }

    /// Returns the index of the column with exactly this name, or else with this name in another
    /// case. The error continues a sentence that starts with the column.
    pub(crate) fn find_column(&self, name: &str) -> Result<usize, String> {
        let indexes_where = |is_match: &dyn Fn(&str) -> bool| -> Vec<usize> {
            (0..self.columns.len()).filter(|index| is_match(&self.columns[*index].name)).collect()
        };
        let mut indexes = indexes_where(&|other| other == name);
        if indexes.is_empty() {
            let folded = folded_name(name);
            indexes = indexes_where(&|other| folded_name(other) == folded);
        }

        match indexes[..] {
            [index] => Ok(index),
            [] if self.columns.is_empty() => Err("is missing; the file has no columns".to_owned()),
            [] => {
                let names = self.columns.iter().map(|column| &column.name);
                Err(format!("is missing; the file has {}", quoted_list(names, LISTED_COLUMNS_MAX)))
            }
            _ => Err("appears twice".to_owned()),
        }
    }

    /// Returns the distributions of the requested columns for whose names `is_wanted` is true.
    pub(crate) fn distribution(&self, is_wanted: impl Fn(&str) -> bool) -> TableDistribution {
        let columns = self.columns.iter().filter_map(|column| {
            let distribution = column.distribution.as_ref().filter(|_| is_wanted(&column.name))?;
            Some((column.name.clone(), distribution.clone()))
        });

        let mut table = TableDistribution::new(self.rows, self.has_schema, columns.collect());
        table.has_omitted_columns |= self.has_omitted_distributions;
        table
    }
}
