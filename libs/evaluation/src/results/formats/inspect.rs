//! Converts a log of Inspect AI into a results table.
//!
//! Inspect calls an example a *sample*, and each repeat of it an *epoch*. A JSON log is one object
//! with a list of samples. An `.eval` log is a zip archive of that object's parts.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use runyard_tables::{CellBuffer, Json, ZipMember, zip_members};

use super::sink::results_cell;
use super::source::Source;
use crate::results::cell::{Cell, CellKind};
use crate::results::error::{ResultsError, shorten};
use crate::results::raw::{ColumnHint, RawColumn, RawTable, check_column_name};
use crate::results::roles::Role;

/// The columns that are copied from a sample, each with its path there.
const COPIED_COLUMNS: [(&str, &[&str]); 7] = [
    ("sample", &["epoch"]),
    ("input", &["input"]),
    ("target", &["target"]),
    ("output", &["output", "completion"]),
    ("metadata", &["metadata"]),
    ("total_time", &["total_time"]),
    ("working_time", &["working_time"]),
];
/// The columns that are copied from the usage of the evaluated model, which leaves out a judge's.
const USAGE_COLUMNS: [&str; 4] = ["input_tokens", "output_tokens", "total_tokens", "total_cost"];

/// Returns whether the only value of a JSON file is a log with samples.
pub(super) fn is_json_log(log: Json<'_>) -> bool {
    log.at(&["eval", "task_id"]).is_some() && log.at(&["samples"]).is_some_and(Json::is_list)
}

pub(super) fn read_json(source: &mut Source<'_>, log: Json<'_>) -> Result<RawTable, ResultsError> {
    let mut table = LogTable::new(source, log)?;
    table.add_reductions(log.at(&["reductions"]));
    for sample in log.at(&["samples"]).into_iter().flat_map(Json::items) {
        table.add_sample(source, sample)?;
    }
    table.finish(source)
}

pub(super) fn read_archive(
    source: &mut Source<'_>,
    bytes: &[u8],
) -> Result<RawTable, ResultsError> {
    let members = zip_members(bytes).map_err(|error| source.decoding_error(error))?;
    // Inspect writes the header last.
    let header = members.get("header.json").ok_or_else(|| unfinished(source, "started"))?;
    let header = decompress(source, header)?;
    let reductions =
        members.get("reductions.json").map(|member| decompress(source, member)).transpose()?;
    let mut table = LogTable::new(source, parse_member(source, &header)?)?;
    table.add_reductions(
        reductions.as_deref().map(|bytes| parse_member(source, bytes)).transpose()?,
    );

    for (name, member) in &members {
        let Some(name) = name.strip_prefix("samples/") else { continue };
        if is_chunk(name) {
            return Err(source.error(
                "the log has chunked samples, which are not supported; use the log that `inspect eval` wrote",
            ));
        }
        if name.ends_with(".json") {
            let bytes = decompress(source, member)?;
            let sample = parse_member(source, &bytes)?;
            table.add_sample(source, sample)?;
        }
    }
    table.finish(source)
}

/// Returns whether a file lies in a folder `ID_epoch_N`. An ID may have a slash too, as in `HumanEval/0`.
fn is_chunk(name: &str) -> bool {
    name.rsplit_once("_epoch_").is_some_and(|(_, rest)| rest.contains('/'))
}

fn decompress(source: &mut Source<'_>, member: &ZipMember<'_>) -> Result<Vec<u8>, ResultsError> {
    let bytes = member.decompress(source.read_options().decompressed_bytes_max);
    let bytes = bytes.map_err(|error| source.decoding_error(error))?;
    source.used.decompressed_bytes += bytes.len() as u64;
    Ok(bytes)
}

fn parse_member<'a>(source: &Source<'_>, bytes: &'a [u8]) -> Result<Json<'a>, ResultsError> {
    let json = std::str::from_utf8(bytes).ok().and_then(Json::parse);
    json.ok_or_else(|| source.error("the archive holds invalid JSON; run the evaluation again"))
}

/// `inspect eval` exits with 0 after a failure, and its log then has only some of the samples.
fn unfinished(source: &Source<'_>, status: &str) -> ResultsError {
    source.error(format!(
        "Inspect did not finish this evaluation (its status is `{}`); fix the cause that \
         `inspect view` shows, and remove the logs of failed attempts",
        shorten(status)
    ))
}

/// The rows of one log so far.
struct LogTable<'a> {
    task: String,
    model: String,
    table: RawTable,
    score_columns: BTreeSet<String>,
    /// By sample ID, the scores that combine its epochs otherwise than by their mean, with their names.
    reduced_scores: BTreeMap<String, Vec<(Rc<str>, Json<'a>)>>,
}

/// Each column's kind of cell and text.
type Row = BTreeMap<String, (CellKind, String)>;

impl<'a> LogTable<'a> {
    fn new(source: &Source<'_>, header: Json<'_>) -> Result<Self, ResultsError> {
        let status = text_at(header, &["status"]);
        if status != "success" {
            return Err(unfinished(source, &status));
        }

        let mut table = RawTable::new(source.file);
        table.hints.extend(["input", "output"].map(|name| (name.into(), ColumnHint::Metadata)));

        let [task, model] = ["task", "model"].map(|key| text_at(header, &["eval", key]));
        Ok(Self {
            task,
            model,
            table,
            score_columns: BTreeSet::new(),
            reduced_scores: BTreeMap::new(),
        })
    }

