//! Reads the `metadata.csv` with which Hugging Face's `datasets` lists and labels a folder's files.

use std::collections::BTreeMap;
use std::path::Path;

use runyard_checks::DataFile;
use runyard_tables::{CellKind, quote_cell};

use crate::error::ExamplesError;
use crate::example::{LABEL, Value};
use crate::reader::ExampleReader;
use crate::table::rows::{RawCell, read_rows};

const TABLE_NAMES: [&str; 3] = ["metadata.csv", "metadata.jsonl", "metadata.parquet"];

/// What a folder's metadata files say. Paths start at that folder.
#[derive(Default)]
pub(crate) struct Metadata {
    pub(crate) tables: Vec<String>,
    /// The label of each file that they list.
    pub(crate) labels: BTreeMap<String, Value>,
}

/// Reads the metadata files among the sorted `names`. A table without `file_name` is none.
pub(crate) fn read(
    reader: &ExampleReader<'_>,
    names: &[String],
) -> Result<Metadata, ExamplesError> {
    let from = &reader.examples.from;
    let mut metadata = Metadata::default();
    for table in names {
        let (folder, name) = table.rsplit_once('/').unwrap_or(("", table));
        if !TABLE_NAMES.contains(&name) {
            continue;
        }

        let shown = format!("{from}/{table}");
        let file = DataFile { name: name.to_owned(), path: reader.require(&shown)? };
        let earlier_count = metadata.labels.len();
        read_rows((&file, &shown), None, &mut |position, cells| {
            let names_file =
                |it: &&RawCell| it.column == "file_name" || it.column.ends_with("_file_name");
            let Some(cell) = cells.iter().find(names_file) else { return Ok(()) };
            let refusal = |problem: &str| {
                ExamplesError::new(
                    format!("`{shown}`, {position}: {} {problem}", quote_cell(&cell.text)),
                    "correct the row, or name that table as the test data, with its `id`, `label` and `files`",
                )
            };
            let path = ExampleReader::path_in(folder, cell.text.trim());
            let path = path.filter(|path| names.binary_search(path).is_ok());
            let path = path.ok_or_else(|| refusal("is not in the folder"))?;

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
        if metadata.labels.len() > earlier_count {
            metadata.tables.push(table.clone());
        }
    }
    Ok(metadata)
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
