//! Relates a stage's paths and patterns to the files of the code snapshot.

use crate::model::Stage;
use crate::patterns::{PathPatterns, PatternDialect};

/// Returns the `code:` patterns of `stage` that match none of `paths`, the files of the snapshot.
/// As in the cache key, a pattern that names a directory matches the files below it.
pub fn unmatched_code_patterns<'a>(stage: &'a Stage, paths: &[&str]) -> Vec<&'a str> {
    let is_unmatched = |pattern: &&str| {
        let matcher = PathPatterns::lenient(PatternDialect::Code, &[pattern]);
        !paths.iter().any(|path| matcher.matches(path))
    };
    stage.code.iter().map(String::as_str).filter(is_unmatched).collect()
}

/// Returns the stage's output paths, results globs and checkpoint path, sorted and without
/// duplicates. From version 2, a stage starts without the snapshot's files at these paths.
pub fn fresh_paths(stage: &Stage) -> Vec<String> {
    let outputs = stage.outputs.values().map(|output| &output.path);
    let results = stage.results.iter().flat_map(|results| &results.files);
    let checkpoint = stage.checkpoint.iter().map(|checkpoint| &checkpoint.path);
    let mut paths: Vec<String> = outputs.chain(results).chain(checkpoint).cloned().collect();
    paths.sort();
    paths.dedup();
    paths
}
