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
    let mut text =
        "# Files to exclude from the code snapshot, in addition to .gitignore (same syntax).\n# A change to \
         any other file reruns stages; use `code:` to narrow \
         that.\n*.md\n.github/\n.vscode/\n.idea/\n__pycache__/\n*.ipynb\n"
            .to_owned();
    if !repository.in_git {
        text.push_str(".venv/\nvenv/\n");
        for data in &repository.data {
            let slash = if data.folder { "/" } else { "" };
            text.push_str(&format!("/{}{slash}\n", data.path));
        }
    }
    Some(text)
}
