//! Records which paths a code snapshot lacks only because git ignores them, and how to include them.
//!
//! Memory and time are bounded: only a few paths are kept, and an ignored directory is read only
//! until it shows one file that a command might need.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

/// Directories whose content tools create again.
pub const TOOL_CACHES: [&str; 7] = [
    "__pycache__",
    ".cache",
    ".ipynb_checkpoints",
    ".mypy_cache",
    ".pytest_cache",
    ".ruff_cache",
    "node_modules",
];
/// The entries that make a directory a virtual environment or a conda environment.
pub const ENVIRONMENT_MARKERS: [&str; 2] = ["pyvenv.cfg", "conda-meta"];
/// Further files and directories of tools, editors and file managers.
const TOOL_NAMES: &[&str] = &[
    ".coverage",
    ".direnv",
    ".DS_Store",
    ".dvc",
    ".gitignore",
    ".gitkeep",
    ".hypothesis",
    ".idea",
    ".nox",
    ".pixi",
    ".python-version",
    ".tox",
    ".vscode",
    "htmlcov",
    "Thumbs.db",
    "wandb",
];
const TOOL_SUFFIXES: &[&str] = &[".pyc", ".pyo", ".egg-info", ".swp", "~"];
/// The number of paths that one message names.
const PATHS_SHOWN: usize = 6;
/// The number of included folders that get a warning.
const FOLDERS_SHOWN: usize = 3;
/// An ignored directory with more entries than this is assumed to have a file that matters.
const ENTRIES_READ_MAX: usize = 200;

/// A folder that a `!pattern` includes. Git's rules still apply to its entries.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct IncludedFolder {
    pub(super) path: PathBuf,
    /// The directory of the `.runyardignore` with that pattern.
    pub(super) rules_dir: PathBuf,
}

/// The paths that git's rules kept out of a code snapshot, without those of tools.
#[derive(Debug, Clone, Default)]
pub struct GitIgnoredPaths {
    /// The snapshot's canonical path.
    root: PathBuf,
    below_included: BTreeMap<IncludedFolder, PathSample>,
    elsewhere: PathSample,
}

/// The first few paths in the order of [`PathGroup`].
#[derive(Debug, Clone, Default)]
struct PathSample {
    /// For each group, its path if it has only one.
    groups: BTreeMap<PathGroup, Option<PathBuf>>,
    has_more: bool,
}

/// A directory, or the files of one directory with one extension. The likeliest data sorts first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct PathGroup {
    is_hidden: bool,
    depth: usize,
    is_file: bool,
    /// A gitignore pattern for the group, relative to the snapshot.
    pattern: String,
}

impl GitIgnoredPaths {
    pub(super) fn new(root: &Path) -> Self {
        Self { root: root.to_owned(), ..Self::default() }
    }

    /// Records the entry at the absolute `path`, unless it is a tool's or has no content.
    pub(super) fn add(&mut self, path: &Path, is_dir: bool, included: Option<&IncludedFolder>) {
        let Ok(relative) = path.strip_prefix(&self.root) else { return };
        if relative.iter().any(is_tool_name) {
            return;
        }

        let sample = match included {
            Some(folder) => self.below_included.entry(folder.clone()).or_default(),
            None => &mut self.elsewhere,
        };
        let group = PathGroup::of(relative, is_dir);
        if let Some(only_path) = sample.groups.get_mut(&group) {
            *only_path = None;
            return;
        }
        if sample.has_more && sample.groups.last_key_value().is_some_and(|(last, _)| *last < group)
        {
            return;
        }

        let mut ancestors = path.ancestors().take_while(|dir| *dir != self.root);
        if ancestors.any(is_tool_dir) || is_dir && !has_user_files(path) {
            return;
        }
        sample.groups.insert(group, Some(relative.to_owned()));
        if sample.groups.len() > PATHS_SHOWN {
            sample.groups.pop_last();
            sample.has_more = true;
        }
    }

    /// Returns a warning for each folder that `.runyardignore` includes only in part.
    pub(super) fn warnings(&self, subject: &str) -> Vec<String> {
        let folders = self.below_included.iter().filter(|(_, sample)| !sample.groups.is_empty());
        let warning = |(folder, sample): (&IncludedFolder, &PathSample)| {
            let file = folder.rules_dir.join(".runyardignore");
            let inner = folder.path.strip_prefix(&folder.rules_dir).unwrap_or(&folder.path);
            format!(
                "{subject} lacks {}, which git ignores: a `!` pattern for a folder does not include \
                 its content; add `!/{}/**` to {}, or list there what should stay out",
                sample.text(),
                escape_pattern(inner),
                file.strip_prefix(&self.root).unwrap_or(&file).display()
            )
        };
        folders.take(FOLDERS_SHOWN).map(warning).collect()
    }

