//! Generates `.runyardignore`, which lists files to exclude from the code snapshot in addition to
//! those that git ignores.

use std::path::Path;

use crate::repository::Repository;

/// The name of the ignore file.
pub const NAME: &str = ".runyardignore";

/// Returns the ignore file's contents, or `None` if the file exists. An existing file is never
/// replaced. Files that a script or the generated `pipeline` may read are not excluded.
pub(super) fn text(root: &Path, repository: &Repository, pipeline: &str) -> Option<String> {
    if root.join(NAME).symlink_metadata().is_ok() {
        return None;
    }

    let mut text =
        "# Files to exclude from the code snapshot, even if git tracks them (.gitignore syntax).\n\
         .github/\n.vscode/\n.idea/\n__pycache__/\n"
            .to_owned();

    let literals = || repository.scripts().flat_map(|script| &script.literals);
    // The scripts of an imported pipeline are not analysed, so any notebook may be in use.
    let is_analysed = repository.scripts().next().is_some() && !repository.has_job;
    for (pattern, word) in [("/README.md", "README.md"), ("*.ipynb", ".ipynb")] {
        if is_analysed && !pipeline.contains(word) && !literals().any(|text| text.contains(word)) {
            text.push_str(&format!("{pattern}\n"));
        }
    }

    if !repository.in_git {
        text.push_str(".venv/\nvenv/\n");
        for data in &repository.data {
            let slash = if data.is_folder { "/" } else { "" };
            text.push_str(&format!("/{}{slash}\n", data.path));
        }
    }
    Some(text)
}
