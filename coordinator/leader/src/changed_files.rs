//! Decides which differences between two code snapshots keep a result of the first from being restored
//! for the second.
//!
//! The files that count whatever a stage opens, such as its requirements, are in its
//! [cache key](crate::content_key::fixed_files_only).

use std::collections::BTreeMap;
use std::path::Path;

use runyard_pipeline::named_files::{is_readme, is_script};
use runyard_pipeline::output_path::{OutputMatcher, clears_matches};
use runyard_pipeline::{PathPatterns, PatternDialect, Pipeline, Stage};
use runyard_proto::v1::CodeFile;
use runyard_types::FrozenText::FileSource;
use runyard_types::{OpenedFiles, TaskReads};

use crate::content_key::{is_pipeline_file, test_file_patterns};

/// The effect of this file shows in the other files of the snapshot.
pub(crate) const IGNORE_FILE: &str = ".runyardignore";
/// The files that `init` writes for Runyard to read, apart from the pipeline file.
const SETTINGS_FILES: [&str; 3] =
    [IGNORE_FILE, "runyard-requirements.txt", "runyard-environment.yml"];
/// The only other file that `init` writes.
const EVALUATION_SCRIPT: &str = "runyard_eval.py";

/// The differences between two code snapshots, as they concern a stage's command or its server.
#[derive(Debug, Default)]
pub struct ChangedFiles {
    /// Lacks the files under `code-exclude:`, and those that an input replaces.
    files: Vec<ChangedFile>,
    /// The test data of the first snapshot, if the second has more.
    earlier_test_data: Vec<String>,
    has_code_list: bool,
    is_server: bool,
    /// Whether any file differs, even one that never counts.
    pub has_differences: bool,
}

#[derive(Debug)]
struct ChangedFile {
    path: String,
    change: Change,
    /// `code:` matches it, or Runyard reads it for the stage's `examples:`.
    is_listed: bool,
    /// It counts only if it was opened, even if it is new or deleted.
    is_incidental: bool,
    /// It counts if other test data was opened, because the stage may list the test's folders.
    is_new_test_data: bool,
    /// It is meant for Runyard, so it counts as unopened if the reads are unknown.
    is_setting: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Change {
    Added,
    Edited,
    /// Its executable bit differs.
    Mode,
    Deleted,
}

impl ChangedFiles {
    /// Compares two snapshots for the command of `stage`.
    pub fn of_command(pipeline: &Pipeline, stage: &Stage, [before, now]: [&[CodeFile]; 2]) -> Self {
        let mut pairs = BTreeMap::<&str, [Option<&CodeFile>; 2]>::new();
        for (side, files) in [before, now].into_iter().enumerate() {
            for file in files {
                pairs.entry(&file.path).or_default()[side] = Some(file);
            }
        }
        pairs.retain(|_, [before, now]| before != now);

        let [code, excluded] = [&stage.code, &stage.code_exclude]
            .map(|it| PathPatterns::lenient(PatternDialect::Code, it));
        let (is_incidental, is_test) = (incidental_files(stage), test_files(pipeline));
        let is_test_data = |path: &str| is_test(path) && !is_script(path);
        let places = Vec::from_iter(stage.inputs.values().filter_map(|it| it.at.as_deref()));
        let is_replaced =
            |path: &str| places.iter().any(|at| !at.is_empty() && Path::new(path).starts_with(at));
        let mut files = Vec::new();
        for (&path, pair) in &pairs {
            let is_example = is_example(stage, path);
            if is_example || !(excluded.matches(path) || is_replaced(path)) {
                files.push(ChangedFile {
                    path: path.to_owned(),
                    change: match pair {
                        [None, _] => Change::Added,
                        [_, None] => Change::Deleted,
                        [Some(old), Some(new)] if old.executable != new.executable => Change::Mode,
                        _ => Change::Edited,
                    },
                    is_listed: is_example || code.matches(path),
                    is_incidental: is_incidental(path) || is_test(path),
                    is_new_test_data: pair[0].is_none() && is_test_data(path),
                    is_setting: is_setting(stage, path),
                });
            }
        }
        let has_more = files.iter().any(|file| file.is_new_test_data);
        let earlier = before.iter().filter(|file| has_more && is_test_data(&file.path));
        let earlier_test_data = earlier.map(|file| file.path.clone()).collect();
        let (has_code_list, has_differences) = (!stage.code.is_empty(), !pairs.is_empty());
        Self { files, earlier_test_data, has_code_list, is_server: false, has_differences }
    }

    /// Compares two snapshots for the `server` of an evaluation.
    pub fn of_server(pipeline: &Pipeline, server: &Stage, snapshots: [&[CodeFile]; 2]) -> Self {
        Self { is_server: true, ..Self::of_command(pipeline, server, snapshots) }
    }

    /// Describes each difference that counts for a result with these `reads`. It is valid if none does.
    pub fn counting<'a>(&'a self, reads: Option<&'a TaskReads>) -> impl Iterator<Item = String> {
        let opened: Option<&OpenedFiles> = reads.and_then(|it| {
            if self.is_server { it.server_files.as_ref() } else { it.files.as_ref() }
        });
        let may_read_test = reads.is_some()
            && self.earlier_test_data.iter().any(|path| opened.is_none_or(|it| it.contains(path)));

        self.files.iter().filter_map(move |file| {
            // `stat` and a failed look-up are invisible, so a name or a mode counts without an open.
            let is_name = file.change != Change::Edited && !file.is_incidental;
            let doubt = match opened {
                _ if file.is_listed => "",
                // Before 0.7.0, `code:` listed all that counted.
                _ if reads.is_none() && self.has_code_list => return None,
                _ if is_name || file.is_new_test_data && may_read_test => "",
                Some(opened) if opened.contains(&file.path) => "",
                Some(_) => return None,
                None if file.change == Change::Added || file.is_setting => return None,
                None if reads.is_none() => "",
                None => " (the stage's reads were not observed)",
            };
            let change = match file.change {
                Change::Added => " (new)",
                Change::Edited | Change::Mode => "",
                Change::Deleted => " (deleted)",
            };
            Some(format!("{FileSource}{}{change}{doubt}", file.path))
        })
    }
}

