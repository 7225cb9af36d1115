//! Finds the file of `--test-data`, and reads its columns and labels.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

use runyard_errors::{CliError, CliErrorKind, ErrorContext as _, Result};
use runyard_output::escape_controls;
use runyard_tables::{
    Cell, Column, Position, ReadOptions, RowSink, Stop, TableFile, TableFormat,
    without_compression_suffix,
};
use runyard_text::shell_quote_if_needed;

/// Returns `path`, which is relative to the current directory, relative to `root`.
///
/// # Errors
/// Fails if it is outside `root`, or its name is not that of a format which the script reads.
pub(super) fn locate(root: &Path, path: &Path) -> Result<String> {
    let shown = escape_controls(&path.display().to_string());
    let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let is_readable = matches!(
        TableFormat::of_path(name),
        Some(TableFormat::Csv | TableFormat::Tsv | TableFormat::JsonLines)
    );
    if !is_readable || without_compression_suffix(name) != name {
        return Err(CliError::usage(format!(
            "the test data `{shown}` is no .csv, .tsv or .jsonl file"
        ))
        .help(
            "convert it; for images or other files, list their paths and labels in such a file",
        ));
    }

    // Links are followed last, because one in the repository may lead to data elsewhere.
    let absolute = std::env::current_dir().unwrap_or_default().join(path);
    let resolved = absolute.parent().and_then(|dir| fs_err::canonicalize(dir).ok());
    let mut spellings =
        [without_dots(&absolute)].into_iter().chain(resolved.map(|it| it.join(name)));
    let inner = spellings.find_map(|it| Some(it.strip_prefix(root).ok()?.to_str()?.to_owned()));
    inner.ok_or_else(|| {
        let link = root.join(name).display().to_string();
        let target = without_dots(&absolute).display().to_string();
        CliError::usage(format!("the test data `{shown}` is outside the pipeline's directory"))
            .help(escape_controls(&format!(
                "copy it there, or link it with `ln -s {} {}`, and name that path",
                shell_quote_if_needed(&target),
                shell_quote_if_needed(&link)
            )))
    })
}

fn without_dots(path: &Path) -> PathBuf {
    let mut plain = PathBuf::new();
    for component in path.components() {
        if component == Component::ParentDir {
            plain.pop();
        } else {
            plain.push(component);
        }
    }
    plain
}

/// The contents of the test data.
pub(super) struct TestData {
    path: String,
    bytes: Vec<u8>,
    pub(super) columns: Vec<String>,
}

impl TestData {
    /// # Errors
    /// Fails unless `bytes` are a table with at least one row.
    pub(super) fn parse(path: &str, bytes: Vec<u8>) -> Result<Self> {
        let mut data = Self { path: path.to_owned(), bytes, columns: Vec::new() };
        let table = data.scan(None)?;
        if table.rows == 0 {
            return Err(CliError::usage(escape_controls(&format!("`{path}` has no examples")))
                .help("give it a header, and one row for each example"));
        }
        data.columns = table.columns;
        Ok(data)
    }

    /// Returns the distinct labels in `column`.
    ///
    /// # Errors
    /// Fails if there is no such column, or it is empty.
    pub(super) fn labels(&self, column: &str) -> Result<BTreeSet<String>> {
        let labels = self.scan(Some(column))?.labels;
        if labels.is_empty() {
            let problem = format!("`{}` has no column `{column}` with labels", self.path);
            let help = format!("its columns are: {}", self.column_list());
            return Err(CliError::usage(escape_controls(&problem)).help(escape_controls(&help)));
        }
        Ok(labels)
    }

    /// Lists the columns. Of many, it keeps the first and the last, where labels usually are.
    pub(super) fn column_list(&self) -> String {
        const END_COLUMNS: usize = 15;

        let names =
            Vec::from_iter(self.columns.iter().filter(|it| !it.is_empty()).map(String::as_str));
        if names.len() <= 2 * END_COLUMNS {
            return names.join(", ");
        }
        [&names[..END_COLUMNS], &["…"], &names[names.len() - END_COLUMNS..]].concat().join(", ")
    }

    fn scan<'a>(&self, label_column: Option<&'a str>) -> Result<LabelSink<'a>> {
        let mut sink = LabelSink { label_column, ..LabelSink::default() };
        let name = self.path.rsplit('/').next().unwrap_or_default();
        runyard_tables::read(name, TableFile::Memory(&self.bytes), ReadOptions::DATA, &mut sink)
            .context(CliErrorKind::Usage, || {
                escape_controls(&format!("cannot read `{}`", self.path))
            })?;
        Ok(sink)
    }
}

#[derive(Default)]
struct LabelSink<'a> {
    label_column: Option<&'a str>,
    columns: Vec<String>,
    labels: BTreeSet<String>,
    rows: u64,
}

impl RowSink for LabelSink<'_> {
    fn add_column(&mut self, column: Column<'_>) -> Result<bool, Stop> {
        let name = column.name.trim();
        self.columns.push(name.to_owned());
        Ok(Some(name) == self.label_column && !name.is_empty())
    }

    fn start_row(&mut self, _: Position) -> Result<(), Stop> {
        self.rows += 1;
        Ok(())
    }

    fn cell(&mut self, _: usize, cell: Cell<'_>) -> Result<(), Stop> {
        let text = cell.text.trim();
        // The script skips a repeated header.
        if !text.is_empty() && Some(text) != self.label_column {
            self.labels.insert(text.to_owned());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_come_from_the_named_column() {
        for (path, text) in [
            ("a.csv", "\u{feff}x;y\r\n1;2,5\r\n3;4\r\n"),
            ("a.jsonl", "{\"x\": 1, \"y\": 2.5}\n{\"x\": 3, \"y\": 4}\n"),
        ] {
            let data = TestData::parse(path, text.into()).expect("is a table");
            assert_eq!(Vec::from_iter(data.labels("y").expect("exists")), ["2.5", "4"], "{path}");
            assert!(data.labels("Y").is_err() && data.column_list() == "x, y", "{path}");
        }
        assert!(TestData::parse("a.csv", "x,y\n".into()).is_err());
    }

    #[test]
    fn test_data_is_a_text_table_in_the_directory() {
        let locate = |path: &str| locate(Path::new("/repo"), Path::new(path)).ok();
        assert_eq!(locate("/repo/src/../data/./test.CSV").as_deref(), Some("data/test.CSV"));
        for path in ["/repo/../test.csv", "/repo/a.parquet", "/repo/a.csv.gz", "/repo/images"] {
            assert_eq!(locate(path), None, "{path}");
        }
    }
}
