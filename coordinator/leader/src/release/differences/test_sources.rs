//! Collects the sources of a gate's test: its evaluation, and the stages that make its data.

use std::collections::BTreeSet;

use runyard_pipeline::named_files::is_script;
use runyard_pipeline::{
    Examples, Gate, PathPatterns, PatternDialect, PreparationStep, Source, Stage, TestDefinition,
    param_variable,
};
use runyard_proto::v1::CodeFile;
use runyard_state::entity::{Run, SourceKind, SourceSet, Task};
use runyard_types::FrozenText::{FileSource, InputSource, OutputSource, ParameterSource};

use super::{RunInState, model_stage, with_lenders};
use crate::content_key::test_file_patterns;
use crate::release::snapshots::CodeSnapshots;
use crate::release::sources::{SourceReader, StageFiles, add_inputs, file_source};
use crate::stage_spec::{mentions_param, visible_params};

#[derive(Debug, Default)]
pub(super) struct TestSources {
    pub(super) own: SourceSet,
    /// The files and parameters of the stages that only make the model.
    pub(super) of_training: SourceSet,
}

/// If the test is `declared`, nothing else of the evaluation counts. Returns `None` if the code
/// snapshot cannot be read.
pub(super) fn test_sources(
    snapshots: &dyn CodeSnapshots,
    RunInState { state, run }: RunInState<'_>,
    gate: &Gate,
    declared: Option<&TestDefinition>,
) -> Option<TestSources> {
    let trainer = model_stage(run, gate);
    let mut evaluation =
        run.pipeline.stage(gate.results.as_str())?.without_deployed_server().into_owned();
    let models = std::mem::take(&mut evaluation.evaluates);
    // Without `evaluates:`, the model under test is the output that the gate promotes.
    evaluation.inputs.retain(|name, input| {
        let is_promoted = trainer.is_some() && input.source.stage() == trainer;
        !(models.contains(name) || models.is_empty() && is_promoted)
            && declared.is_none_or(|test| test.inputs.contains(name))
    });

    let producers = evaluation.inputs.values().filter_map(|input| input.source.stage());
    let (trainers, producers): (BTreeSet<_>, BTreeSet<_>) =
        producers.cloned().partition(|producer| Some(producer) == trainer);
    let test_stages = with_lenders(run, producers);

    let reader = SourceReader { snapshots, state, run };
    let mut sources = TestSources::default();
    let date = run.pipeline.date_param.as_ref().and_then(|name| run.params.get(name.as_str()));
    let baseline = gate.against_results.as_ref().and_then(|it| run.pipeline.stage(it.as_str()));
    let baseline = baseline.map(Stage::without_deployed_server);
    for stage in test_stages.iter().copied().chain(baseline.as_deref()).chain([&evaluation]) {
        if let Some(test) = declared.filter(|_| stage.name == evaluation.name) {
            add_declared(&mut sources.own, reader, stage, test)?;
        } else {
            reader.add_common(&mut sources.own, stage);
            add_named(&mut sources.own, snapshots, run, stage)?;
        }
        // As written, so that choosing another version differs from getting a newer one.
        for input in stage.inputs.values().filter(|it| !matches!(it.source, Source::File(_))) {
            // Another day is newer data too.
            let without_date = |text: &str| match date {
                Some(date) if !input.chosen_patterns.is_empty() => {
                    text.replace(date.as_str(), "DATE")
                }
                _ => text.to_owned(),
            };
            let include = Vec::from_iter(input.include.iter().map(|it| without_date(it)));
            let name = format!("{InputSource}{}", without_date(&input.source.to_string()));
            sources.own.add(SourceKind::Declared, name, &include);
        }
        for (name, input) in stage.inputs.iter().filter(|(_, input)| input.rows.is_some()) {
            let select = run.pipeline.preparing_need(stage, input, PreparationStep::Select);
            let capture = select.and_then(|it| it.preparation.as_ref()?.capture.as_ref());
            let selector = (input.rows, input.optional, capture.map(|it| (&it.labels, &it.key)));
            sources.own.add(SourceKind::Declared, format!("`rows` of input {name}"), &selector);
        }
        if !stage.cache && gate.evaluations().all(|name| *name != stage.name) {
            let tasks = state.stage_tasks(&run.project, &run.name, &stage.name);
            let outputs = Vec::from_iter(tasks.map(|task| &task.result.outputs));
            sources.own.add(
                SourceKind::Uncached,
                format!("{OutputSource}{}", stage.name),
                &outputs,
            );
        }
    }

    // Another output of the training may be a tokenizer or a held-out split. So the training's data
    // can explain a change of the test, but its code is no part of the test.
    let mut of_trainers = SourceSet::default();
    for stage in with_lenders(run, trainers) {
        reader.add_common(&mut of_trainers, stage);
    }
    sources.own.0.extend(of_trainers.0.into_iter().filter(|it| it.kind.is_data()));

    for stage in with_lenders(run, trainer.into_iter().cloned().collect()) {
        if test_stages.iter().all(|other| other.name != stage.name) {
            add_named(&mut sources.of_training, snapshots, run, stage)?;
        }
    }
    Some(sources)
}

