//! Converts the sample files written by lm-evaluation-harness into results tables.
//!
//! In the harness, a *task* is a benchmark, a *document* is an example, and a *filter* is one way
//! of extracting the answer from the model's output.

use std::collections::{BTreeMap, BTreeSet};

use super::cell::{Cell, CellKind};
use super::error::{ResultsError, format_first_five_ids};
use super::raw::{RawColumn, RawTable};
use super::roles::Role;

/// The name of the ID column in the output of [`tables`].
pub(crate) const ID: &str = "example_id";
const LOG_LIKELIHOOD: &str = "log_likelihood";
pub(super) const PERPLEXITY_ADVICE: &str = "lm-evaluation-harness writes each document's \
    log-likelihood under perplexity and bits_per_byte; check `log_likelihood` instead, for which \
    higher is better. A perplexity of at most P is a mean log-likelihood of at least -ln(P); word and \
    byte perplexities also divide by the length";

/// Extracts the task name from a `samples_<task>_<time>.jsonl` path in any directory.
pub(crate) fn task_of_file(file: &str) -> Option<&str> {
    let name = file.rsplit('/').next()?;
    let stem = name.strip_prefix("samples_")?.strip_suffix(".jsonl")?;
    let (task, time) = stem.rsplit_once('_')?;
    let date: Vec<u8> = time.bytes().take(5).collect();
    let is_time = date.len() == 5 && date[..4].iter().all(u8::is_ascii_digit) && date[4] == b'-';
    (is_time && !task.is_empty()).then_some(task)
}

/// Returns whether the harness computes this metric from the log-likelihoods of all documents.
pub(super) fn is_perplexity(name: &str) -> bool {
    let names = ["perplexity", "word_perplexity", "byte_perplexity", "bits_per_byte"];
    names.contains(&without_filter(name))
}

pub(super) fn is_log_likelihood(name: &str) -> bool {
    without_filter(name) == LOG_LIKELIHOOD
}

fn without_filter(name: &str) -> &str {
    name.split_once(',').map_or(name, |(name, _)| name)
}

/// Converts each task's file into its own table. IDs have the form `task/doc_id`. Metrics are named
/// `name,filter`, because the harness writes one row per filter.
pub(crate) fn tables(files: Vec<(String, RawTable)>) -> Result<Vec<RawTable>, ResultsError> {
    let mut file_by_task = BTreeMap::new();
    let mut tables = Vec::new();
    for (task, raw) in files {
        // The tasks of a Runyard matrix may each run a part of one harness task, or one seed.
        if let Some(first) =
            file_by_task.insert((task.clone(), raw.matrix_axes.clone()), raw.file.clone())
        {
            // Two runs of one task, whose file names differ in their time.
            return Err(ResultsError::TwoTimes { task, first, second: raw.file });
        }
        tables.push(table(&task, raw)?);
    }
    Ok(tables)
}

/// Builds one row per document, with the metrics of all its filters.
fn table(task: &str, mut raw: RawTable) -> Result<RawTable, ResultsError> {
    replace_perplexity_columns(&mut raw);

    let is_metric = |name: &str, cells: &RawColumn| {
        Role::from_key(name).is_none()
            && !["target", "doc_hash", "prompt_hash"].contains(&name)
            && !name.starts_with("doc.")
            && cells.iter().filter(|cell| !cell.is_blank()).any(|cell| cell.number().is_some())
    };
    let is_used =
        |name: &str| !matches!(name, "doc_id" | "filter") && !name.starts_with("arguments.");
    let used_columns = raw.columns.iter().filter(|(name, _)| is_used(name));
    let columns: Vec<_> =
        used_columns.map(|(name, cells)| (name, cells, is_metric(name, cells))).collect();

    let mut table = RawTable::new(&raw.file);
    for (id, filters) in documents(&raw)? {
        let id = format!("{task}/{id}");
        let text = |name: &str, text| (name.to_owned(), Cell::new(CellKind::Text, text));
        let mut row = BTreeMap::from([text(ID, &id), text("task", task)]);
        for (filter, index) in filters {
            for (name, cells, is_metric) in &columns {
                let cell = cells.get(index);
                if cell.kind == CellKind::Null {
                    continue;
                }
                let has_filter = *is_metric && !filter.is_empty();
                let key = if has_filter { format!("{name},{filter}") } else { (*name).clone() };
                let stored_cell = row.entry(key).or_insert(cell);
                if *name == "error" && !stored_cell.marks_error() {
                    *stored_cell = cell;
                }
            }
        }
        table.push_row(row)?;
    }

    table.warnings = raw.warnings;
    table.matrix_axes = raw.matrix_axes;
    table.finish()
}

/// Each document's row for each filter.
type Documents<'a> = BTreeMap<&'a str, BTreeMap<&'a str, usize>>;

fn documents(raw: &RawTable) -> Result<Documents<'_>, ResultsError> {
    let file = || raw.file.clone();
    let no_id = || ResultsError::NoId { file: file(), columns: raw.column_names() };
    let ids = raw.columns.get("doc_id").ok_or_else(no_id)?;
    let filters = raw.columns.get("filter");

    let mut documents = Documents::new();
    let mut duplicate_ids = BTreeSet::new();
    for (row, id) in ids.iter().map(Cell::trimmed).enumerate() {
        if id.is_empty() {
            return Err(ResultsError::BlankId {
                file: file(),
                row: row + 1,
                column: "doc_id".into(),
            });
        }
        let filter = filters.map_or("", |cells| cells.get(row).trimmed());
        if documents.entry(id).or_default().insert(filter, row).is_some() {
            duplicate_ids.insert(id);
        }
    }
    if duplicate_ids.is_empty() {
        return Ok(documents);
    }

    let remedy = match filters {
        Some(_) => "Keep one row per doc_id and filter",
        None => {
            "Older versions of lm-evaluation-harness write a row for each filter without naming it; \
             upgrade the harness, add a `filter` key, or keep the rows of one filter"
        }
    };
    let count = duplicate_ids.len();
    let ids = format_first_five_ids(duplicate_ids);
    Err(ResultsError::DuplicatesIn { count, ids, files: file(), remedy })
}

/// Replaces the perplexity columns, which hold a log-likelihood or a pair that starts with one.
fn replace_perplexity_columns(raw: &mut RawTable) {
    let names: Vec<String> =
        raw.columns.keys().filter(|name| is_perplexity(name)).cloned().collect();
    for name in names {
        let mut values = RawColumn::default();
        for cell in raw.columns[&name].iter() {
            let first = cell.text.strip_prefix('[').and_then(|pair| pair.split(',').next());
            values.push(
                first.map_or(cell, |text| Cell::new(CellKind::Untyped, text.trim_matches('"'))),
            );
        }

        // A task of the user's own may write real perplexities, which are positive.
        if values.iter().any(|cell| cell.lenient_number().is_some_and(|value| value < 0.0)) {
            raw.columns.remove(&name);
            raw.columns.entry(LOG_LIKELIHOOD.to_owned()).or_insert(values);
            raw.warnings.push(PERPLEXITY_ADVICE.to_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn task_name_is_parsed_from_lm_eval_sample_file_name() {
        assert_eq!(
            task_of_file("out/m/samples_gsm8k_2024-05-01T12-00-00.123456.jsonl"),
            Some("gsm8k")
        );
        assert_eq!(task_of_file("samples_arc_easy_2024-05-01T12-00-00.1.jsonl"), Some("arc_easy"));
        assert_eq!(task_of_file("samples_mine.jsonl"), None);
        assert_eq!(task_of_file("rows.jsonl"), None);
    }
}
