//! Parses results files by type and merges them into one table.

use super::aggregate::aggregate;
use super::error::ResultsError;
use super::flat::{self, FlatMetrics};
use super::formats::{self, LimitUsage, ParsedFile, Source};
use super::lm_eval;
use super::options::ResultsOptions;
use super::table::Table;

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
/// If there are rows, flat metrics files are left out with a warning.
pub fn parse(files: &[(&str, &[u8])], options: &ResultsOptions) -> Result<Results, ResultsError> {
    parse_parts(&[ResultsPart { files, axes: &[] }], options)
}

/// Parses the results of a matrix evaluation, and joins them by example ID.
pub fn parse_parts(
    parts: &[ResultsPart<'_>],
    options: &ResultsOptions,
) -> Result<Results, ResultsError> {
    let mut tables = Vec::new();
    let mut lm_eval_samples = Vec::new();
    let mut flat_files = Vec::new();
    let mut limit_usage = LimitUsage::default();
    for part in parts {
        // If one task wrote nothing, the other tasks' examples must not pass for the whole
        // evaluation.
        if part.files.is_empty() {
            return Err(ResultsError::NoFile);
        }
        for &(file, bytes) in part.files {
            match formats::read(&mut Source { file, options, used: &mut limit_usage }, bytes)? {
                ParsedFile::Flat(flat) => flat_files.push((file, flat)),
                ParsedFile::Rows(mut raw) => {
                    raw.matrix_axes = part.axes.to_vec();
                    let task = lm_eval::task_of_file(formats::without_gzip_suffix(file));
                    match task {
                        Some(task) if options.id.is_none() => {
                            lm_eval_samples.push((task.to_owned(), raw))
                        }
                        _ => tables.push(raw),
                    }
                }
            }
        }
    }

    tables.extend(lm_eval::tables(lm_eval_samples)?);
    let Some(first_table) = tables.first_mut() else {
        return flat::merge(&flat_files).map(Results::Flat);
    };
    first_table.warnings.extend(flat_files.iter().map(|(file, flat)| flat.left_out_warning(file)));
    aggregate(tables, options).map(Results::Rows)
}

/// The results files of one task of an evaluation.
#[derive(Debug, Clone, Copy)]
pub struct ResultsPart<'a> {
    /// Pairs of name and contents, as for [`parse`]. Names must differ between parts.
    pub files: &'a [(&'a str, &'a [u8])],
    /// The task's matrix axes and their values. Each becomes a column that its files lack.
    pub axes: &'a [(String, String)],
}