    /// Keeps the results of reducers such as `pass_at_2`, which become the columns `SCORER.REDUCER`.
    fn add_reductions(&mut self, reductions: Option<Json<'a>>) {
        for reduction in reductions.into_iter().flat_map(Json::items) {
            let [scorer, reducer] = ["scorer", "reducer"].map(|key| text_at(reduction, &[key]));
            if matches!(reducer.as_str(), "" | "mean") {
                continue;
            }

            let name: Rc<str> = format!("{scorer}.{reducer}").into();
            self.table.warnings.push(format!(
                "`{}` is the mean of an example's epochs; for Inspect's reducer, check `{}`",
                shorten(&scorer),
                shorten(&name)
            ));
            for score in reduction.at(&["samples"]).into_iter().flat_map(Json::items) {
                let scores = self.reduced_scores.entry(text_at(score, &["sample_id"])).or_default();
                scores.push((Rc::clone(&name), score));
            }
        }
    }

    fn add_sample(
        &mut self,
        source: &mut Source<'_>,
        sample: Json<'_>,
    ) -> Result<(), ResultsError> {
        let id = text_at(sample, &["id"]);
        let mut row = Row::new();
        row.insert("id".into(), (CellKind::Text, format!("{}/{id}", self.task)));
        row.insert("task".into(), (CellKind::Text, self.task.clone()));
        row.extend(COPIED_COLUMNS.map(|(name, path)| (name.into(), owned_cell(sample.at(path)))));
        let usage = sample.at(&["model_usage", &self.model]);
        for name in USAGE_COLUMNS {
            row.insert(name.into(), owned_cell(usage.and_then(|usage| usage.at(&[name]))));
        }

        let scores = Vec::from_iter(sample.at(&["scores"]).into_iter().flat_map(Json::entries));
        // With `score_on_error`, Inspect counts the scores of a sample that has failed.
        if scores.is_empty() && sample.at(&["error"]).is_some() {
            let message = format!("failed: {}", text_at(sample, &["error", "message"]));
            row.insert("error".into(), (CellKind::Text, message));
        }
        let reduced = self.reduced_scores.get(&id).into_iter().flatten();
        let reduced = reduced.map(|(name, score)| (&**name, *score));
        for (scorer, score) in scores.iter().map(|(name, score)| (&**name, *score)).chain(reduced) {
            check_column_name(source.file, scorer)?;
            let Some(value) = score.at(&["value"]) else { continue };
            let parts = value.entries().map(|(key, part)| (format!("{scorer}.{key}"), part));
            for (name, value) in
                parts.chain((!value.is_object()).then(|| (scorer.to_owned(), value)))
            {
                let is_taken = row.contains_key(&name) || Role::is_conventional_name(&name);
                let name = if is_taken { format!("scores.{name}") } else { name };
                self.score_columns.insert(name.clone());
                row.insert(name, score_cell(value));
                source.check_table_size(self.table.rows, self.score_columns.len())?;
            }
        }

        row.retain(|_, (kind, _)| *kind != CellKind::Null);
        source.add_text_bytes(row.values().map(|(_, text)| text.len()).sum())?;
        self.table.push_row(row.iter().map(|(name, (kind, text))| (name, Cell::new(*kind, text))))
    }

    /// Leaves unscored epochs out of their example's mean, as Inspect does. An example without any
    /// score has a missing value.
    fn finish(self, source: &Source<'_>) -> Result<RawTable, ResultsError> {
        if self.table.rows == 0 {
            return Err(source.error("the log has no samples; remove `--no-log-samples`"));
        }

        let mut table = self.table.finish()?;
        for name in self.score_columns {
            let Some(scores) = table.columns.get(&name) else { continue };
            let id = |row| table.cell("id", row).text;
            let rows_with_score = (0..table.rows).filter(|row| !scores.get(*row).is_blank());
            let scored_ids: BTreeSet<&str> = rows_with_score.map(id).collect();
            let cell = |row| match scores.get(row) {
                score if !score.is_blank() => score,
                _ if scored_ids.contains(id(row)) && table.cell("error", row).is_blank() => {
                    Cell::null()
                }
                _ => Cell::new(CellKind::Number, "NaN"),
            };
            let cells: RawColumn = (0..table.rows).map(cell).collect();
            table.insert_sparse_column(name, cells);
        }
        Ok(table)
    }
}

fn text_at(object: Json<'_>, path: &[&str]) -> String {
    object.at(path).map(Json::string).unwrap_or_default().into_owned()
}

fn owned_cell(value: Option<Json<'_>>) -> (CellKind, String) {
    let mut buffer = CellBuffer::default();
    let Some(value) = value else { return (CellKind::Null, String::new()) };
    let cell = results_cell(value.cell(&mut buffer));
    (cell.kind, cell.text.to_owned())
}

/// Converts a grade like Inspect's `value_to_float`, except that unknown text does not become 0.
fn score_cell(value: Json<'_>) -> (CellKind, String) {
    let (kind, text) = owned_cell(Some(value));
    let number = match (text.as_str(), text.to_ascii_lowercase().as_str()) {
        ("C", _) | (_, "yes" | "true") => "1",
        ("P", _) => "0.5",
        ("I" | "N", _) | (_, "no" | "false") => "0",
        ("NaN", _) => return owned_cell(None),
        _ => return (kind, text),
    };
    (CellKind::Number, number.to_owned())
}
