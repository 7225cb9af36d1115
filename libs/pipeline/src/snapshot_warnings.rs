//! Warns where a stage's scripts, paths and patterns do not fit the files of the code snapshot.

use std::path::Path;

use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::model::{Pipeline, Python, Stage, StageWarning};
use crate::output_path::{self, OutputMatcher};
use crate::path_warnings::path_warnings;
use crate::schedule_warnings::fixed_default_date;
use crate::script::InvokedKind;
use crate::snapshot_paths::{FreshPathMatcher, invoked_files, unmatched_code_patterns};

/// Files that only keep an empty directory in git.
const PLACEHOLDERS: [&str; 3] = [".gitkeep", ".gitignore", ".keep"];

/// Returns warnings for the stages in `selected_stages`, or for all if it is empty. `paths` are the
/// snapshot's files.
pub fn snapshot_warnings(
    pipeline: &Pipeline,
    selected_stages: &[String],
    paths: &[&str],
) -> Vec<String> {
    pipeline.shown_warnings(&all_snapshot_warnings(pipeline, paths), selected_stages)
}

/// Like [`snapshot_warnings`], for every stage, and including the silenced warnings.
pub fn all_snapshot_warnings(pipeline: &Pipeline, paths: &[&str]) -> Vec<StageWarning> {
    let mut warnings = Vec::new();
    // A sibling would repeat the warnings of its first seed.
    for stage in pipeline.stages.iter().filter(|stage| stage.sibling.is_none()) {
        let problems = [
            (Code::UnmatchedCodePattern, unmatched_patterns(stage, paths)),
            (Code::FileNotInSnapshot, unusable_scripts(stage, paths)),
            (Code::FileNotInSnapshot, Vec::from_iter(missing_file(stage, paths))),
            (Code::OldOutputFiles, Vec::from_iter(uncleared_match(stage, paths))),
            (Code::FixedDefaultDate, Vec::from_iter(fixed_default_date(pipeline, stage))),
            (Code::SuspiciousPath, path_warnings(stage)),
        ];
        for (code, messages) in problems {
            warnings
                .extend(messages.into_iter().map(|it| StageWarning::new(&stage.name, code, it)));
        }
    }
    warnings
}

/// Describes each pattern under `code:` that matches no file.
fn unmatched_patterns(stage: &Stage, paths: &[&str]) -> Vec<String> {
    let patterns = unmatched_code_patterns(stage, paths).into_iter();
    Vec::from_iter(patterns.map(|pattern| {
        if pattern.starts_with('!') {
            return format!(
                "`code:` does not support `!`, so `{pattern}` excludes nothing; list such files \
                 under `code-exclude:`"
            );
        }
        format!(
            "the `code:` pattern `{pattern}` matches no file of the code snapshot, so it adds \
             nothing to the stage's code; correct the pattern or the ignore rules"
        )
    }))
}

fn unusable_scripts(stage: &Stage, paths: &[&str]) -> Vec<String> {
    // An inline server may run a script from an input of its stage.
    let server =
        stage.inline_server().map(|it| Stage { inputs: stage.inputs.clone(), ..it.clone() });
    let definitions = std::iter::once(stage).chain(&server);
    let mut messages = Vec::from_iter(definitions.filter_map(|it| unusable_script(it, paths)));
    // Both may run the same script.
    messages.dedup();
    messages
}

/// Describes the first script that the stage runs but starts without.
fn unusable_script(stage: &Stage, paths: &[&str]) -> Option<String> {
    let files = invoked_files(stage);
    let fresh_paths = (!files.is_empty()).then(|| FreshPathMatcher::new(stage));

    files.iter().find_map(|file| {
        let script = excerpt(&file.path);
        if !contains(paths, &file.path) {
            return (file.kind != InvokedKind::Module).then(|| {
                format!(
                    "its command runs `{script}`, which is not in the code snapshot; correct the \
                     path or the ignore rules"
                )
            });
        }

        fresh_paths.as_ref()?.covers(&file.path).then(|| {
            format!(
                "it starts without `{script}`, which its command runs, because its outputs, results \
                 or checkpoints go there; write them to a directory of their own"
            )
        })
    })
}

