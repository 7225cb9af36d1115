//! From a repository to the text of a pipeline file.

mod command;
mod stages;
mod yaml;

use std::path::Path;

use crate::repository::Repository;

/// Above this, data is suggested as a mount, in bytes.
pub(super) const MOUNT_BYTES: u64 = 20 << 30;

/// A file that was written, and what its author should know.
#[derive(Debug)]
pub(super) struct GeneratedPipeline {
    pub(super) text: String,
    /// What to do next, or what was guessed.
    pub(super) notes: Vec<String>,
}

/// The file's text; `root` is the repository's absolute path, for mounts.
pub(super) fn compose(repository: &Repository, name: &str, root: &Path) -> GeneratedPipeline {
    let mut plan = stages::PipelineComposer::new(repository, name, root);
    plan.all();
    let mut text = format!(
        "# What happens to {name}, stage by stage. `runyard validate` checks it, `runyard plan` shows what\n\
         # would run, `runyard run` runs it. Written by `runyard init`; it is yours to change.\n\
         version: 1\n\
         name: {name}\n"
    );
    text.push_str(&yaml::params(plan.params()));
    match (&repository.environment.file, &repository.environment.note) {
        (Some(python), _) => text.push_str(&format!(
            "\n# The environment of every stage: built once on each node, kept as long as the file stays the same.\n\
             defaults:\n  python: {python}\n"
        )),
        (None, Some(note)) => text.push_str(&format!("\n# {note}.\n")),
        (None, None) => {}
    }
    text.push_str("\nstages:\n");
    text.push_str(&plan.text());
    GeneratedPipeline { text, notes: plan.notes() }
}

/// The three lines that give a row per example.
pub(super) const THREE_LINES: [&str; 3] = [
    "import csv, os",
    r#"rows = csv.writer(open(os.path.join(os.environ.get("RUNYARD_RESULTS", "/tmp"), "rows.csv"), "w", newline=""))"#,
    r#"rows.writerows([("example_id", "y_true", "y_pred"), *zip(ids, y_true, y_pred)])"#,
];
