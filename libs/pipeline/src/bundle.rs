//! The format of a *bundle*: the text of a pipeline file, followed by the files that it imports.
//!
//! A bundle is submitted and stored like the text of a single file, which is a bundle too. So
//! nothing needs the repository in order to parse a pipeline again.

use std::collections::BTreeSet;
use std::ops::Range;

use crate::model::Pipeline;

/// Starts an imported file. Its path follows, and then a tab and the reason if it was unreadable. No
/// valid file contains this, and releases without imports reject it.
const MARKER: &str = "\n--- !runyard-import ";
/// Stands for [`MARKER`] inside a file, which must not pose as several files. It is invalid too.
const DISARMED_MARKER: &str = "\n--- !runyard_import ";
/// Maximum number of files that one pipeline imports, directly or not.
pub(crate) const IMPORTS_MAX: usize = 32;

/// An imported file in a bundle.
#[derive(Debug, Clone)]
pub(crate) struct BundledFile<'a> {
    /// Relative to the main file's directory.
    pub(crate) path: &'a str,
    /// Why the file could not be read, as the end of a sentence.
    pub(crate) failure: Option<&'a str>,
    /// The location of its text in the bundle.
    pub(crate) range: Range<usize>,
}

/// Returns the main file of a [`PipelineText`](crate::PipelineText).
pub fn main_file_text(source: &str) -> &str {
    source.split_once(MARKER).map_or(source, |(main, _)| main)
}

/// Returns the imported files of `source`, in order.
pub(crate) fn bundled_files(source: &str) -> Vec<BundledFile<'_>> {
    let mut end = main_file_text(source).len();
    let files = source.split(MARKER).skip(1).take(IMPORTS_MAX).map(|part| {
        end += MARKER.len() + part.len();
        let (header, text) = part.split_once('\n').unwrap_or((part, ""));
        let (path, failure) =
            header.split_once('\t').map_or((header, None), |(path, reason)| (path, Some(reason)));
        BundledFile { path, failure, range: end - text.len()..end }
    });
    files.collect()
}

/// Returns a bundle of only the main file.
pub(crate) fn begin(text: &str) -> String {
    text.replace(MARKER, DISARMED_MARKER)
}

/// Appends a file's text, or why it is unreadable. `path` has no control characters.
pub(crate) fn append(bundle: &mut String, path: &str, text: Result<String, String>) {
    let part = match text {
        Ok(text) => format!("{path}\n{text}"),
        Err(reason) => format!("{path}\t{}\n", reason.replace('\n', " ")),
    };
    bundle.push_str(MARKER);
    bundle.push_str(&part.replace(MARKER, DISARMED_MARKER));
}

/// Resolves `relative` against the directory of `file`, without asking a file system. The result
/// starts with `..` if it is outside the directory to which `file` is relative.
pub fn resolve_import_path(file: &str, relative: &str) -> String {
    let directory = file.rsplit_once('/').map_or("", |(directory, _)| directory);
    let resolved = runyard_text::resolve_path(directory, relative);
    let mut parts = vec![".."; resolved.levels_above];
    if !resolved.path.is_empty() {
        parts.push(&resolved.path);
    }

    let root = if file.starts_with('/') { "/" } else { "" };
    format!("{root}{}", parts.join("/"))
}

/// Returns the paths of the imported files, given the path of the main file.
pub fn imported_paths(pipeline: &Pipeline, main_path: &str) -> Vec<String> {
    let files: BTreeSet<_> =
        pipeline.stages.iter().flat_map(|stage| &stage.imported_files).collect();
    files.into_iter().map(|file| resolve_import_path(main_path, file)).collect()
}
