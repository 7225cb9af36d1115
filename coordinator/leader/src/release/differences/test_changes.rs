//! Finds the changes since a release that can make today's test unfair to its model.

use std::collections::BTreeSet;

use runyard_pipeline::named_files::{is_never_code, is_script};
use runyard_pipeline::output_path::OutputMatcher;
use runyard_pipeline::{Pipeline, Stage, TestDefinition, test_helpers};
use runyard_state::entity::{SourceKind, SourceSet};

use super::test_sources::{add_declared, add_named};
use super::{DATA_ENDINGS, RunInState, changed_files, changed_sources, with_lenders};
use crate::release::snapshots::CodeSnapshots;
use crate::release::sources::{
    COMMAND_SOURCE, RESOURCES_SOURCE, SourceReader, StageFiles, file_source,
};

/// An evaluation stage and its run.
pub type EvaluationInRun<'a> = (RunInState<'a>, &'a Stage);

/// How the tests of two evaluations differ.
#[derive(Debug, PartialEq, Eq)]
pub struct TestChanges {
    /// The changed commands and code files of the stages that produce the test's inputs.
    pub producers: Vec<String>,
    /// Whether anything else differs, such as the scorer, a judge or the raw data.
    pub has_others: bool,
}

/// Returns the [helpers](test_helpers) of either evaluation whose contents differ between the runs.
/// `None` if a code snapshot cannot be read.
pub fn changed_test_helpers(
    snapshots: &dyn CodeSnapshots,
    [released, today]: [EvaluationInRun<'_>; 2],
) -> Option<Vec<String>> {
    let mut helpers = BTreeSet::new();
    for ((RunInState { run, .. }, evaluation), (other, _)) in [(released, today), (today, released)]
    {
        let Some(root) = run.code_root else { continue };
        let listing = snapshots.listing(&run.project, root)?;
        let paths = Vec::from_iter(listing.iter().map(|file| file.path.as_str()));

        // A run that ends with its gate does not record the server.
        let mut pipeline = Pipeline::clone(&run.pipeline);
        if run.deploy_stages().next().is_none() {
            pipeline.stages.extend(other.run.deploy_stages().map(|(stage, _)| stage.clone()));
        }
        helpers.extend(test_helpers(
            &pipeline,
            evaluation,
            &paths,
            &snapshots.reader(&run.project, root),
        ));
    }

    let mut changed = changed_files(snapshots, [released.0.run, today.0.run])?;
    changed.retain(|path| helpers.contains(path));
    Some(changed)
}

/// Compares a released evaluation's test with today's. `None` if a code snapshot cannot be read.
pub fn test_changes(
    snapshots: &dyn CodeSnapshots,
    sides: [EvaluationInRun<'_>; 2],
) -> Option<TestChanges> {
    let [_, (_, today)] = sides;
    let [before, now] = sides.map(|side @ (_, evaluation)| {
        TestParts::read(snapshots, side, evaluation.test.as_ref().or(today.test.as_ref()))
    });
    let (before, now) = (before?, now?);

    let changes =
        |sets| changed_sources(sets, &SourceSet::default(), sides.map(|(side, _)| side.run));
    let producers = changes([&before.producer_code, &now.producer_code]).into_iter();
    Some(TestChanges {
        producers: producers.map(|change| change.description).collect(),
        has_others: !changes([&before.others, &now.others]).is_empty(),
    })
}

/// The sources of a test, divided as in [`TestChanges`].
#[derive(Default)]
struct TestParts {
    producer_code: SourceSet,
    others: SourceSet,
}

impl TestParts {
    fn read(
        snapshots: &dyn CodeSnapshots,
        (RunInState { state, run }, evaluation): EvaluationInRun<'_>,
        test: Option<&TestDefinition>,
    ) -> Option<Self> {
        let mut client = evaluation.without_deployed_server().into_owned();
        client.inputs.retain(|name, _| {
            !evaluation.evaluates.contains(name)
                && test.is_none_or(|test| test.inputs.contains(name))
        });

        let reader = SourceReader { snapshots, state, run };
        let Self { mut producer_code, mut others } = Self::default();
        let producers = client.inputs.values().filter_map(|input| input.source.stage());
        for stage in with_lenders(run, producers.cloned().collect()) {
            add_code(&mut producer_code, reader, stage)?;
            reader.add_common(&mut others, stage);
            add_named(&mut others, snapshots, run, stage)?;
        }
        let code_names = BTreeSet::from_iter(producer_code.0.iter().map(|source| &source.name));
        others.0.retain(|source| !code_names.contains(&source.name));

        if let Some(test) = test {
            add_declared(&mut others, reader, &client, test)?;
        } else {
            add_code(&mut others, reader, &client)?;
            reader.add_common(&mut others, &client);
            add_named(&mut others, snapshots, run, &client)?;
        }
        others.0.retain(|source| source.name != RESOURCES_SOURCE);
        Some(Self { producer_code, others })
    }
}

/// Adds a stage's command and the files that it lists or names, except data and documentation.
fn add_code(sources: &mut SourceSet, reader: SourceReader<'_>, stage: &Stage) -> Option<()> {
    let SourceReader { snapshots, run, .. } = reader;
    sources.add(SourceKind::Declared, COMMAND_SOURCE, &stage.command());

    let outputs = Vec::from_iter(stage.outputs.values().map(|it| OutputMatcher::new(&it.path)));
    let is_data = |path: &str| {
        DATA_ENDINGS.iter().any(|ending| path.ends_with(ending))
            || stage.inputs.values().any(|input| input.source.holds_file(path))
            || outputs.iter().any(|output| output.covers(path))
    };
    let without_requirements = Stage { python: None, ..stage.clone() };
    let files = StageFiles::read(snapshots, run, run.code_root, &without_requirements)?;
    for (path, digest) in files.named.iter().chain(&files.matched) {
        if is_script(path) || !is_data(path) && !is_never_code(path) {
            sources.add(SourceKind::Declared, file_source(path), digest);
        }
    }
    Some(())
}

#[cfg(test)]
mod tests;
