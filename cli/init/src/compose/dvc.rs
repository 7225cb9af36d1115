//! Generates a pipeline file from DVC's stages, one stage for each.

mod command;
mod inputs;
mod stage;

use std::collections::BTreeSet;
use std::path::Path;

use runyard_pipeline::Severity;

use super::{GeneratedPipeline, PipelineHeader, yaml};
use crate::dvc::DvcProject;
use crate::gap::PipelineGap;
use crate::repository::Repository;
use command::ImportedParam;
use stage::{DvcImporter, ImportedStage};

/// The stage of a pipeline for which none could be imported. It fails, so that a run of the
/// unfinished file does not look like a success.
const PLACEHOLDER_STAGE: &str = "  todo:\n    run: echo \"no training command; run runyard init --force -- COMMAND\" >&2 && exit 1\n";

/// Generates the pipeline file. A stage that Runyard would reject is commented out with the reason,
/// so the file is always valid.
pub(crate) fn compose(
    project: &DvcProject,
    repository: &Repository,
    name: &str,
    root: &Path,
) -> GeneratedPipeline {
    let mut stages = DvcImporter::new(project, repository, root).stages();

    // Each round disables at least one stage. Stages that take inputs from it follow in the next.
    loop {
        let (pipeline, stage_offsets) = render(project, repository, name, &stages);
        let Err(diagnostics) = runyard_pipeline::parse("runyard.yaml", &pipeline.text) else {
            return pipeline;
        };

        let enabled_before = stages.iter().filter(|stage| stage.enabled).count();
        let errors = || diagnostics.iter().filter(|error| error.severity == Severity::Error);
        for error in errors() {
            let offset = error.labels.first().map_or(0, |label| label.span.start);
            let index = stage_offsets.iter().rposition(|start| *start <= offset);
            if let Some(stage) = index.and_then(|index| stages.get_mut(index)) {
                stage.disable(&error.message);
            }
        }

        if stages.iter().filter(|stage| stage.enabled).count() == enabled_before {
            // The error is in no single stage; for example, the file is too large.
            let reason = errors().next().map_or("", |error| error.message.as_str());
            let problems = vec![format!("dvc.yaml was not imported: {reason}")];
            let empty_project = DvcProject { problems, ..DvcProject::default() };
            let no_stages = [];
            let (pipeline, _) = render(&empty_project, repository, name, &no_stages);
            return pipeline;
        }
    }
}

/// Returns the pipeline, and the byte offset at which each stage starts.
fn render(
    project: &DvcProject,
    repository: &Repository,
    name: &str,
    stages: &[ImportedStage],
) -> (GeneratedPipeline, Vec<usize>) {
    let enabled_stages = || stages.iter().filter(|stage| stage.enabled);
    let mut params: Vec<&ImportedParam> = Vec::new();
    for param in enabled_stages().flat_map(|stage| &stage.params) {
        if !params.iter().any(|added| added.name == param.name) {
            params.push(param);
        }
    }

    // A gap is a `TODO` for the user. These concern the whole pipeline, so they name no stage.
    let mut gaps: Vec<PipelineGap> = project
        .problems
        .iter()
        .take(PROBLEMS_MAX)
        .map(|problem| PipelineGap::new(None, &problem.chars().take(500).collect::<String>()))
        .collect();
    if let Some(omitted @ 1..) = project.problems.len().checked_sub(PROBLEMS_MAX) {
        gaps.push(PipelineGap::new(
            None,
            &format!("{omitted} more stages or files were not imported"),
        ));
    }
    if repository.environment.uses_gpu && enabled_stages().next().is_some() {
        let message = "DVC does not say which stages need a GPU, and a stage gets none by default: add \
                       `resources: { gpu: 1 }` to those that do";
        gaps.push(PipelineGap::new(None, message));
    }

    let uploads: BTreeSet<String> =
        enabled_stages().flat_map(|stage| stage.uploads.clone()).collect();
    let needs_python = enabled_stages().any(|stage| stage.uses_python);
    let header = PipelineHeader {
        repository,
        name,
        uploads: &uploads,
        params: &params_block(&params),
        secrets: &[],
        needs_python,
        has_triggers: true,
    };
    let mut text = header.text(&mut gaps);

    let mut stage_offsets = Vec::new();
    for (index, stage) in stages.iter().enumerate() {
        text.push_str(if index == 0 { "" } else { "\n" });
        stage_offsets.push(text.len());
        text.push_str(&stage.text());
        gaps.extend(stage.gaps.iter().cloned());
    }
    if enabled_stages().next().is_none() {
        text.push_str(PLACEHOLDER_STAGE);
        gaps.iter_mut().for_each(|gap| gap.is_blocking = true);
    }

    let param_files: BTreeSet<&String> =
        project.stages.iter().flat_map(|stage| &stage.file_params).map(|(file, _)| file).collect();
    let mut notes: Vec<String> = param_files
        .into_iter()
        .map(|file| {
            format!(
                "stages read parameters from {}, so `-p` cannot change those: edit the file, which reruns \
                 the stages that open it",
                yaml::comment_text(file)
            )
        })
        .collect();
    if enabled_stages().next().is_some() {
        notes.push("DVC has no gates or deployments, so none were generated".into());
    }

    let imported = enabled_stages().map(|stage| stage.name.clone()).collect();
    (GeneratedPipeline { text, notes, gaps, imported_stages: imported }, stage_offsets)
}

/// Formats the `params:` block. Returns an empty string if there are no parameters.
fn params_block(params: &[&ImportedParam]) -> String {
    if params.is_empty() {
        return String::new();
    }

    let mut block = "\n# Set them with `runyard run -p NAME=VALUE`; stages see them as $RUNYARD_PARAM_NAME.\nparams:\n".to_owned();
    for ImportedParam { name, declaration } in params {
        block.push_str(&format!("  {}: {declaration}\n", yaml::string(name)));
    }
    block
}

/// Maximum number of problems that are listed one by one.
const PROBLEMS_MAX: usize = 50;
