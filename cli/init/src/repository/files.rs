//! The files of a repository, as the code snapshot has them.

use std::collections::BTreeSet;
use std::path::Path;

use runyard_blobs::files::{ScanLimits, scan_code};

/// Paths relative to the repository.
#[derive(Debug, Clone, Default)]
pub(super) struct RepositoryFiles {
    paths: BTreeSet<String>,
    /// Links that are no part of it.
    pub(super) links: Vec<String>,
}

/// Folders in which a module of the repository may begin.
const SOURCES: [&str; 2] = ["", "src"];

impl RepositoryFiles {
    /// Lists them; none where the folder can't be read.
    pub(super) fn read(root: &Path) -> Self {
        let Ok(listing) = scan_code(root, ScanLimits::default()) else { return Self::default() };
        let skipped = listing.skipped.iter().filter(|skipped| skipped.why.contains("link"));
        Self {
            links: skipped.map(|skipped| skipped.path.clone()).collect(),
            paths: listing.files.iter().map(|file| file.path.to_string()).collect(),
        }
    }

    #[cfg(test)]
    pub(super) fn of<'a>(paths: impl IntoIterator<Item = &'a str>) -> Self {
        Self { paths: paths.into_iter().map(str::to_owned).collect(), links: Vec::new() }
    }

    pub(super) fn has(&self, path: &str) -> bool {
        self.paths.contains(path)
    }

    /// Whether there is anything in a folder.
    pub(super) fn has_folder(&self, folder: &str) -> bool {
        let begin = format!("{folder}/");
        self.paths.range(begin.clone()..).next().is_some_and(|path| path.starts_with(&begin))
    }

    /// Python's files, the shallowest first.
    pub(super) fn python(&self) -> Vec<&str> {
        let mut found: Vec<&str> =
            self.paths.iter().filter(|path| path.ends_with(".py")).map(String::as_str).collect();
        found.sort_by_key(|path| path.matches('/').count());
        found
    }

    pub(super) fn has_notebooks(&self) -> bool {
        self.paths.iter().any(|path| path.ends_with(".ipynb"))
    }

    /// A script by the path that a command gives it.
    pub(super) fn script(&self, path: &str) -> Option<String> {
        let path = path.trim_start_matches("./");
        (path.ends_with(".py") && self.has(path)).then(|| path.to_owned())
    }

    /// The file of a module, `a.b.c`.
    pub(super) fn module(&self, module: &str) -> Option<String> {
        let path = module.trim().replace('.', "/");
        let candidates = SOURCES.iter().flat_map(|source| {
            [".py", "/__main__.py", "/__init__.py"]
                .map(|end| joined(source, &format!("{path}{end}")))
        });
        candidates.into_iter().find(|path| self.has(path))
    }

    /// The folder in which a top-level module lies that a script in `folder` imports: its own folder, which
    /// Python looks in first, or another of the repository; `None` for what is installed.
    pub(super) fn source_of(&self, module: &str, folder: &str) -> Option<String> {
        let mut candidates = vec![folder.to_owned()];
        candidates.extend(SOURCES.map(str::to_owned));
        candidates.into_iter().find(|source| {
            let path = joined(source, module);
            self.has(&format!("{path}.py")) || self.has_folder(&path)
        })
    }
}

/// A path in a folder, which may be the repository itself.
pub(super) fn joined(folder: &str, path: &str) -> String {
    if folder.is_empty() { path.to_owned() } else { format!("{folder}/{path}") }
}

/// The folder of a path; empty for the repository itself.
pub(super) fn folder_of(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(folder, _)| folder)
}
