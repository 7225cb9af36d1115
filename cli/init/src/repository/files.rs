//! Lists the repository files that the code snapshot would contain.

use std::collections::BTreeSet;
use std::path::Path;

use runyard_blobs::files::{ScanLimits, scan_code};

/// The files in the code snapshot, relative to the repository root.
#[derive(Debug, Clone, Default)]
pub(crate) struct RepositoryFiles {
    paths: BTreeSet<String>,
}

/// The prefixes of the paths of the repository's top-level modules.
const SOURCE_DIRS: [&str; 2] = ["", "src/"];

impl RepositoryFiles {
    /// Lists the files under `root`. The result is empty if the directory cannot be read.
    pub(crate) fn read(root: &Path) -> Self {
        let Ok(listing) = scan_code(root, ScanLimits::default()) else { return Self::default() };
        Self { paths: listing.files.iter().map(|file| file.path.to_string()).collect() }
    }

    #[cfg(test)]
    pub(crate) fn from_paths<'a>(paths: impl IntoIterator<Item = &'a str>) -> Self {
        Self { paths: paths.into_iter().map(str::to_owned).collect() }
    }

    /// Returns all paths, sorted.
    pub(crate) fn paths(&self) -> impl Iterator<Item = &str> {
        self.paths.iter().map(String::as_str)
    }

    pub(crate) fn has(&self, path: &str) -> bool {
        self.paths.contains(path)
    }

    /// Returns whether `folder` contains any file.
    pub(crate) fn has_folder(&self, folder: &str) -> bool {
        let prefix = format!("{folder}/");
        self.paths.range(prefix.clone()..).next().is_some_and(|path| path.starts_with(&prefix))
    }

    /// Resolves a script path as written in a command.
    pub(crate) fn resolve_script(&self, path: &str) -> Option<String> {
        let path = path.trim_start_matches("./");
        (path.ends_with(".py") && self.has(path)).then(|| path.to_owned())
    }

    /// Returns the file that defines a dotted module name such as `a.b.c`.
    pub(crate) fn resolve_module(&self, module: &str) -> Option<String> {
        let path = module.trim().replace('.', "/");
        let candidates = SOURCE_DIRS.iter().flat_map(|source| {
            [".py", "/__main__.py", "/__init__.py"].map(|suffix| format!("{source}{path}{suffix}"))
        });
        candidates.into_iter().find(|path| self.has(path))
    }
}
