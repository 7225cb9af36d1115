//! Warns where a stage's scripts, paths and patterns do not fit the files of the code snapshot.

use std::path::Path;

use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::model::{Pipeline, Python, Stage, StageKind, StageRole, StageWarning};
use crate::output_path::{self, OutputMatcher};
use crate::path_warnings::path_warnings;
use crate::schedule_warnings::{cached_on_schedule, fixed_default_date};
use crate::script::InvokedKind;
use crate::snapshot_paths::{FreshPathMatcher, invoked_files, unmatched_code_patterns};

/// Files that only keep an empty directory in git.
const PLACEHOLDERS: [&str; 3] = [".gitkeep", ".gitignore", ".keep"];

/// Returns warnings for the stages in `selected_stages`, or for all if it is empty. `paths` are the
/// snapshot's files, and `upgrade_hint` is the command or flag that selects a later file format.
pub fn snapshot_warnings(
    pipeline: &Pipeline,
    selected_stages: &[String],
    paths: &[&str],
    upgrade_hint: &str,
) -> Vec<String> {
    pipeline.shown_warnings(&all_snapshot_warnings(pipeline, paths, upgrade_hint), selected_stages)
}

/// Like [`snapshot_warnings`], for every stage, and including the silenced warnings.
pub fn all_snapshot_warnings(
    pipeline: &Pipeline,
    paths: &[&str],
    upgrade_hint: &str,
) -> Vec<StageWarning> {
    let mut warnings = Vec::new();
    // A sibling would repeat the warnings of its first seed.
    for stage in pipeline.stages.iter().filter(|stage| stage.sibling.is_none()) {
        let problems = [
            (Code::UnmatchedCodePattern, unmatched_patterns(stage, paths)),
            (Code::FileNotInSnapshot, unusable_scripts(pipeline, stage, paths)),
            (Code::FileNotInSnapshot, Vec::from_iter(missing_file(stage, paths))),
            (Code::OldOutputFiles, Vec::from_iter(uncleared_match(stage, paths))),
            (Code::CachedWithoutOutputs, Vec::from_iter(skipped_after_rollback(pipeline, stage))),
            (Code::CachedOnSchedule, Vec::from_iter(cached_on_schedule(pipeline, stage))),
            (Code::FixedDefaultDate, Vec::from_iter(fixed_default_date(pipeline, stage))),
            (Code::SuspiciousPath, path_warnings(stage)),
        ];
        for (code, messages) in problems {
            warnings
                .extend(messages.into_iter().map(|it| StageWarning::new(&stage.name, code, it)));
        }

        if pipeline.version >= 2 {
            continue;
        }
        if let [first_file, other_files @ ..] = stale_files(stage, paths).as_slice() {
            let suffix = match other_files.len() {
                0 => String::new(),
                count => format!(" and {count} more"),
            };
            let message = format!(
                "the code snapshot has `{first_file}`{suffix} where the stage writes its outputs, \
                 results or checkpoints, so old files can pass for new ones; switch to a later \
                 version with `{upgrade_hint}`, which starts the stage without them"
            );
            warnings.push(StageWarning::new(&stage.name, Code::OldOutputFiles, message));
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
            "the `code:` pattern `{pattern}` matches no file of the code snapshot, so edits there \
             would not rerun the stage; correct the pattern or the ignore rules"
        )
    }))
}

/// Warns of a stage that may exist to publish a model, but is cached when an alias moves back.
fn skipped_after_rollback(pipeline: &Pipeline, stage: &Stage) -> Option<String> {
    let alias = pipeline.triggers.model.first().filter(|_| pipeline.version < 3)?;
    let is_judged = pipeline.stages.iter().any(|other| {
        matches!(&other.kind, StageKind::Gate(gate) if gate.evaluations().any(|it| *it == stage.name))
    });

    (stage.may_cache_empty_result() && stage.role() != StageRole::BuiltIn && !is_judged).then(|| {
        format!(
            "it has no outputs but is cached, so it does not run when {alias} returns to an earlier \
             version; add `cache: false` if it acts outside Runyard"
        )
    })
}

fn unusable_scripts(pipeline: &Pipeline, stage: &Stage, paths: &[&str]) -> Vec<String> {
    // An inline server may run a script from an input of its stage.
    let server =
        stage.inline_server().map(|it| Stage { inputs: stage.inputs.clone(), ..it.clone() });
    let definitions = std::iter::once(stage).chain(&server);
    let mut messages =
        Vec::from_iter(definitions.filter_map(|it| unusable_script(pipeline, it, paths)));
    // Both may run the same script.
    messages.dedup();
    messages
}

/// Describes the first script that the stage runs but starts without.
fn unusable_script(pipeline: &Pipeline, stage: &Stage, paths: &[&str]) -> Option<String> {
    let files = invoked_files(stage);
    let fresh_paths =
        (pipeline.version >= 2 && !files.is_empty()).then(|| FreshPathMatcher::new(stage));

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

/// Returns the files at or below the paths that the stage writes, sorted.
fn stale_files<'p>(stage: &Stage, paths: &[&'p str]) -> Vec<&'p str> {
    let fresh_paths = FreshPathMatcher::new(stage);
    let mut stale_paths: Vec<&str> = paths.to_vec();
    stale_paths.retain(|path| fresh_paths.covers(path) && !is_placeholder(path));
    stale_paths.sort_unstable();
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

    fn warnings_of(text: &str) -> String {
        let pipeline = crate::parse("runyard.yaml", text).expect("parses").pipeline;
        snapshot_warnings(&pipeline, &[], &["a.md"], "upgrade").concat()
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
        let text = "version: 2\nname: p\nstages: { a: { run: x, code: ['*', '!*.md'] } }";
        assert!(warnings_of(text).contains("does not support `!`"));
    }

    #[test]
    fn cached_stage_without_outputs_under_a_model_trigger_is_named_before_version_3() {
        let text = "version: 2\nname: p\ntriggers: { model: [m@live] }\nstages: { a: { run: x } }";
        assert!(warnings_of(text).contains("`cache: false`"));
        for (old, new) in [
            ("version: 2", "version: 3"),
            ("model: [m@live]", "dataset: [d]"),
            ("run: x", "run: x, cache: false"),
            ("run: x", "run: x, outputs: { o: out }"),
        ] {
            assert_eq!(warnings_of(&text.replace(old, new)), "", "{new}");
        }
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
        assert_eq!(warnings(2, &["train".into()], &stale), found[..1]);
        assert_eq!(warnings(1, &["eval".into()], &stale), found[2..]);
    }
}
