//! Generates a first `runyard.yaml` for an existing repository; the library behind `runyard init`.
//!
//! `repository` finds the scripts, the Python environment and the data. `python`, `options`,
//! `argv` and `subcommands` extract each script's command-line options, and `role` classifies
//! them. `compose` turns the result into YAML.
//!
//! Invariant: this crate never executes the repository's code and writes no file.

mod argv;
mod compose;
mod ignore;
mod options;
mod python;
mod repository;
mod role;
mod subcommands;

use std::path::Path;

pub use ignore::NAME as IGNORE_FILE_NAME;
pub use repository::DataPath;

/// The files generated for a repository, and what the analysis detected in it.
#[derive(Debug)]
pub struct GeneratedPipeline {
    /// The contents of the pipeline file.
    pub text: String,
    /// Guesses and next steps to show to the user.
    pub notes: Vec<String>,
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
/// Files that cannot be read are skipped.
pub fn generate(root: &Path, name: &str) -> GeneratedPipeline {
    let repository = repository::read(root);
    let composed = compose::compose(&repository, name, root);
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
        ignore_text: ignore::text(root, &repository),
        scripts,
        data: repository.data,
    }
}

#[cfg(test)]
mod tests;
#[cfg(test)]
mod trigger_tests;
