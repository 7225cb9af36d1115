//! Parses results files by type and merges them into one table.

use std::collections::BTreeMap;

use runyard_tables::{FileKind, without_compression_suffix};
use runyard_types::FrozenText::UnreadableRows;

use super::aggregate::aggregate;
use super::error::ResultsError;
use super::flat::{self, FlatMetrics};
use super::formats::{self, LimitUsage, ParsedFile, Source};
use super::group_table::GroupTables;
use super::id_rules::IdRules;
use super::options::ResultsOptions;
use super::raw::RawTable;
use super::row_numbers::add_row_numbers;
use super::runner::{COLUMN_DIGESTS_FILE, mark_display_columns, take_times};
use super::scores::LoneProbability;
use super::table::Table;
use super::{lm_eval, promptfoo, win_rate};

/// The results that an evaluation produced.
#[derive(Debug, Clone, PartialEq)]
#[expect(clippy::large_enum_variant, reason = "a decision has at most three of these")]
pub enum Results {
    /// One row per example.
    Rows(Table),
    /// Aggregate numbers only.
    Flat(FlatMetrics),
}

/// The part of the results that a check on one metric reads.
#[derive(Debug, Clone, Copy)]
pub(crate) enum MetricData<'a> {
    Rows(&'a Table),
    Flat(&'a FlatMetrics),
}

impl Results {
    pub(crate) fn data_for(&self, metric: &str) -> MetricData<'_> {
        match self {
            Self::Rows(table) => {
                table.totals_with(metric).map_or(MetricData::Rows(table), MetricData::Flat)
            }
            Self::Flat(flat) => MetricData::Flat(flat),
        }
    }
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
    ResultsReader::new(options).with_parts(parts)?.finish()
}

/// Parses results file by file, so that the caller need not keep their bytes.
#[derive(Debug)]
pub struct ResultsReader<'a> {
    options: &'a ResultsOptions,
    tables: Vec<RawTable>,
    /// Each with the name of its task.
    lm_eval_samples: Vec<(String, RawTable)>,
    flat_files: Vec<(String, FlatMetrics)>,
    reports: Vec<ReportRows>,
    /// Whether the task with these matrix axes wrote more than auxiliary files such as `_SUCCESS`.
    has_results: BTreeMap<Vec<(String, String)>, bool>,
    limit_usage: LimitUsage,
    /// Whether group tables and the output of promptfoo, Inspect and pairwise judges are recognized.
    /// Up to 0.3.0, none of them was.
    converts_tools: bool,
    lone_probability: LoneProbability,
    /// Whether Runyard's own runner wrote the results.
    is_from_runner: bool,
}

/// The rows in a report of promptfoo, whose totals are among the flat files. They are read only if no
/// other file has rows, because promptfoo may have written the same ones as JSON Lines too.
#[derive(Debug)]
struct ReportRows {
    file: String,
    axes: Vec<(String, String)>,
    json: String,
}

impl<'a> ResultsReader<'a> {
    pub fn new(options: &'a ResultsOptions) -> Self {
        Self {
            options,
            tables: Vec::new(),
            lm_eval_samples: Vec::new(),
            flat_files: Vec::new(),
            reports: Vec::new(),
            has_results: BTreeMap::new(),
            limit_usage: LimitUsage::default(),
            converts_tools: true,
            lone_probability: LoneProbability::Used,
            is_from_runner: false,
        }
    }

    pub(super) fn without_tool_conversion(options: &'a ResultsOptions) -> Self {
        Self { converts_tools: false, ..Self::without_lone_probability(options) }
    }

    pub(super) fn without_lone_probability(options: &'a ResultsOptions) -> Self {
        Self { lone_probability: LoneProbability::Ignored, ..Self::new(options) }
    }