/// Adds what `test` names. `evaluation` has only the test's inputs.
pub(super) fn add_declared(
    sources: &mut SourceSet,
    reader: SourceReader<'_>,
    evaluation: &Stage,
    test: &TestDefinition,
) -> Option<()> {
    let SourceReader { snapshots, state, run } = reader;
    let mut task = Task::clone(state.result_task(run, &evaluation.name)?);
    task.inputs.retain(|input| test.inputs.contains(input.name.as_str()));
    add_inputs(sources, (state, run), evaluation, &task);

    let listing = listing(snapshots, run)?;
    if let Some(examples) = &evaluation.examples {
        add_examples(sources, examples, &test.files, &listing);
    } else {
        let patterns = test_file_patterns(test);
        for file in listing.iter().filter(|file| patterns.matches(&file.path)) {
            sources.add(SourceKind::Declared, file_source(&file.path), &file.chunks);
        }
    }
    for name in &test.params {
        sources.add(
            SourceKind::Declared,
            format!("{ParameterSource}{name}"),
            &run.params.get(name.as_str()),
        );
    }
    Some(())
}

/// Adds how a stage reads its `examples`, and what its `patterns` match. The data in a folder is one
/// source, because it may have many thousands of files.
fn add_examples<'a>(
    sources: &mut SourceSet,
    examples: &Examples,
    patterns: impl IntoIterator<Item = &'a String>,
    listing: &[CodeFile],
) {
    let Examples { from, layout, metric, in_flight: _ } = examples;
    sources.add(SourceKind::Declared, "`examples`", &(from, layout, metric));

    for pattern in patterns {
        let matcher = PathPatterns::lenient(PatternDialect::Code, &[pattern]);
        let mut data = Vec::new();
        for file in listing.iter().filter(|file| matcher.matches(&file.path)) {
            if file.path == *pattern || is_script(&file.path) {
                sources.add(SourceKind::Declared, file_source(&file.path), &file.chunks);
            } else {
                data.push((&file.path, &file.chunks));
            }
        }
        if !data.is_empty() {
            sources.add(SourceKind::Declared, format!("{InputSource}{pattern}"), &data);
        }
    }
}

fn listing(snapshots: &dyn CodeSnapshots, run: &Run) -> Option<Vec<CodeFile>> {
    run.code_root.map_or(Some(Vec::new()), |root| snapshots.listing(&run.project, root))
}

/// Adds the files and parameters that a stage names. Files that only `code:` matches are left out,
/// because a pattern such as `src/**` would make every change a change of the test. With `examples`,
/// that key lists the test's data.
pub(super) fn add_named(
    sources: &mut SourceSet,
    snapshots: &dyn CodeSnapshots,
    run: &Run,
    stage: &Stage,
) -> Option<()> {
    let files = StageFiles::read(snapshots, run, run.code_root, stage)?;
    for (path, digest) in &files.named {
        sources.add(SourceKind::Declared, format!("{FileSource}{path}"), digest);
    }
    if let Some(examples) = &stage.examples {
        add_examples(sources, examples, &stage.code, &listing(snapshots, run)?);
    }
    for (name, value) in visible_params(run, stage) {
        if mentions_param(stage, &name) || files.variables.contains(&param_variable(&name)) {
            sources.add(SourceKind::Declared, format!("{ParameterSource}{name}"), &value);
        }
    }
    Some(())
}
