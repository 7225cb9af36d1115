//! Warns where a stage's paths and patterns do not fit the files of the code snapshot.

use std::path::Path;

use crate::model::{Pipeline, Stage};
use crate::patterns::{PathPatterns, PatternDialect};
use crate::snapshot_paths::{fresh_paths, unmatched_code_patterns};

/// Files that only keep an empty directory in git.
const PLACEHOLDERS: [&str; 3] = [".gitkeep", ".gitignore", ".keep"];

/// Returns warnings for the stages in `selected_stages`, or for all if it is empty. `paths` are the
/// snapshot's files, and `upgrade_hint` is the command or flag that selects file format version 2.
pub fn snapshot_warnings(
    pipeline: &Pipeline,
    selected_stages: &[String],
    paths: &[&str],
    upgrade_hint: &str,
) -> Vec<String> {
    let is_selected = |stage: &&Stage| {
        selected_stages.is_empty() || selected_stages.iter().any(|name| name == stage.name.as_str())
    };

    let mut warnings = Vec::new();
    for stage in pipeline.stages.iter().filter(is_selected) {
        let name = &stage.name;
        warnings.extend(unmatched_code_patterns(stage, paths).into_iter().map(|pattern| {
            format!(
                "stage {name}: the `code:` pattern `{pattern}` matches no file of the code \
                 snapshot, so edits there would not rerun the stage; correct the pattern or the \
                 ignore rules"
            )
        }));

        if pipeline.version >= 2 {
            continue;
        }
        if let [first_file, other_files @ ..] = stale_files(stage, paths).as_slice() {
            let suffix = match other_files.len() {
                0 => String::new(),
                count => format!(" and {count} more"),
            };
            warnings.push(format!(
                "stage {name}: the code snapshot has `{first_file}`{suffix} where the stage writes its \
                 outputs, results or checkpoints, so old files can pass for new ones; switch to \
                 version 2 with `{upgrade_hint}`, which starts the stage without them"
            ));
        }
    }
    warnings
}

/// Returns the files at or below the paths that the stage writes.
fn stale_files<'p>(stage: &Stage, paths: &[&'p str]) -> Vec<&'p str> {
    let mut stale_paths = Vec::new();
    for written_path in fresh_paths(stage) {
        let written_path = written_path.trim_start_matches("./").trim_end_matches('/');
        // The whole working directory is the code itself.
        if matches!(written_path, "" | ".") {
            continue;
        }

        let pattern = PathPatterns::lenient(PatternDialect::Plain, &[written_path]);
        stale_paths.extend(
            paths
                .iter()
                .copied()
                .filter(|path| Path::new(path).starts_with(written_path) || pattern.matches(path)),
        );
    }

    stale_paths.retain(|path| !PLACEHOLDERS.iter().any(|name| Path::new(path).ends_with(name)));
    stale_paths.sort_unstable();
    stale_paths.dedup();
    stale_paths
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warnings(version: u32, only: &[String], paths: &[&str]) -> Vec<String> {
        let text = format!(
            "version: {version}\nname: p\nstages:\n  \
             train: {{ run: x, code: [src], outputs: {{ m: {{ path: out/, type: model }} }} }}\n  \
             eval: {{ run: x, evaluates: {{ m: train.m }}, results: 'rows/*.csv' }}\n"
        );
        let pipeline = crate::parse("runyard.yaml", &text).expect("parses").pipeline;
        snapshot_warnings(&pipeline, only, paths, "upgrade")
    }

    #[test]
    fn unmatched_patterns_and_stale_files_of_version_1_are_named() {
        let clean = ["src/a.py", "out/.gitkeep", "out2/x", "rows/deep/a.csv"];
        assert_eq!(warnings(1, &[], &clean), [""; 0]);
        let stale = ["out/a", "out/b", "rows/a.csv"];
        let found = warnings(1, &[], &stale);
        let [code, output, results] = found.as_slice() else { panic!("{found:?}") };
        assert!(code.starts_with("stage train: the `code:` pattern `src`"), "{code}");
        assert!(output.contains("`out/a` and 1 more") && output.contains("`upgrade`"), "{output}");
        assert!(results.starts_with("stage eval") && results.contains("`rows/a.csv`"), "{results}");
        assert_eq!(warnings(2, &[], &stale), found[..1]);
        assert_eq!(warnings(1, &["eval".into()], &stale), found[2..]);
    }
}