    /// Returns the notes for a command that has failed, each with its remedy. They leave out what
    /// is at or below `unneeded_paths`, such as the command's outputs.
    pub fn failure_notes(mut self, unneeded_paths: &[&Path]) -> Vec<String> {
        self.elsewhere.groups.retain(|group, only_path| {
            let path = only_path.as_deref().unwrap_or(Path::new(&group.pattern));
            !unneeded_paths.iter().any(|unneeded| path.starts_with(unneeded))
        });

        let mut notes = self.warnings("the code snapshot");
        let groups = &self.elsewhere.groups;
        let likeliest = groups.iter().find(|(group, _)| group.pattern.starts_with("data"));
        let Some((first, only_path)) = likeliest.or(groups.first_key_value()) else { return notes };
        let pattern = only_path.as_deref().map_or_else(|| first.pattern.clone(), escape_pattern);
        let lines = if first.is_file {
            format!("`!/{pattern}`")
        } else {
            format!("the two lines `!/{pattern}/` and `!/{pattern}/**`")
        };
        notes.push(format!(
            "the command ran without {}, which git ignores; to upload what it needs, add {}{lines} \
             to .runyardignore, which `run --include PATH` does",
            self.elsewhere.text(),
            if self.elsewhere.groups.len() > 1 { "for example " } else { "" }
        ));
        notes
    }
}

impl PathSample {
    fn text(&self) -> String {
        let names = self.groups.iter().map(|(group, only_path)| match only_path {
            Some(path) => format!("`{}{}`", path.display(), if group.is_file { "" } else { "/" }),
            None => format!("`{}`", group.pattern),
        });
        Vec::from_iter(names).join(", ") + if self.has_more { " and more" } else { "" }
    }
}

impl PathGroup {
    fn of(path: &Path, is_dir: bool) -> Self {
        let mut pattern = escape_pattern(path);
        if !is_dir && let Some(extension) = path.extension() {
            pattern.truncate(pattern.rfind('/').map_or(0, |slash| slash + 1));
            pattern += &format!("*.{}", escape_pattern(Path::new(extension)));
        }
        let is_hidden = path.iter().any(|name| name.as_encoded_bytes().starts_with(b"."));
        Self { is_hidden, depth: path.iter().count(), is_file: !is_dir, pattern }
    }
}

/// Returns a gitignore pattern that matches `path` literally.
pub fn escape_pattern(path: &Path) -> String {
    let mut pattern = String::new();
    for c in path.to_string_lossy().chars() {
        if "\\*?[]{}".contains(c) {
            pattern.push('\\');
        }
        pattern.push(c);
    }
    pattern
}

fn is_tool_name(name: &OsStr) -> bool {
    let name = &*name.to_string_lossy();
    TOOL_CACHES.contains(&name)
        || TOOL_NAMES.contains(&name)
        || TOOL_SUFFIXES.iter().any(|suffix| name.ends_with(suffix))
        || name.starts_with("._")
}

/// Returns whether `dir` is an environment, a cache, or a download of `runyard artifacts get`.
fn is_tool_dir(dir: &Path) -> bool {
    let has = |name: &str| dir.join(name).exists();
    ENVIRONMENT_MARKERS.into_iter().chain(["CACHEDIR.TAG"]).any(has)
        || dir.parent().is_some_and(|parent| parent.ends_with("artifacts"))
            && std::fs::metadata(dir.join(".gitignore")).is_ok_and(|file| file.len() == 2)
}

/// Returns whether there seems to be a file below `dir` that is not a tool's.
fn has_user_files(dir: &Path) -> bool {
    let mut pending_dirs = vec![dir.to_owned()];
    let mut entries_read = 0;
    while let Some(dir) = pending_dirs.pop() {
        for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
            entries_read += 1;
            if entries_read > ENTRIES_READ_MAX {
                return true;
            }
            if is_tool_name(&entry.file_name()) || is_tool_dir(&entry.path()) {
                continue;
            }
            if !entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                return true;
            }
            pending_dirs.push(entry.path());
        }
    }
    false
}

#[cfg(test)]
mod tests;
