//! Reads the files of a check, and remembers what was left out of them and why.

use std::collections::BTreeMap;

use runyard_pipeline::DataCheck;
use runyard_tables::{LeftOutReason, TableFormat};

use super::report::limit_lines;
use crate::files::DataFile;
use crate::profile::{FileProfile, ProfileRequest, TableProfile, named_columns, read_profile};
use crate::wording::{one_line, quoted_list};

/// Maximum number of further files that a warning names.
const LISTED_FILES_MAX: usize = 3;
/// Maximum number of warnings about whole files, and of those about their content.
const WARNINGS_MAX: usize = 8;

#[derive(Debug, Default)]
pub(super) struct TableReading {
    /// By text and file extension, so that thousands of `.txt` files do not hide one workbook.
    remarks: BTreeMap<(String, String), Remark>,
}

#[derive(Debug)]
struct Remark {
    /// The warning about the first file.
    warning: String,
    is_left_out: bool,
    further_files: Vec<String>,
}

impl TableReading {
    /// Examines `file` for `checks`. Returns `None` if it holds no table, and a failure if it holds one
    /// that cannot be read.
    pub(super) fn read<'a>(
        &mut self,
        file: &DataFile,
        checks: Vec<&'a DataCheck>,
    ) -> Result<Option<TableProfile<'a>>, String> {
        let failure = |problem: &str| one_line(&format!("{}: {problem}", file.name));
        let profile = read_profile(file, &ProfileRequest::for_checks(checks));

        match profile.map_err(|error| failure(&error.to_string()))? {
            FileProfile::Table(table) => {
                for note in &table.notes {
                    self.remark(file, &note.text, format!("{}: {note}", file.name), false);
                }
                Ok(Some(table))
            }
            FileProfile::LeftOut(LeftOutReason::UnsupportedCompression) => Err(failure(
                "its compression is not supported; use gzip or zstd, or leave it out with `files`",
            )),
            FileProfile::LeftOut(LeftOutReason::Auxiliary) => Ok(None),
            FileProfile::LeftOut(reason) => {
                let warning = format!("{} was not checked: {reason}", file.name);
                self.remark(file, &reason.to_string(), warning, true);
                Ok(None)
            }
        }
    }

    /// Returns whether `check` passes over `table` as a description of the data, such as a `schema.json`
    /// or a `labels.json`, which has none of the columns that the check names.
    pub(super) fn leaves_out(
        &mut self,
        file: &DataFile,
        table: &TableProfile<'_>,
        check: &DataCheck,
    ) -> bool {
        let names = named_columns(check);
        let is_description = TableFormat::of_path(&file.name) == Some(TableFormat::Json)
            && !names.is_empty()
            && !names.iter().any(|name| table.has_column(name));

        if is_description {
            let reason = format!("it is JSON without {}", quoted_list(names, LISTED_FILES_MAX));
            self.remark(file, &reason, format!("{} was not checked: {reason}", file.name), true);
        }
        is_description
    }

    fn remark(&mut self, file: &DataFile, text: &str, warning: String, is_left_out: bool) {
        let base_name = file.name.rsplit('/').next().unwrap_or_default();
        let extension = base_name.rsplit_once('.').map_or("", |(_, extension)| extension);
        self.remarks
            .entry((text.to_owned(), extension.to_owned()))
            .and_modify(|remark| remark.further_files.push(file.name.clone()))
            .or_insert(Remark { warning, is_left_out, further_files: Vec::new() });
    }

    /// Returns the warnings about files that were not read.
    pub(super) fn left_out_warnings(&self) -> Vec<String> {
        self.warnings(true)
    }

    /// Returns the warnings about the content of files that were read.
    pub(super) fn note_warnings(&self) -> Vec<String> {
        self.warnings(false)
    }

    fn warnings(&self, is_left_out: bool) -> Vec<String> {
        let remarks = self.remarks.values().filter(|remark| remark.is_left_out == is_left_out);
        let mut remarks: Vec<_> = remarks.collect();
        remarks.sort_by_key(|remark| remark.further_files.len());

        let lines = remarks.into_iter().map(|Remark { warning, further_files, .. }| {
            let warning = one_line(warning);
            if further_files.is_empty() {
                return warning;
            }
            format!("{warning} (likewise {})", quoted_list(further_files, LISTED_FILES_MAX))
        });
        let mut lines = lines.collect();
        limit_lines(&mut lines, WARNINGS_MAX);
        lines
    }
}
