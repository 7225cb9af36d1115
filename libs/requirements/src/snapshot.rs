//! The files from which requirements are read.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Bound;

use crate::requirement_lines::folder_of;

/// Maximum total size in bytes of the files that are read for one stage. A [`Snapshot`] enforces it.
pub const BYTES_MAX: u64 = 16 << 20;

/// A code snapshot. Paths are relative to its root, which is `.`, and have no `..`.
pub trait Snapshot {
    /// Returns a file's text.
    ///
    /// # Errors
    /// Gives the cause, without the file's name.
    fn text(&mut self, path: &str) -> Result<String, String>;

    fn has_file(&self, path: &str) -> bool;

    fn has_folder(&self, path: &str) -> bool;

    /// Returns the directories that have a `pyproject.toml`, in any order.
    fn project_folders(&self) -> Vec<String>;
}

/// A snapshot whose files are known by a list.
pub struct ListedSnapshot<'a> {
    paths: BTreeSet<&'a str>,
    read: &'a mut dyn FnMut(&str) -> Option<String>,
}

impl<'a> ListedSnapshot<'a> {
    /// `read` returns the text of one of the `paths`.
    pub fn new(paths: &[&'a str], read: &'a mut dyn FnMut(&str) -> Option<String>) -> Self {
        Self { paths: paths.iter().copied().collect(), read }
    }
}

impl Snapshot for ListedSnapshot<'_> {
    fn text(&mut self, path: &str) -> Result<String, String> {
        (self.read)(path).ok_or_else(|| "it is missing or unreadable".to_owned())
    }

    fn has_file(&self, path: &str) -> bool {
        self.paths.contains(path)
    }

    fn has_folder(&self, path: &str) -> bool {
        let prefix = format!("{path}/");
        let from_prefix = (Bound::Included(prefix.as_str()), Bound::Unbounded);
        self.paths.range::<str, _>(from_prefix).next().is_some_and(|file| file.starts_with(&prefix))
    }

    fn project_folders(&self) -> Vec<String> {
        let projects =
            self.paths.iter().filter(|path| path.rsplit('/').next() == Some("pyproject.toml"));
        projects.map(|path| folder_of(path).to_owned()).collect()
    }
}

impl fmt::Debug for ListedSnapshot<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ListedSnapshot").field("paths", &self.paths).finish_non_exhaustive()
    }
}
