//! Lists the repository files that the code snapshot would contain.

use std::collections::BTreeSet;
use std::path::Path;

use runyard_blobs::files::{ScanLimits, scan_code};

/// The files in the code snapshot, relative to the repository root.
#[derive(Debug, Clone, Default)]
pub(crate) struct RepositoryFiles {
    paths: BTreeSet<String>,
    /// Symlinks that the code snapshot skips.
    pub(crate) skipped_links: Vec<String>,
    /// The files that the code snapshot has in place of symlinks. They are not among `paths`.
    pub(super) symlink_copies: Vec<String>,
}

/// Directories that may contain the repository's top-level modules.
const SOURCE_DIRS: [&str; 2] = ["", "src"];

impl RepositoryFiles {
    /// Lists the files under `root`. The result is empty if the directory cannot be read.
    pub(crate) fn read(root: &Path) -> Self {
        let Ok(listing) = scan_code(root, ScanLimits::default()) else { return Self::default() };
        let skipped = listing.skipped.iter().filter(|skipped| skipped.is_symlink);
        Self {
            skipped_links: skipped.map(|skipped| skipped.path.clone()).collect(),
            symlink_copies: listing
                .symlink_copies
                .iter()
                .map(|copy| copy.path.to_string())
                .collect(),
            paths: listing.files.iter().map(|file| file.path.to_string()).collect(),
        }
    }

    #[cfg(test)]
    pub(crate) fn from_paths<'a>(paths: impl IntoIterator<Item = &'a str>) -> Self {
        Self { paths: paths.into_iter().map(str::to_owned).collect(), ..Self::default() }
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

    /// Returns the Python files, shallowest first.
    pub(crate) fn python_files(&self) -> Vec<&str> {
        let mut python_files: Vec<&str> =
            self.paths.iter().filter(|path| path.ends_with(".py")).map(String::as_str).collect();
        python_files.sort_by_key(|path| path.matches('/').count());
        python_files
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
            [".py", "/__main__.py", "/__init__.py"]
                .map(|suffix| join_path(source, &format!("{path}{suffix}")))
        });
        candidates.into_iter().find(|path| self.has(path))
    }

    /// Returns the directory that provides a top-level `module` imported by a script in `folder`.
    /// Like Python, checks `folder` first, then the repository's source directories. Returns `None`
    /// for an installed module.
    pub(crate) fn module_source_dir(&self, module: &str, folder: &str) -> Option<String> {
        let mut candidates = vec![folder.to_owned()];
        candidates.extend(SOURCE_DIRS.map(str::to_owned));
        candidates.into_iter().find(|source| {
            let path = join_path(source, module);
            self.has(&format!("{path}.py")) || self.has_folder(&path)
        })
    }
}

/// Joins `path` to `folder`, which is empty for the repository root.
pub(crate) fn join_path(folder: &str, path: &str) -> String {
    if folder.is_empty() { path.to_owned() } else { format!("{folder}/{path}") }
}

/// Returns a path's directory, which is empty for the repository root.
pub(crate) fn folder_of(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(folder, _)| folder)
}
