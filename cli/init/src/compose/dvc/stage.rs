//! Translates DVC's stages into Runyard's.

use std::collections::BTreeSet;
use std::path::Path;

use super::super::yaml;
use super::command::{self, ImportedParam};
use crate::dvc::{DvcProject, DvcStage, DvcVariable};
use crate::gap::PipelineGap;
use crate::paths::{is_source_file, is_within};
use crate::repository::Repository;

/// A translated stage.
#[derive(Debug, Default)]
pub(super) struct ImportedStage {
    pub(super) name: String,
    /// Whether the stage is written as YAML rather than commented out.
    pub(super) enabled: bool,
    /// What the user must fill in or check. Each is written as a `TODO` comment.
    pub(super) gaps: Vec<PipelineGap>,
    pub(super) params: Vec<ImportedParam>,
    /// The paths of the `file:` inputs.
    pub(super) uploads: Vec<String>,
    pub(super) uses_python: bool,
    /// The lines under the stage's name, without their common indentation.
    body: Vec<String>,
}

impl ImportedStage {
    pub(super) fn write_line(&mut self, line: &str) {
        self.body.push(line.to_owned());
    }

    pub(super) fn add_todo(&mut self, message: &str) {
        self.gaps.push(PipelineGap::new(Some(&self.name), message));
    }

    pub(super) fn add_blocker(&mut self, message: &str) {
        self.gaps.push(PipelineGap::blocking(Some(&self.name), message));
    }

    /// Comments the stage out because of a validation error.
    pub(super) fn disable(&mut self, error: &str) {
        if std::mem::take(&mut self.enabled) {
            self.gaps.iter_mut().for_each(|gap| gap.is_blocking = false);
            self.add_todo(&format!("the stage is commented out: {error}"));
        }
    }

    pub(super) fn text(&self) -> String {
        let prefix = if self.enabled { "  " } else { "  # " };
        let indent = 2;
        let mut text: String = self.gaps.iter().map(|gap| gap.todo_comment(indent)).collect();
        text.push_str(&format!("{prefix}{}:\n", yaml::string(&self.name)));
        for line in &self.body {
            text.push_str(&format!("{prefix}  {line}\n"));
        }
        text
    }
}

/// An output of a translated stage.
#[derive(Debug)]
pub(super) struct NamedOutput {
    /// The stage's index.
    pub(super) stage: usize,
    pub(super) name: String,
    pub(super) path: String,
}

/// What the translation of one stage needs to know about all of them.
#[derive(Debug)]
pub(super) struct DvcImporter<'a> {
    pub(super) project: &'a DvcProject,
    pub(super) repository: &'a Repository,
    pub(super) root: &'a Path,
    /// The name of each stage in the pipeline file.
    pub(super) stage_names: Vec<String>,
    pub(super) outputs: Vec<NamedOutput>,
    pub(super) params: Vec<(DvcVariable, ImportedParam)>,
}

impl<'a> DvcImporter<'a> {
    pub(super) fn new(project: &'a DvcProject, repository: &'a Repository, root: &'a Path) -> Self {
        let mut names = Vec::new();
        let mut outputs = Vec::new();
        let mut taken_stage_names = BTreeSet::new();
        for (index, stage) in project.stages.iter().enumerate() {
            // A dot separates the stage from the output in a reference.
            let name = yaml::identifier(&stage.name.replace('.', "_"), "stage");
            names.push(yaml::claim_unique_name(&name, &mut taken_stage_names));

            let mut taken_output_names = BTreeSet::new();
            for (position, path) in stage.outputs.iter().enumerate() {
                let is_nested =
                    stage.outputs.iter().any(|outer| outer != path && is_within(path, outer));
                if !is_nested && !stage.outputs[..position].contains(path) {
                    let name = yaml::unique_name_from_path(path, &mut taken_output_names);
                    outputs.push(NamedOutput { stage: index, name, path: path.clone() });
                }
            }
        }

        let mut importer =
            Self { project, repository, root, stage_names: names, outputs, params: Vec::new() };
        importer.params = importer.choose_params();
        importer
    }

    /// Translates all stages, in their order.
    pub(super) fn stages(&self) -> Vec<ImportedStage> {
        let stages = self.project.stages.iter().enumerate();
        stages.map(|(index, stage)| self.import_stage(index, stage)).collect()
    }

    fn import_stage(&self, index: usize, stage: &DvcStage) -> ImportedStage {
        let command = command::command_text(stage);
        let mut imported = ImportedStage {
            name: self.stage_names[index].clone(),
            enabled: true,
            uses_python: command.contains("python") || !self.scripts(stage).is_empty(),
            ..ImportedStage::default()
        };

        stage.unsupported_notes.iter().for_each(|message| imported.add_todo(message));
        for line in stage.description.iter().flat_map(|text| text.lines()) {
            imported.write_line(&format!("# {}", yaml::comment_text(line)));
        }
        self.write_command(stage, &mut imported);
        self.write_inputs(index, stage, &mut imported);
        self.write_outputs(index, &mut imported);
        if stage.always_changed {
            imported.write_line("cache: false");
        }
        imported
    }

    fn write_outputs(&self, index: usize, imported: &mut ImportedStage) {
        let mut outputs = self.outputs.iter().filter(|output| output.stage == index).peekable();
        if outputs.peek().is_some() {
            imported.write_line("outputs:");
        }

        for output in outputs {
            let artifact = self.project.artifacts.iter().find(|(path, _)| *path == output.path);
            let (name, path) = (yaml::string(&output.name), yaml::string(&output.path));
            imported.write_line(&match artifact.map(|(_, kind)| kind.as_str()) {
                Some(kind @ ("model" | "dataset")) => {
                    format!("  {name}: {{ path: {path}, type: {kind} }}")
                }
                _ => format!("  {name}: {path}"),
            });

            // A notebook in an output directory is a report.
            let is_code = |file: &&str| is_source_file(file) && !file.ends_with(".ipynb");
            let mut code = self.repository.files.paths().filter(is_code);
            if let Some(file) =
                code.find(|file| *file != output.path && is_within(file, &output.path))
            {
                imported.disable(&format!(
                    "its output {path} holds {file}, and a stage starts with its outputs empty"
                ));
            }
        }
    }
}
