//! Lists a repository's files, its Python environment and what git knows about it.

mod environment;
mod files;
mod git;

use std::path::Path;

use runyard_text::{InvalidText, decode_text};

use environment::Environment;
pub(super) use files::RepositoryFiles;

/// Maximum size of a file that is read, in bytes.
const FILE_BYTES_MAX: u64 = 1 << 20;

#[derive(Debug, Clone, Default)]
pub(super) struct Repository {
    pub(super) environment: Environment,
    pub(super) in_git: bool,
    pub(super) default_branch: Option<String>,
    /// The paths that git ignores; directories end in `/`.
    pub(super) git_ignored: Vec<String>,
    pub(super) files: RepositoryFiles,
}

/// Lists the files of the repository at `root`, and detects its environment.
pub(super) fn list(root: &Path) -> Repository {
    let files = RepositoryFiles::read(root);
    let ignored = git::ignored(root);
    Repository {
        in_git: ignored.is_some(),
        git_ignored: ignored.unwrap_or_default(),
        default_branch: git::default_branch(root),
        environment: Environment::read(root, &files),
        files,
    }
}

impl Repository {
    /// Returns whether the code snapshot contains `path` or anything under it.
    pub(super) fn snapshot_contains(&self, path: &str) -> bool {
        self.files.has(path) || self.files.has_folder(path)
    }
}

/// Reads a file of the repository. The error is the cause, without the file's name.
pub(super) fn read_bytes(root: &Path, path: &str) -> Result<Vec<u8>, String> {
    let full_path = root.join(path);
    let metadata = full_path.metadata().map_err(|error| error.kind().to_string())?;
    if !metadata.is_file() || metadata.len() > FILE_BYTES_MAX {
        return Err("it is not a file of at most 1 MiB".into());
    }
    fs_err::read(&full_path).map_err(|error| error.kind().to_string())
}

/// Reads a file of the repository, with U+FFFD for invalid bytes. Returns `None` if it is unreadable or
/// too large.
pub(super) fn read_text(root: &Path, path: &str) -> Option<String> {
    Some(decode_text(&read_bytes(root, path).ok()?).unwrap_or_else(InvalidText::into_lossy))
}
