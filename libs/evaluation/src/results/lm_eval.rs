//! Converts the sample files written by lm-evaluation-harness into results tables.

use std::collections::BTreeMap;

use super::cell::{Cell, CellKind};
use super::error::ResultsError;
use super::raw::RawTable;

/// The name of the ID column in the output of [`tables`].
pub(crate) const ID: &str = "example_id";

/// Extracts the task name from a `samples_<task>_<time>.jsonl` path in any directory.
pub(crate) fn task(file: &str) -> Option<&str> {
    let name = file.rsplit('/').next()?;
    let stem = name.strip_prefix("samples_")?.strip_suffix(".jsonl")?;
    let (task, time) = stem.rsplit_once('_')?;
    let date: Vec<u8> = time.bytes().take(5).collect();
    let is_time = date.len() == 5 && date[..4].iter().all(u8::is_ascii_digit) && date[4] == b'-';
    (is_time && !task.is_empty()).then_some(task)
}

/// Converts each task's file into its own table. IDs have the form `task/doc_id`. Metrics are named
/// `name,filter`, because the harness writes one row per filter.
pub(crate) fn tables(files: Vec<(String, RawTable)>) -> Result<Vec<RawTable>, ResultsError> {
    let mut seen: BTreeMap<String, String> = BTreeMap::new();
    let mut tables = Vec::new();
    for (task, raw) in files {
        if let Some(first) = seen.insert(task.clone(), raw.file.clone()) {
            return Err(ResultsError::TwoTimes { task, first, second: raw.file });
        }
        let mut table = RawTable::new(&raw.file);
        for (id, row) in task_rows(&task, &raw)? {
            table.push_row(
                row.into_iter().chain([(ID.to_owned(), Cell::new(CellKind::Text, &id))]),
            )?;
        }
        (table.warnings, table.axes) = (raw.warnings, raw.axes);
        tables.push(table.finish()?);
    }
    Ok(tables)
}

/// Builds one row per document, with the metrics of all its filters.
fn task_rows<'a>(
    task: &'a str,
    raw: &'a RawTable,
) -> Result<Vec<(String, BTreeMap<String, Cell<'a>>)>, ResultsError> {
    let ids = raw.columns.get("doc_id").ok_or_else(|| ResultsError::NoId {
        file: raw.file.clone(),
        columns: raw.column_names(),
    })?;
    let mut rows: BTreeMap<usize, BTreeMap<String, Cell<'a>>> = BTreeMap::new();
    let mut first_of: BTreeMap<&str, usize> = BTreeMap::new();
    let mut twice = Vec::new();
    for (index, id) in ids.iter().enumerate() {
        let at = *first_of.entry(id.text).or_insert(index);
        let row = rows.entry(at).or_default();
        row.insert("task".to_owned(), Cell::new(CellKind::Text, task));
        let filter = raw.columns.get("filter").map(|cells| cells.get(index));
        for (name, cells) in &raw.columns {
            let cell = cells.get(index);
            let name = match (name.as_str(), filter) {
                ("doc_id" | "filter", _) => continue,
                ("target_hash" | "target" | "error", _) => name.clone(),
                (_, Some(filter)) if !filter.is_blank() && is_metric(cell) => {
                    format!("{name},{}", filter.text)
                }
                _ => name.clone(),
            };
            if cell.kind == CellKind::Null || name == ID {
                continue;
            }
            if name.contains(',') && row.contains_key(&name) {
                twice.push(id.text.to_string());
            }
            row.insert(name, cell);
        }
    }
    if !twice.is_empty() {
        twice.dedup();
        let ids = super::error::format_first_five_ids(&twice);
        return Err(ResultsError::Duplicates { count: twice.len(), ids });
    }
    Ok(rows
        .into_iter()
        .map(|(at, row)| (format!("{task}/{}", ids.get(at).text.trim()), row))
        .collect())
}

fn is_metric(cell: Cell<'_>) -> bool {
    matches!(cell.kind, CellKind::Number | CellKind::Bool)
        || (cell.kind == CellKind::Text && cell.number().is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn task_name_is_parsed_from_lm_eval_sample_file_name() {
        assert_eq!(task("out/m/samples_gsm8k_2024-05-01T12-00-00.123456.jsonl"), Some("gsm8k"));
        assert_eq!(task("samples_arc_easy_2024-05-01T12-00-00.1.jsonl"), Some("arc_easy"));
        assert_eq!(task("samples_mine.jsonl"), None);
        assert_eq!(task("rows.jsonl"), None);
    }
}