/// Returns a test for the files that count only if `stage` opened them: READMEs, pipeline files, what
/// `init` writes, the stage's `file:` inputs, and the files at its outputs, which it starts without.
fn incidental_files(stage: &Stage) -> impl Fn(&str) -> bool {
    let patterns = stage.outputs.values().filter(|output| clears_matches(&output.path));
    let patterns: Vec<_> = patterns.map(|output| OutputMatcher::new(&output.path)).collect();

    move |path: &str| {
        is_readme(path)
            || is_setting(stage, path)
            || path == EVALUATION_SCRIPT
            || stage.inputs.values().any(|input| input.source.holds_file(path))
            || stage.outputs.values().any(|output| Path::new(path).starts_with(&output.path))
            || patterns.iter().any(|pattern| pattern.covers(path))
    }
}

/// Returns a test for the files under any `test:` or `examples:`.
fn test_files(pipeline: &Pipeline) -> impl Fn(&str) -> bool {
    let tests = pipeline.stages.iter().filter_map(|it| it.test.as_ref());
    let tests: Vec<PathPatterns> = tests.map(test_file_patterns).collect();
    move |path: &str| {
        tests.iter().any(|files| files.matches(path))
            || pipeline.stages.iter().any(|it| is_example(it, path))
    }
}

fn is_setting(stage: &Stage, path: &str) -> bool {
    SETTINGS_FILES.contains(&path) || is_pipeline_file(stage, path)
}

fn is_example(stage: &Stage, path: &str) -> bool {
    stage.examples.iter().flat_map(|it| it.paths()).any(|it| Path::new(path).starts_with(it))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "version: 3
name: p
stages:
  train: { run: x, outputs: { model: out }, KEYS }
  eval: { run: y, evaluates: { model: train.model }, test: { files: [test] }, results: rows.csv }
";
    const BEFORE: &str = "train.py=1 lib.py=1 serve.py=1 README.md=1 runyard.yaml=1 test/old.csv=0";

    /// Lists files that are written as `PATH=CONTENT`.
    fn snapshot(files: &str) -> Vec<CodeFile> {
        let file = |(path, text): (&str, &str)| CodeFile {
            path: path.into(),
            executable: text.ends_with('x'),
            chunks: vec![text.trim_end_matches('x').into()],
        };
        files.split(' ').filter_map(|it| it.split_once('=')).map(file).collect()
    }

    /// Replaces `old` with `new` in the snapshot of a training with these `keys`.
    fn counting(keys: &str, reads: Option<&TaskReads>, old: &str, new: &str) -> String {
        let pipeline = runyard_test_state::pipeline(&FILE.replace("KEYS", keys));
        let stage = pipeline.stage("train").expect("a stage");
        let (before, now) = (snapshot(BEFORE), snapshot(&BEFORE.replace(old, new)));
        let changed = ChangedFiles::of_command(&pipeline, stage, [&before[..], &now[..]]);
        changed.counting(reads).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn opened_listed_new_and_deleted_files_count() {
        let files = Some(OpenedFiles(["train.py", "lib.py"].map(String::from).into()));
        let reads = TaskReads { files, ..TaskReads::default() };
        for (keys, old, new, expected) in [
            ("", "=1", "=2", "file lib.py, file train.py"),
            ("", "serve.py=1", "serve.py=1x", "file serve.py"),
            ("inputs: { days: file:days }", "README.md=1", "days/2/a.csv=1", ""),
            ("inputs: { d: { from: 'dataset://d', at: lib.py } }", "lib.py=1", "", ""),
            ("", "serve.py", "app.py", "file app.py (new), file serve.py (deleted)"),
            ("", "README.md=1", "test/a.csv=1 out/m=1 runyard_eval.py=1 .runyardignore=1", ""),
            ("code: [serve.py]", "=1", "=2", "file lib.py, file serve.py, file train.py"),
            ("code-exclude: [lib.py, '*.txt']", "lib.py=1", "lib.py=2 a.txt=1", ""),
        ] {
            assert_eq!(counting(keys, Some(&reads), old, new), expected, "{keys} {new}");
        }
    }

    #[test]
    fn new_test_data_counts_for_a_stage_that_may_have_opened_the_old() {
        for files in [Some(OpenedFiles(["test/old.csv".to_owned()].into())), None] {
            let reads = TaskReads { files, ..TaskReads::default() };
            let more = "test/old.csv=0 test/cats/1.png=1 test/score.py=1";
            assert_eq!(
                counting("", Some(&reads), "test/old.csv=0", more),
                "file test/cats/1.png (new)"
            );
        }
    }

    #[test]
    fn without_observed_reads_all_but_the_pipeline_file_counts() {
        let unobserved = TaskReads::default();
        let edit = |reads, path: &str| {
            counting("code: [train.py]", reads, &format!("{path}=1"), &format!("{path}=2"))
        };
        let doubt = "file README.md (the stage's reads were not observed)";
        assert_eq!(edit(Some(&unobserved), "README.md"), doubt);
        assert_eq!(edit(Some(&unobserved), "runyard.yaml"), "");

        assert_eq!(edit(None, "lib.py"), "", "an old agent's result keeps the old rule");
        assert_eq!(edit(None, "train.py"), "file train.py");
        assert_eq!(counting("", None, "lib.py=1", "lib.py=2"), "file lib.py");
    }
}
