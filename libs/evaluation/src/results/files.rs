//! Parses results files by type and merges them into one table.

use serde_json::Value;

use super::aggregate::aggregate;
use super::error::ResultsError;
use super::flat::FlatMetrics;
use super::lm_eval;
use super::options::ResultsOptions;
use super::raw::RawTable;
use super::table::Table;
use super::{csv, json};

/// The results that an evaluation produced.
#[derive(Debug, Clone, PartialEq)]
#[expect(clippy::large_enum_variant, reason = "a decision has at most three of these")]
pub enum Results {
    /// One row per example.
    Rows(Table),
    /// Aggregate numbers only.
    Flat(FlatMetrics),
}

/// Parses results files, given as pairs of name and contents. Names are relative paths; they
/// determine the file type and appear in messages. Rows from all files are merged into one table.
/// Flat metrics files are ignored if there are rows, which carry more information.
pub fn parse(files: &[(&str, &[u8])], options: &ResultsOptions) -> Result<Results, ResultsError> {
    parse_parts(&[ResultsPart { files, axes: &[] }], options)
}

/// Parses the results of a matrix evaluation, and joins them by example ID.
pub fn parse_parts(
    parts: &[ResultsPart<'_>],
    options: &ResultsOptions,
) -> Result<Results, ResultsError> {
    let (mut tables, mut samples, mut flats) = (Vec::new(), Vec::new(), Vec::new());
    for part in parts {
        for (name, bytes) in part.files {
            match read(name, bytes)? {
                ParsedFile::Flat(flat) => flats.push(flat),
                ParsedFile::Rows(mut raw) => {
                    raw.axes = part.axes.to_vec();
                    match lm_eval::task(name).filter(|_| options.id.is_none()) {
                        Some(task) => samples.push((task.to_owned(), raw)),
                        None => tables.push(raw),
                    }
                }
            }
        }
    }
    tables.extend(lm_eval::tables(samples)?);
    if !tables.is_empty() {
        return aggregate(tables, options).map(Results::Rows);
    }
    let mut all = FlatMetrics::default();
    for flat in flats {
        all.values.extend(flat.values);
        all.not_finite.extend(flat.not_finite);
    }
    if all == FlatMetrics::default() {
        return Err(ResultsError::NoFile);
    }
    Ok(Results::Flat(all))
}

/// The results files of one task of an evaluation.
#[derive(Debug, Clone, Copy)]
pub struct ResultsPart<'a> {
    /// Pairs of name and contents, as for [`parse`]. Names must differ between parts.
    pub files: &'a [(&'a str, &'a [u8])],
    /// The task's matrix axes and their values. Each becomes a column that its files lack.
    pub axes: &'a [(String, String)],
}

enum ParsedFile {
    Rows(RawTable),
    Flat(FlatMetrics),
}

fn read(name: &str, bytes: &[u8]) -> Result<ParsedFile, ResultsError> {
    let kind = |hint| ResultsError::Kind { file: name.to_owned(), hint };
    let extension = name.rsplit_once('.').map_or("", |(_, extension)| extension);
    match extension.to_ascii_lowercase().as_str() {
        "csv" => csv::read(name, bytes).map(ParsedFile::Rows),
        "jsonl" | "ndjson" => json::read_lines(name, bytes).map(ParsedFile::Rows),
        "json" => read_json(name, bytes),
        "parquet" => {
            Err(kind("; parquet is not implemented yet: use to_csv or to_json(lines=True)"))
        }
        "tsv" => Err(kind("; separate columns with commas")),
        _ => Err(kind("")),
    }
}

fn read_json(name: &str, bytes: &[u8]) -> Result<ParsedFile, ResultsError> {
    let syntax = |line, problem| ResultsError::Syntax { file: name.to_owned(), line, problem };
    let text = std::str::from_utf8(bytes).map_err(|_| syntax(1, "invalid UTF-8".to_owned()))?;
    let value = json::parse_value(text.trim_start_matches('\u{feff}'))
        .map_err(|error| syntax(error.line() as u64, format!("invalid JSON: {error}")))?;
    let Value::Object(object) = value else {
        return Err(syntax(
            1,
            "expected a JSON object; for rows, write one object per line to a .jsonl file".into(),
        ));
    };
    if let Some(table) = json::read_split(name, &object) {
        return table.map(ParsedFile::Rows);
    }
    FlatMetrics::of(&object).map(ParsedFile::Flat).ok_or_else(|| {
        syntax(
            1,
            "expected metrics (names with numeric values) or a table (`columns` and `data`)".into(),
        )
    })
}