    pub(super) fn with_parts(mut self, parts: &[ResultsPart<'_>]) -> Result<Self, ResultsError> {
        for part in parts {
            // If one task wrote nothing, the other tasks' examples must not pass for the whole
            // evaluation.
            if part.files.is_empty() {
                return Err(ResultsError::NoFile);
            }
            for (file, bytes) in part.files {
                self.add_file(file, bytes, part.axes)?;
            }
        }
        Ok(self)
    }

    /// Parses a file of the task with these matrix axes. See [`parse`] for its name.
    pub fn add_file(
        &mut self,
        file: &str,
        bytes: &[u8],
        axes: &[(String, String)],
    ) -> Result<(), ResultsError> {
        let has_results = self.has_results.entry(axes.to_vec()).or_default();
        if FileKind::of_path(file) == FileKind::Auxiliary {
            return Ok(());
        }
        if file.rsplit('/').next() == Some(COLUMN_DIGESTS_FILE) {
            self.is_from_runner = true;
            return Ok(());
        }

        let mut source = Source {
            file,
            options: self.options,
            used: &mut self.limit_usage,
            converts_tools: self.converts_tools,
        };
        match formats::read(&mut source, bytes)? {
            ParsedFile::Auxiliary => return Ok(()),
            ParsedFile::Flat(flat, rows) => {
                self.flat_files.push((file.to_owned(), flat));
                self.reports.extend(rows.map(|json| ReportRows {
                    file: without_compression_suffix(file).to_owned(),
                    axes: axes.to_vec(),
                    json,
                }));
            }
            ParsedFile::Rows(mut raw) => {
                raw.matrix_axes = axes.to_vec();
                take_times(&mut raw, self.options);
                match lm_eval::task_of_file(without_compression_suffix(file)) {
                    Some(task) if self.options.id.is_none() => {
                        self.lm_eval_samples.push((task.to_owned(), raw));
                    }
                    _ => self.tables.push(raw),
                }
            }
        }

        *has_results = true;
        Ok(())
    }

    /// Merges the files.
    pub fn finish(self) -> Result<Results, ResultsError> {
        self.finish_with(IdRules::Current)
    }

    pub(super) fn finish_with(self, id_rules: IdRules) -> Result<Results, ResultsError> {
        if self.has_results.values().any(|has_results| !has_results) {
            return Err(ResultsError::NoFile);
        }

        let mut tables = self.tables;
        // Release 0.2.0 did not read partitions, and its decisions record the cells that it read.
        if id_rules == IdRules::Current {
            tables.iter_mut().for_each(|table| formats::add_partitions(table, self.options));
        }
        tables.extend(lm_eval::tables(self.lm_eval_samples)?);
        let mut group_tables = GroupTables::default();
        if self.converts_tools {
            group_tables = GroupTables::take_from(&mut tables, self.options)?;
            promptfoo::convert(&mut tables, self.options);
            win_rate::add_columns(&mut tables);
        }
        add_row_numbers(&mut tables, self.options)?;
        let is_from_runner = self.is_from_runner;
        let (retried_rows, failure_bursts) =
            if is_from_runner { mark_display_columns(&mut tables) } else { (0, 0) };

        let (names, metrics): (Vec<String>, Vec<FlatMetrics>) = self.flat_files.into_iter().unzip();
        let flat_files: Vec<_> = names.iter().map(String::as_str).zip(metrics).collect();
        let Some(first_table) = tables.first_mut() else {
            return Ok(with_report_rows(flat::merge(&flat_files)?, self.reports, self.options));
        };
        first_table
            .warnings
            .extend(flat_files.iter().map(|(file, flat)| flat.left_out_warning(file)));
        let mut table = aggregate(tables, self.options, id_rules, self.lone_probability)?;
        table.notes.retried_rows = retried_rows;
        table.notes.failure_bursts = failure_bursts;
        table.notes.is_from_runner = is_from_runner;
        group_tables.add_to(&mut table);
        Ok(Results::Rows(table))
    }
}

/// Adds the reports' rows, if there are any. Unreadable rows must not stop a check on the totals.
fn with_report_rows(
    mut totals: FlatMetrics,
    reports: Vec<ReportRows>,
    options: &ResultsOptions,
) -> Results {
    if reports.is_empty() {
        return Results::Flat(totals);
    }

    let mut reader = ResultsReader::new(options);
    let added = reports
        .into_iter()
        .try_for_each(|rows| reader.add_file(&rows.file, rows.json.as_bytes(), &rows.axes));
    match added.and_then(|()| reader.finish()) {
        Ok(Results::Rows(table)) => return Results::Rows(Table { totals: Some(totals), ..table }),
        Ok(Results::Flat(_)) => {}
        Err(error) => totals.warnings.insert(0, format!("{UnreadableRows}: {error}")),
    }
    Results::Flat(totals)
}

/// The results files of one task of an evaluation.
#[derive(Debug, Clone, Copy)]
pub struct ResultsPart<'a> {
    /// Pairs of name and contents, as for [`parse`]. Names must differ between parts.
    pub files: &'a [(&'a str, &'a [u8])],
    /// The task's matrix axes and their values. Each becomes a column that its files lack.
    pub axes: &'a [(String, String)],
}
