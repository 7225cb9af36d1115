//! Keeps an edit of the test from counting as a change of a server's code.

use std::collections::BTreeMap;
use std::path::Path;

use runyard_pipeline::{Deploy, ExampleLayout, PathPatterns, Stage};
use runyard_state::entity::Fingerprint;
use runyard_types::OpenedFiles;

use super::sources::{SourceReader, StageFiles};
use crate::content_key::test_file_patterns;

/// Identifies the code of a deploy stage that has no `code:`, and so has the whole snapshot.
///
/// If only the test differs from the serving revision, that revision's fingerprint stays. Leaving the test
/// out of the hash instead would restart a server whenever a run lacks the evaluation or its reads.
pub(super) fn whole_snapshot_code(
    reader: SourceReader<'_>,
    (stage, deploy): (&Stage, &Deploy),
    files: &StageFiles,
    code: &BTreeMap<String, String>,
) -> Fingerprint {
    let SourceReader { snapshots, state, run } = reader;
    let own = Fingerprint::of(code);
    let of_serving = || {
        let serving = state.deployment(&run.project, &deploy.name)?.serving_revision()?;
        let fingerprint = serving.release.as_ref()?.server_code.filter(|it| *it != own)?;
        let live = StageFiles::read(snapshots, run, serving.spec.code_root, stage)?.into_code();

        let tests: Vec<_> = run
            .pipeline
            .stages
            .iter()
            .filter_map(|it| ObservedTest::of(reader, it, stage))
            .collect();
        let is_only_for_test = |path: &str| {
            !files.named.contains_key(path)
                && tests.iter().any(|test| test.has(path))
                && !tests.iter().flat_map(|it| &it.opened_by_server).any(|it| it.contains(path))
        };
        let mut changed =
            code.keys().chain(live.keys()).filter(|it| code.get(*it) != live.get(*it));
        changed.all(|path| is_only_for_test(path)).then_some(fingerprint)
    };
    of_serving().unwrap_or(own)
}

/// The files of an evaluation's test, and those that its server opened.
struct ObservedTest<'a> {
    evaluation: &'a Stage,
    /// The files that the evaluation's command names or imports.
    named: BTreeMap<String, String>,
    /// Those of `test.files`. The evaluation's `code:` may also match files that a server opens late.
    patterns: Option<PathPatterns>,
    /// One for each task.
    opened_by_server: Vec<&'a OpenedFiles>,
}

impl<'a> ObservedTest<'a> {
    /// Returns `None` unless `evaluation` has run the command of `server`, and all its reads were observed.
    /// Staging and production often share a command, and an evaluation names only one of them.
    fn of(reader: SourceReader<'a>, evaluation: &'a Stage, server: &Stage) -> Option<Self> {
        let SourceReader { snapshots, state, run } = reader;
        if evaluation.deployed_server()?.stage.command() != server.command() {
            return None;
        }
        let opened_by_server: Vec<_> =
            (state.stage_tasks(&run.project, &run.name, &evaluation.name))
                .filter(|task| task.variant.is_none())
                .map(|task| task.result.reads.as_ref()?.server_files.as_ref())
                .collect::<Option<_>>()?;
        if opened_by_server.is_empty() {
            return None;
        }

        let named = StageFiles::read(snapshots, run, run.code_root, &evaluation.client())?.named;
        let patterns = evaluation.test.as_ref().map(test_file_patterns);
        Some(Self { evaluation, named, patterns, opened_by_server })
    }

    fn has(&self, path: &str) -> bool {
        let Self { evaluation, named, patterns, .. } = self;
        let mut data: Vec<&str> = evaluation.examples.iter().flat_map(|it| it.paths()).collect();
        if let Some(ExampleLayout::Rows(columns)) =
            evaluation.examples.as_ref().map(|it| &it.layout)
        {
            data.extend(columns.files.values().map(String::as_str).filter(|it| !it.is_empty()));
        }
        let mut inputs =
            evaluation.inputs.iter().filter(|(name, _)| !evaluation.is_server_input(name.as_str()));

        named.contains_key(path)
            || patterns.as_ref().is_some_and(|patterns| patterns.matches(path))
            || data.iter().any(|from| Path::new(path).starts_with(from))
            || inputs.any(|(_, input)| input.source.holds_file(path))
    }
}
