//! Generates a first `runyard.yaml` for an existing repository; the library behind `runyard init`.
//!
//! `repository` finds the scripts, the Python environment and the data. `python`, `options`,
//! `argv`, `dataclass` and `subcommands` extract each script's command-line options, and `role`
//! classifies them. `switches` finds the defaults of its booleans, `saving` finds its checkpoints,
//! and `dvc` reads DVC's files. `compose` turns the result into YAML.
//!
//! Invariant: this crate never executes the repository's code and writes no file. What it cannot
//! determine is a [`PipelineGap`].

mod argv;
mod compose;
mod dataclass;
mod dvc;
mod gap;
mod ignore;
mod options;
mod paths;
mod python;
mod repository;
mod role;
mod saving;
mod subcommands;
mod switches;

use std::path::Path;

use runyard_pipeline::WandbSweep;

pub use gap::PipelineGap;
pub use ignore::NAME as IGNORE_FILE_NAME;
pub use repository::DataPath;
pub use switches::{ScriptSwitches, SwitchDefault};

/// The files generated for a repository, and what the analysis detected in it.
#[derive(Debug)]
pub struct GeneratedPipeline {
    /// The contents of the pipeline file.
    pub text: String,
    /// What the user must fill in or check. The pipeline is complete only if this is empty.
    pub gaps: Vec<PipelineGap>,
    /// Remarks that need no action.
    pub notes: Vec<String>,
    /// The names of the stages that were imported from `dvc.yaml`.
    pub imported: Vec<String>,
    /// The contents of the ignore file; `None` if the repository already has one.
    pub ignore_text: Option<String>,
    /// The detected scripts, in the order in which they run.
    pub scripts: Vec<DetectedScript>,
    /// The detected data files and directories that the code snapshot excludes.
    pub data: Vec<DataPath>,
}

/// A script that became a stage of the generated pipeline.
#[derive(Debug)]
pub struct DetectedScript {
    /// The script's path, relative to the repository.
    pub path: String,
    /// The number of command-line options that the script accepts.
    pub option_count: usize,
}

/// Generates a pipeline called `name` for the repository at the absolute path `root`.
///
/// The stages come from `dvc.yaml` if it has any, and otherwise from the repository's scripts.
pub fn generate(root: &Path, name: &str) -> GeneratedPipeline {
    let mut repository = repository::list(root);
    let composed = match dvc::read(root, &repository.files) {
        Some(project) => compose::from_dvc(&project, &repository, name, root),
        None => {
            repository.find_scripts(root);
            compose::compose(&repository, name, root)
        }
    };
    with_findings(root, repository, composed)
}

/// Generates a pipeline called `name` that runs a W&B sweep in the repository at the absolute path
/// `root`.
pub fn generate_from_wandb(root: &Path, name: &str, sweep: &WandbSweep) -> GeneratedPipeline {
    let mut repository = repository::list(root);
    if let Some(program) = &sweep.program {
        repository.use_training_script(root, program);
    }
    let composed = compose::from_wandb(sweep, &repository, name, root);
    with_findings(root, repository, composed)
}

/// Adds the ignore file, and the scripts and data that the analysis found.
fn with_findings(
    root: &Path,
    repository: repository::Repository,
    composed: compose::GeneratedPipeline,
) -> GeneratedPipeline {
    let ignore_text = ignore::text(root, &repository, &composed.text);
    let scripts = repository
        .scripts()
        .map(|script| DetectedScript {
            path: script.path.clone(),
            option_count: script.options.len(),
        })
        .collect();

    GeneratedPipeline {
        text: composed.text,
        notes: composed.notes,
        gaps: composed.gaps,
        imported: composed.imported_stages,
        ignore_text,
        scripts,
        data: repository.data,
    }
}

#[cfg(test)]
mod tests;
