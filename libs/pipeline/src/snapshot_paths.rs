//! Relates a stage's paths and patterns to the files of the code snapshot.

use std::path::Path;

use crate::model::Stage;
use crate::output_path::OutputMatcher;
use crate::patterns::{PathPatterns, PatternDialect};
use crate::script::{self, InvokedFile, interpreter_name, is_shell, shebang};

/// Returns the `code:` patterns of `stage` that match none of `paths`, the files of the snapshot.
/// As in the cache key, a pattern that names a directory matches the files below it.
pub fn unmatched_code_patterns<'a>(stage: &'a Stage, paths: &[&str]) -> Vec<&'a str> {
    stage.code.iter().map(String::as_str).filter(|it| matches_no_file(it, paths)).collect()
}

/// Returns whether a pattern of `code:` or `test.files` matches none of `paths`.
pub(crate) fn matches_no_file(pattern: &str, paths: &[&str]) -> bool {
    let matcher = PathPatterns::lenient(PatternDialect::Code, &[pattern]);
    !paths.iter().any(|path| matcher.matches(path))
}

/// Returns the stage's output paths and patterns, results globs and checkpoint path, sorted and
/// without duplicates. A stage starts without the snapshot's files at these paths.
pub fn fresh_paths(stage: &Stage) -> Vec<String> {
    let outputs = stage.outputs.values().map(|output| &output.path);
    let results = stage.results.iter().flat_map(|results| &results.files);
    let checkpoint = stage.checkpoint.iter().map(|checkpoint| &checkpoint.path);
    let mut paths: Vec<String> = outputs.chain(results).chain(checkpoint).cloned().collect();
    paths.sort();
    paths.dedup();
    paths
}

/// Tests files against the [`fresh_paths`] of a stage.
pub(crate) struct FreshPathMatcher<'a> {
    outputs: Vec<OutputMatcher<'a>>,
    results: PathPatterns,
    checkpoint: Option<&'a str>,
}

impl<'a> FreshPathMatcher<'a> {
    pub(crate) fn new(stage: &'a Stage) -> Self {
        let results = stage.results.as_ref().map_or(&[][..], |results| &results.files);
        Self {
            outputs: stage
                .outputs
                .values()
                .map(|output| OutputMatcher::for_snapshot(&output.path))
                .collect(),
            results: PathPatterns::lenient(PatternDialect::Plain, results),
            checkpoint: stage.checkpoint.as_ref().map(|checkpoint| checkpoint.path.as_str()),
        }
    }

    /// Returns whether the stage writes its outputs, results or checkpoints at or above `file`.
    pub(crate) fn covers(&self, file: &str) -> bool {
        self.outputs.iter().any(|output| output.covers(file))
            || self.results.matches(file)
            || self.checkpoint.is_some_and(|directory| Path::new(file).starts_with(directory))
    }
}

/// Returns the files that the stage's command runs from the code snapshot, as far as its text shows
/// them. Files that an input provides are left out.
pub fn invoked_files(stage: &Stage) -> Vec<InvokedFile> {
    let command = stage.command().unwrap_or_default();
    let interpreter = stage.shell.as_deref().or(shebang(command)).map(interpreter_name);
    if interpreter.is_some_and(|program| !is_shell(program)) {
        return Vec::new();
    }

    let input_paths: Vec<String> =
        (stage.inputs.iter()).map(|(name, input)| input.place(name)).collect();
    let mut files = script::invoked_files(command);
    files.retain(|file| !input_paths.iter().any(|path| Path::new(&file.path).starts_with(path)));
    files
}
