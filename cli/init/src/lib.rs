//! Generates a first `runyard.yaml` for an existing repository; the library behind `runyard init`.
//!
//! The source is an `observed` run, a command (`job`), the files of `dvc`, or a W&B sweep. `repository`
//! lists the files and finds the Python environment, and `compose` writes the YAML. For a run, the user's
//! `release_options` and `metric` add an evaluation, a gate and a deployment.
//!
//! Invariant: this crate never executes the repository's code and writes no file. What it cannot
//! determine is a [`PipelineGap`].

mod compose;
mod dvc;
mod error;
mod gap;
mod ignore;
mod job;
mod metric;
mod observed;
mod paths;
mod random_text;
mod release_options;
mod repository;
mod shell;

use std::collections::BTreeMap;
use std::path::Path;

use runyard_pipeline::{Severity, WandbSweep};

pub use error::InitError;
pub use gap::PipelineGap;
pub use ignore::NAME as IGNORE_FILE_NAME;
pub use metric::{GateMetric, LabelCounts, METRIC_NAMES};
pub use observed::{AdhocSubmission, ObservedPython, ObservedRun};
pub use release_options::{
    DATASET_PATH, EVALUATION_SCRIPT_NAME, ReleaseOptions, Scoring, TestData,
};
pub use shell::command_from_arguments;

use job::Job;
use repository::Repository;

/// How many remarks are printed. The file's comments have the others.
const PRINTED_REMARKS_MAX: usize = 3;

/// The files generated for a repository.
#[derive(Debug)]
pub struct GeneratedPipeline {
    /// The contents of the pipeline file.
    pub text: String,
    /// What the user must fill in or check.
    pub gaps: Vec<PipelineGap>,
    /// Remarks that need no action, the most useful first.
    pub notes: Vec<String>,
    /// The names of the stages that were imported from `dvc.yaml`.
    pub imported: Vec<String>,
    /// The contents of the ignore file; `None` if the repository already has one.
    pub ignore_text: Option<String>,
    /// The name and contents of a list of packages that belongs beside the pipeline file.
    pub environment_file: Option<(&'static str, String)>,
}

impl GeneratedPipeline {
    /// Returns the remarks to print, and how many more are only comments in the file. The gaps to check
    /// come before the notes; those that block a run are no remarks.
    pub fn printed_remarks(&self) -> (Vec<String>, usize) {
        let checks = self.gaps.iter().filter(|gap| !gap.is_blocking).map(ToString::to_string);
        let mut remarks = checks.chain(self.notes.iter().cloned());
        (remarks.by_ref().take(PRINTED_REMARKS_MAX).collect(), remarks.count())
    }
}

/// Generates a pipeline called `name` from the `dvc.yaml` files of the repository at the absolute path
/// `root`. Returns `None` if they have no stages.
pub fn generate_from_dvc(root: &Path, name: &str) -> Option<GeneratedPipeline> {
    let repository = repository::list(root);
    let project = dvc::read(root, &repository.files)?;
    Some(finish(root, &repository, compose::from_dvc(&project, &repository, name, root)))
}

/// Generates a pipeline called `name` whose stage `train` runs the shell code `command` in the
/// repository at the absolute path `root`.
///
/// # Errors
/// Fails, with the cause and the remedy, if the command or a file that it names cannot be read.
pub fn generate_from_command(
    root: &Path,
    name: &str,
    command: &str,
) -> Result<GeneratedPipeline, String> {
    let job = Job::read(root, command)?;
    let repository = repository::list(root);
    let composed = compose::from_command(job, &repository, name);
    if let Err(diagnostics) = runyard_pipeline::parse("runyard.yaml", &composed.text) {
        let errors = diagnostics.iter().filter(|found| found.severity == Severity::Error);
        let reasons: Vec<&str> = errors.map(|error| error.message.as_str()).collect();
        return Err(format!(
            "its stage would be invalid ({}): put the command in a script, and name that",
            reasons.join("; ")
        ));
    }
    Ok(finish(root, &repository, composed))
}

/// Generates a pipeline called `name` that repeats `run` in the repository at the absolute path `root`,
/// and judges and deploys its model as `options` say.
///
/// # Errors
/// Fails if a command cannot be written without its credentials, or `options` do not fit the run.
pub fn generate_from_run(
    root: &Path,
    name: &str,
    run: &ObservedRun,
    options: &ReleaseOptions,
) -> Result<GeneratedPipeline, InitError> {
    let repository = repository::list(root);
    let (composed, environment_file) = compose::from_run(run, options, &repository, name)?;
    let generated = finish(root, &repository, composed);
    // The pipeline must get the same code as the run.
    Ok(GeneratedPipeline { environment_file, ignore_text: None, ..generated })
}

/// Proposes the [`ReleaseOptions::datasets`] with which a triggered run would have all data.
pub fn propose_datasets(
    root: &Path,
    name: &str,
    run: &ObservedRun,
    options: &ReleaseOptions,
) -> BTreeMap<String, String> {
    compose::propose_datasets(run, options, &repository::list(root), name)
}

/// Checks `options` before their `scoring` is known.
///
/// # Errors
/// Fails if [`generate_from_run`] would.
pub fn check_release_options(run: &ObservedRun, options: &ReleaseOptions) -> Result<(), InitError> {
    compose::check_from_run(run, options)
}

/// Generates a pipeline called `name` that runs a W&B sweep in the repository at the absolute path
/// `root`.
pub fn generate_from_wandb(root: &Path, name: &str, sweep: &WandbSweep) -> GeneratedPipeline {
    let repository = repository::list(root);
    finish(root, &repository, compose::from_wandb(sweep, &repository, name))
}

/// Checks the text for keys, and adds the notes that are not printed and the ignore file.
fn finish(
    root: &Path,
    repository: &Repository,
    mut composed: compose::GeneratedPipeline,
) -> GeneratedPipeline {
    composed.report_possible_keys(root, repository);
    let checks = composed.gaps.iter().filter(|gap| !gap.is_blocking).count();
    let unprinted = composed.notes.iter().skip(PRINTED_REMARKS_MAX.saturating_sub(checks));
    let comments: String =
        unprinted.map(|note| PipelineGap::new(None, note).comment("Note", 0)).collect();
    if !comments.is_empty() {
        composed.text += &format!("\n{comments}");
    }

    GeneratedPipeline {
        text: composed.text,
        notes: composed.notes,
        gaps: composed.gaps,
        imported: composed.imported_stages,
        ignore_text: ignore::text(root, repository),
        environment_file: None,
    }
}

#[cfg(test)]
mod tests;
