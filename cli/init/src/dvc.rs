//! Reads a repository's DVC files: the stages of `dvc.yaml`, their variables, and the data that
//! `.dvc` files track.
//!
//! Invariant: whatever cannot be read is listed as a problem, and a malicious file costs bounded
//! time, memory and stack.

mod expand;
mod stage;
mod template;
mod value;

use std::path::Path;

pub(crate) use stage::DvcStage;
pub(crate) use template::{CommandPart, DvcVariable};
pub(crate) use value::DvcValue;

use crate::paths::folder_of;
use crate::repository::{RepositoryFiles, read_text};
use template::{FlagStyle, VariableScope};

/// Maximum number of stages, after expanding `foreach` and `matrix`.
const STAGES_MAX: usize = 200;
/// Maximum number of `dvc.yaml` files, and of `.dvc` files.
const FILES_MAX: usize = 2000;
/// Directories whose files are not part of the main workflow.
const AUXILIARY_DIRS: &[&str] = &[
    "test",
    "tests",
    "testing",
    "docs",
    "doc",
    "examples",
    "example",
    "vendor",
    "third_party",
    "external",
    "build",
    "conf",
    "config",
    "configs",
];

/// The contents of a repository's DVC files. Paths are relative to the repository.
#[derive(Debug, Default)]
pub(crate) struct DvcProject {
    pub(crate) stages: Vec<DvcStage>,
    /// The data that `.dvc` files track.
    pub(crate) tracked_data: Vec<String>,
    /// The paths and types of `artifacts:`.
    pub(crate) artifacts: Vec<(String, String)>,
    /// The outputs that `dvc.lock` records as files rather than directories.
    pub(crate) file_outputs: Vec<String>,
    /// The files and stages that could not be read, each with the reason.
    pub(crate) problems: Vec<String>,
}

/// Reads the DVC files. Returns `None` if there is no `dvc.yaml` that could have stages; DVCLive
/// writes one without.
pub(crate) fn read(root: &Path, files: &RepositoryFiles) -> Option<DvcProject> {
    let mut project = DvcProject::default();
    let style = FlagStyle::from_config(&read_text(root, ".dvc/config").unwrap_or_default());
    let is_pipeline = |path: &&str| path.rsplit('/').next() == Some("dvc.yaml");
    let pipelines = files.paths().filter(is_pipeline).filter(|path| !is_auxiliary_file(path));
    for path in pipelines.take(FILES_MAX) {
        if let Err(reason) = project.read_pipeline(root, path, style) {
            project.problems.push(format!("{path} was not imported: {reason}"));
        }
    }
    if project.stages.is_empty() && project.problems.is_empty() {
        return None;
    }

    for path in files.paths().filter(|path| path.ends_with(".dvc")).take(FILES_MAX) {
        match value::load(root, path) {
            Ok(dvc_file) => {
                project.tracked_data.extend(recorded_outputs(folder_of(path), &dvc_file))
            }
            Err(reason) => project.problems.push(reason),
        }
    }
    Some(project)
}

impl DvcProject {
    fn read_pipeline(&mut self, root: &Path, path: &str, style: FlagStyle) -> Result<(), String> {
        const KEYS: [&str; 7] =
            ["stages", "vars", "params", "metrics", "plots", "artifacts", "datasets"];

        let document = value::load(root, path)?;
        let folder = folder_of(path);
        let is_unknown_key = |(key, _): &&(String, DvcValue)| !KEYS.contains(&key.as_str());
        if let Some((key, _)) = document.as_map("the file")?.iter().find(is_unknown_key) {
            return Err(format!("`{key}` is not a key of dvc.yaml"));
        }

        let definitions = document.field("stages").as_map("`stages`")?;
        if definitions.is_empty() {
            return Ok(());
        }

        let mut scope = VariableScope::new(root, style);
        if let Some(params) =
            resolve_path(folder, "params.yaml").filter(|path| root.join(path).exists())
        {
            let selected_keys = None;
            scope.load_file(&params, selected_keys)?;
        }
        let is_global = true;
        scope.load_vars(folder, document.field("vars"), is_global)?;

        for (name, definition) in definitions {
            let remaining_stages = STAGES_MAX.saturating_sub(self.stages.len());
            match expand::stages(name, definition, folder, &scope, remaining_stages) {
                Ok(stages) => self.stages.extend(stages),
                Err(reason) => self
                    .problems
                    .push(format!("the stage `{name}` of {path} was not imported: {reason}")),
            }
        }

        // Types and `dvc.lock` only refine the outputs, so errors in them are ignored, and need no
        // label (the argument of `as_map` and `as_list`).
        for (_, artifact) in document.field("artifacts").as_map("").unwrap_or_default() {
            let text = |key| scope.interpolate(&artifact.field(key).scalar()?).ok();
            let path = text("path").and_then(|path| resolve_path(folder, &path));
            self.artifacts.extend(path.zip(text("type")));
        }

        let lock = value::load(root, &path.replace("dvc.yaml", "dvc.lock")).unwrap_or_default();
        for (name, lock_entry) in lock.field("stages").as_map("").unwrap_or_default() {
            let Some(stage) = self.stages.iter().rfind(|stage| stage.name == *name) else {
                continue;
            };
            let outputs = lock_entry.field("outs").as_list("").unwrap_or_default().iter();
            let files = outputs.filter(|output| {
                output.field("md5").scalar().is_some_and(|md5| !md5.ends_with(".dir"))
            });
            self.file_outputs.extend(files.filter_map(|output| {
                resolve_path(&stage.working_dir, &output.field("path").scalar()?)
            }));
        }
        Ok(())
    }
}

/// Returns whether a file belongs to a test, an example or a tool rather than to the workflow.
fn is_auxiliary_file(path: &str) -> bool {
    folder_of(path).split('/').any(|name| AUXILIARY_DIRS.contains(&name) || name.starts_with('.'))
}

/// Returns the paths that a `.dvc` file in `folder` tracks.
fn recorded_outputs(folder: &str, dvc_file: &DvcValue) -> Vec<String> {
    let folder = resolve_path(folder, &dvc_file.field("wdir").scalar().unwrap_or_default());
    let outputs = dvc_file.field("outs").as_list("").unwrap_or_default().iter();
    outputs
        .filter_map(|output| resolve_path(folder.as_ref()?, &output.field("path").scalar()?))
        .collect()
}

/// Joins `path` to `folder` and removes `.` and `..`. Returns `None` for a URL, an absolute path, or
/// a path that leaves the repository.
pub(crate) fn resolve_path(folder: &str, path: &str) -> Option<String> {
    if path.starts_with(['/', '~']) || path.contains("://") || path.contains(char::is_control) {
        return None;
    }

    runyard_text::resolve_path(folder, path).inside_root()
}