/// Describes a file that the stage's settings name, but that the snapshot lacks.
fn missing_file(stage: &Stage, paths: &[&str]) -> Option<String> {
    let requirements =
        stage.own_definitions().map(|it| it.python.as_ref().and_then(Python::snapshot_file));
    let requirements = requirements.map(|path| (path, "Python environment"));
    requirements.chain([(stage.warm_up_file(), "warm-up requests")]).find_map(|(path, purpose)| {
        let path = path.filter(|path| *path != "." && !contains(paths, path))?;
        Some(format!(
            "it needs `{}` for its {purpose}, which is not in the code snapshot; correct the path \
             or the ignore rules",
            excerpt(path)
        ))
    })
}

/// Describes a file of the snapshot that the stage starts with, although an output's pattern matches it.
fn uncleared_match(stage: &Stage, paths: &[&str]) -> Option<String> {
    let patterns = stage.outputs.values().map(|output| output.path.as_str());
    let mut patterns = patterns.filter(|path| {
        output_path::is_pattern(path)
            && !output_path::clears_matches(path)
            && !contains(paths, path)
    });

    patterns.find_map(|pattern| {
        let matcher = OutputMatcher::new(pattern);
        let file = paths.iter().find(|file| matcher.covers(file))?;
        Some(format!(
            "the code snapshot has `{}`, which can pass for its output if `{}` is a pattern; add that \
             file to .runyardignore, or use a pattern with `*`",
            excerpt(file),
            excerpt(pattern)
        ))
    })
}

/// Returns whether `path` only keeps its directory in git.
pub(crate) fn is_placeholder(path: &str) -> bool {
    PLACEHOLDERS.iter().any(|name| Path::new(path).ends_with(name))
}

/// Returns whether `path` is one of the snapshot's files or directories.
fn contains(paths: &[&str], path: &str) -> bool {
    paths.iter().any(|file| {
        file.strip_prefix(path).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warnings_of(text: &str) -> String {
        let pipeline = crate::parse("runyard.yaml", text).expect("parses").pipeline;
        snapshot_warnings(&pipeline, &[], &["a.md"]).concat()
    }

    #[test]
    fn missing_files_of_an_inline_server_are_named_once() {
        let warnings = |client: &str, server: &str| {
            let stages = format!("stages: {{ a: {{ {client}, server: {{ {server} }} }} }}");
            warnings_of(&format!("version: 3\nname: p\n{stages}"))
        };
        for (client, server, file) in [
            ("run: x", "run: python s.py", "`s.py`"),
            ("run: python s.py ask", "run: python s.py serve", "`s.py`"),
            ("run: x", "run: x, python: r.txt", "`r.txt`"),
            ("run: x", "run: x, ready: { warm-up: w.jsonl }", "`w.jsonl`"),
        ] {
            let found = warnings(client, server);
            assert_eq!(found.matches(file).count(), 1, "{server}: {found}");
        }
        let with_input = "run: x, inputs: { m: 'model://m@1' }";
        assert_eq!(warnings(with_input, "run: python inputs/m/s.py"), "");
    }

    #[test]
    fn negated_code_pattern_is_called_unsupported() {
        let text = "version: 3\nname: p\nstages: { a: { run: x, code: ['*', '!*.md'] } }";
        assert!(warnings_of(text).contains("does not support `!`"));
    }

    #[test]
    fn unmatched_pattern_is_named_for_the_selected_stages() {
        let text = "version: 3\nname: p\nstages: { train: { run: x, code: [src] }, b: { run: x } }";
        let pipeline = crate::parse("runyard.yaml", text).expect("parses").pipeline;
        assert_eq!(snapshot_warnings(&pipeline, &[], &["src/a.py"]), [""; 0]);
        assert_eq!(snapshot_warnings(&pipeline, &["b".into()], &["a.md"]), [""; 0]);
        let found = snapshot_warnings(&pipeline, &["train".into()], &["a.md"]);
        let [warning] = found.as_slice() else { panic!("{found:?}") };
        assert!(warning.starts_with("stage train: the `code:` pattern `src`"), "{warning}");
    }
}
