//! Generates `.runyardignore`, which lists files to exclude from the code snapshot in addition to
//! those that git ignores.

use std::path::Path;

use crate::repository::Repository;

/// The name of the ignore file.
pub const NAME: &str = ".runyardignore";

/// Returns the ignore file's contents, or `None` if the file exists. An existing file is never
/// replaced.
pub(super) fn text(root: &Path, repository: &Repository) -> Option<String> {
    if root.join(NAME).symlink_metadata().is_ok() {
        return None;
    }

    let environments = if repository.in_git { "" } else { ".venv/\nvenv/\n" };
    Some(format!(
        "# Files to exclude from the code snapshot, even if git tracks them (.gitignore syntax).\n\
         .github/\n.vscode/\n.idea/\n__pycache__/\n{environments}"
    ))
}
