//! Generates the text of a pipeline file from an analysed repository.

mod command;
mod stages;
mod yaml;

use std::path::Path;

use crate::repository::Repository;

/// Data of this many bytes or more is suggested as a `mount:` input.
pub(super) const MOUNT_BYTES: u64 = 20 << 30;

/// The generated pipeline file, with notes for the user.
#[derive(Debug)]
pub(super) struct GeneratedPipeline {
    pub(super) text: String,
    /// Next steps, and the guesses that were made.
    pub(super) notes: Vec<String>,
}

/// Generates the pipeline file. `root` is the repository's absolute path, used for mounts.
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

/// A Python snippet, suggested to the user, that writes one result row per example.
pub(super) const THREE_LINES: [&str; 3] = [
    "import csv, os",
    r#"rows = csv.writer(open(os.path.join(os.environ.get("RUNYARD_RESULTS", "/tmp"), "rows.csv"), "w", newline=""))"#,
    r#"rows.writerows([("example_id", "y_true", "y_pred"), *zip(ids, y_true, y_pred)])"#,
];
