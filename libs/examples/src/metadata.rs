//! Reads the `metadata.csv` with which Hugging Face's `datasets` lists and labels a folder's files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use icu_normalizer::ComposingNormalizerBorrowed;
use runyard_checks::DataFile;
use runyard_tables::{CellKind, quote_cell};

use crate::error::ExamplesError;
use crate::example::{LABEL, Value};
use crate::reader::ExampleReader;
use crate::table::column_list;
use crate::table::files::SplitColumn;
use crate::table::rows::{RawCell, read_rows};

/// The names of the tables that list a folder's files.
pub const METADATA_NAMES: [&str; 3] = ["metadata.csv", "metadata.jsonl", "metadata.parquet"];

/// What a folder's metadata files say. Paths start at that folder.
#[derive(Default)]
pub(crate) struct Metadata {
    pub(crate) tables: Vec<String>,
    /// The label of each file that they list.
    pub(crate) labels: BTreeMap<String, Value>,
    pub(crate) split_column: SplitColumn,
}

/// Reads the metadata files among the sorted `names`.
pub(crate) fn read(
    reader: &ExampleReader<'_>,
    names: &[String],
) -> Result<Metadata, ExamplesError> {
    let from = &reader.examples.from;
    let mut metadata = Metadata::default();
    let mut base_names: BTreeSet<&str> = names.iter().map(|name| base_name(name)).collect();
    // An ID is often a file's name without the extension. A number alone may be anything.
    let stems = names.iter().filter_map(|name| Some(base_name(name).rsplit_once('.')?.0));
    base_names.extend(stems.filter(|stem| stem.contains(char::is_alphabetic)));
    for table in names {
        let (folder, name) = table.rsplit_once('/').unwrap_or(("", table));
        if !METADATA_NAMES.contains(&name) {
            continue;
        }

        let shown = format!("{from}/{table}");
        let file = DataFile { name: name.to_owned(), path: reader.require(&shown)? };
        let (mut columns, mut lists_files, mut is_about_files) = (None, false, false);
        read_rows((&file, &shown), None, &mut |position, cells| {
            columns.get_or_insert_with(|| {
                column_list(&cells.iter().map(|it| it.column.as_str()).collect::<Vec<_>>())
            });
            let names_file =
                |it: &&RawCell| it.column == "file_name" || it.column.ends_with("_file_name");
            let Some(cell) = cells.iter().find(names_file) else {
                is_about_files |= cells.iter().any(|it| {
                    it.column.eq_ignore_ascii_case(LABEL)
                        || base_names.contains(base_name(it.text.trim()))
                });
                return Ok(());
            };
            lists_files = true;
            metadata.split_column.observe(cells);
            let refusal = |problem: &str| {
                ExamplesError::new(
                    format!("`{shown}`, {position}: {} {problem}", quote_cell(&cell.text)),
                    "correct the row, or name that table as the test data, with its `id`, `label` and `files`",
                )
            };
            let path = ExampleReader::path_in(folder, cell.text.trim());
            let path = path.ok_or_else(|| refusal("is not in the folder"))?;
            if names.binary_search(&path).is_err() {
                let nfc = ComposingNormalizerBorrowed::new_nfc();
                let composed = nfc.normalize(&path);
                return Err(if names.iter().any(|name| nfc.normalize(name) == composed) {
                    let remedy = "give the table and the files' names the same form, such as NFC; macOS may write NFD".to_owned();
                    ExamplesError {
                        remedy,
                        ..refusal("differs from its file's name in Unicode normalization")
                    }
                } else {
                    refusal("is not in the folder")
                });
            }

            // The script of a metric may expect a subfolder's name, which is no label here.
            let is_in_subfolder = Path::new(&path).components().count() > 1;
            let needs_label = reader.metric_with_labels().is_some()
                || reader.examples.metric.is_some() && is_in_subfolder;
            let label = cells.iter().find(|it| it.column == LABEL).map_or(Value::Missing, label_of);
            if needs_label && label == Value::Missing {
                return Err(refusal(
                    "has no `label`, and beside this file subfolders are no classes",
                ));
            }
            match metadata.labels.insert(path, label.clone()) {
                Some(earlier) if earlier != label => Err(refusal("has a second label")),
                _ => Ok(()),
            }
        })?;
        if !lists_files {
            // A table about something else is left out like any other file.
            if columns.is_some() && !is_about_files {
                continue;
            }
            let found = columns
                .map_or_else(|| "it has no rows".to_owned(), |it| format!("its columns are {it}"));
            return Err(ExamplesError::new(
                format!("`{shown}` lists no files in a column `file_name`: {found}"),
                "give the column of paths that name in the first line, or name that table as the test \
                 data; if it has no labels, rename or remove it",
            ));
        }
        metadata.tables.push(table.clone());
    }
    Ok(metadata)
}

pub(crate) fn base_name(path: &str) -> &str {
    path.rsplit(['/', '\\']).next().unwrap_or(path)
}

fn label_of(cell: &RawCell) -> Value {
    match (cell.kind, cell.text.trim()) {
        (CellKind::Null, _) | (_, "") => Value::Missing,
        (CellKind::Nested | CellKind::Number | CellKind::Bool, text) => {
            Value::Json(text.to_owned())
        }
        (_, text) => Value::Text(text.to_owned()),
    }
}
