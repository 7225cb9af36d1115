//! Finds the code that an evaluation's test runs, and its *helpers*: the imported files that the
//! pipeline assigns neither to the test nor to the model.

use std::collections::BTreeSet;

use runyard_types::StageName;

use crate::StageWarning;
use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::model::{Gate, Pipeline, Source, Stage, StageKind};
use crate::named_files::{find, find_scripts};
use crate::patterns::{PathPatterns, PatternDialect};

/// Maximum number of files that a warning names.
const NAMED_FILES_MAX: usize = 5;

/// Returns the scripts under `test.files`, or those of the client of a `server:`, with the scripts that
/// they import. `paths` lists the code snapshot, and `read` returns a file's text.
pub fn test_scripts(
    evaluation: &Stage,
    paths: &[&str],
    read: &dyn Fn(&str) -> Option<String>,
) -> BTreeSet<String> {
    let (command, paths) = (command_text(evaluation), BTreeSet::from_iter(paths.iter().copied()));
    let roots = if evaluation.deployed_server().is_some() {
        Vec::from_iter(find(&command, &[], &paths, &|_| None).files)
    } else {
        let listed = code_patterns(evaluation.test.iter().flat_map(|test| &test.files));
        paths.iter().filter(|path| listed.matches(path)).map(|path| (*path).to_owned()).collect()
    };
    find_scripts(&command, &roots, &paths, read)
}

/// Returns the files that the `test.files` of `evaluation` import, but that neither its `test:`, the
/// training nor the server lists or imports.
pub fn test_helpers(
    pipeline: &Pipeline,
    evaluation: &Stage,
    paths: &[&str],
    read: &dyn Fn(&str) -> Option<String>,
) -> BTreeSet<String> {
    let Some(test) = &evaluation.test else { return BTreeSet::new() };
    let listed = code_patterns(&test.files);
    let is_test_input = |path: &str| {
        let mut inputs = test.inputs.iter().filter_map(|name| evaluation.inputs.get(name));
        inputs.any(|input| input.source.holds_file(path))
    };
    let mut helpers = test_scripts(evaluation, paths, read);
    // A script with only `predict` neither reads nor scores examples, so it imports the model's code.
    let has_test_code = |path: &String| {
        read(path).is_none_or(|text| text.contains("def score") || text.contains("def examples"))
    };
    if evaluation.examples.is_some() && !helpers.iter().any(has_test_code) {
        return BTreeSet::new();
    }
    helpers.retain(|path| !listed.matches(path) && !is_test_input(path));

    let paths = paths.iter().copied().collect();
    for stage in model_stages(pipeline, evaluation) {
        if helpers.is_empty() {
            break;
        }
        let imported = find(&command_text(stage), &[], &paths, read).files;
        let [code, excluded] = [&stage.code, &stage.code_exclude].map(code_patterns);
        let is_listed = |path: &str| code.matches(path) && !excluded.matches(path);
        helpers.retain(|path| !imported.contains(path) && !is_listed(path));
    }
    helpers
}

/// Returns a warning for each evaluation that has [helpers](test_helpers) and also runs for a champion.
pub fn test_helper_warnings(
    pipeline: &Pipeline,
    paths: &[&str],
    read: &dyn Fn(&str) -> Option<String>,
) -> Vec<StageWarning> {
    let comparisons = gates(pipeline).filter(|gate| gate.against.is_some());
    let compared = BTreeSet::from_iter(comparisons.map(|gate| &gate.results));

    let mut warnings = Vec::new();
    for stage in pipeline.stages.iter().filter(|stage| compared.contains(&stage.name)) {
        let helpers = test_helpers(pipeline, stage, paths, read);
        if helpers.is_empty() {
            continue;
        }

        let named = helpers.iter().take(NAMED_FILES_MAX).map(|path| format!("`{}`", excerpt(path)));
        let mut files = Vec::from_iter(named).join(", ");
        if helpers.len() > NAMED_FILES_MAX {
            files = format!("{files} and {} more", helpers.len() - NAMED_FILES_MAX);
        }
        let message = format!(
            "its test imports {files}, which the champion keeps as released; list scoring code under \
             `test.files`, and the model's code under `code:` of the training or the deploy stage"
        );
        warnings.push(StageWarning::new(&stage.name, Code::UnlistedTestHelper, message));
    }
    warnings
}

/// Returns the stages that make or serve the model under `evaluates:`.
fn model_stages<'a>(pipeline: &'a Pipeline, evaluation: &Stage) -> Vec<&'a Stage> {
    let training = training_of(pipeline, evaluation);
    let mut models = BTreeSet::new();
    for gate in gates(pipeline).filter(|gate| gate.results == evaluation.name) {
        models.extend(gate.against.iter().map(|against| &against.model.name));
        models.extend(gate.promote.iter().map(|promote| &promote.model));
    }

    let deployments = pipeline.stages.iter().filter_map(|stage| Some((stage, stage.deploy()?)));
    let (mut servers, mut others): (Vec<_>, Vec<_>) =
        deployments.partition(|(_, deploy)| models.contains(&deploy.model.name));
    // An adapter is served as an input. Beside a model's own server, such a stage only depends on it.
    if servers.is_empty() {
        let is_model =
            |source: &Source| matches!(source, Source::Model(it) if models.contains(&it.name));
        others.retain(|(stage, _)| stage.inputs.values().any(|input| is_model(&input.source)));
        servers = others;
    }

    let trainers = pipeline.stages.iter().filter(|stage| training.contains(&stage.name));
    trainers.chain(servers.into_iter().map(|(stage, _)| stage)).collect()
}

/// Returns the stages that make the models of `evaluation`, with their [lenders](Pipeline::lenders).
pub fn training_of(pipeline: &Pipeline, evaluation: &Stage) -> BTreeSet<StageName> {
    let models = evaluation.evaluates.iter().filter_map(|name| evaluation.inputs.get(name));
    let producers = models.filter_map(|input| input.source.stage()).cloned().collect();
    &pipeline.lenders(&producers) | &producers
}

fn gates(pipeline: &Pipeline) -> impl Iterator<Item = &Gate> {
    pipeline.stages.iter().filter_map(|stage| {
        let StageKind::Gate(gate) = &stage.kind else { return None };
        Some(gate)
    })
}

/// Returns the command with the variables' values, which may name scripts or Python's search path.
fn command_text(stage: &Stage) -> String {
    let values = stage.env.values().map(String::as_str);
    Vec::from_iter(stage.command().into_iter().chain(values)).join("\n")
}

pub(crate) fn code_patterns<'a>(patterns: impl IntoIterator<Item = &'a String>) -> PathPatterns {
    PathPatterns::lenient(PatternDialect::Code, &Vec::from_iter(patterns))
}

#[cfg(test)]
mod tests;
