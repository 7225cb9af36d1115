//! Decides which entries of a directory belong to a code snapshot.

use std::collections::BTreeSet;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::rc::Rc;

use ignore::gitignore::{Gitignore, GitignoreBuilder};
use runyard_text::{InvalidText, decode_text, looks_like_credentials};

use super::FileError;
use super::git_ignored::IncludedFolder;
use super::git_index::{TrackedPaths, exclude_file, global_ignore_file, ignores_file_modes};

/// Runyard's own ignore file. A `!pattern` in it re-includes files that git ignores.
const IGNORE_FILE: &str = ".runyardignore";

/// The kind of directory that a snapshot is made of.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum CodeSource {
    /// A fresh checkout. Every file is tracked, so git and its ignore files are not consulted.
    Commit,
    #[default]
    WorkTree,
    /// A work tree on macOS. What that system adds or changes by itself is undone, so that the
    /// snapshot equals that of a clone on Linux.
    MacWorkTree,
}

/// The rules in force in one directory. All paths are absolute and canonical.
#[derive(Debug, Clone, Default)]
pub(super) struct IgnoreRules {
    /// The `.runyardignore` files, outermost first. They also apply inside submodules.
    runyard_files: Vec<Rc<Gitignore>>,
    /// The ignore files of the innermost repository, outermost first.
    git_files: Vec<Rc<Gitignore>>,
    /// The innermost repository's index, or `None` if every file is tracked.
    tracked: Option<Rc<TrackedPaths>>,
    /// Whether git ignores this directory, which is entered only for its tracked files.
    is_git_ignored: bool,
    /// The outermost directory at or above this one that a `.runyardignore` includes.
    included_folder: Option<Rc<IncludedFolder>>,
    source: CodeSource,
    /// Whether the index, and not the disk, says which tracked files are executable.
    has_modes_in_index: bool,
}

impl IgnoreRules {
    /// Returns the rules that `dir` inherits from the directories up to its repository's root.
    pub(super) fn inherited_by(
        dir: &Path,
        source: CodeSource,
        git_errors: &mut Vec<String>,
    ) -> Result<Self, FileError> {
        let tracked = (source != CodeSource::Commit).then(Rc::default);
        let mut rules = Self { tracked, source, ..Self::default() };
        let work_tree = dir.ancestors().find(|ancestor| is_repository(ancestor));
        if work_tree.is_none()
            && source != CodeSource::Commit
            && let Some(file) = global_ignore_file(dir)
        {
            rules.git_files.extend(read_patterns(dir, &file)?);
        }
        let Some(work_tree) = work_tree.filter(|work_tree| *work_tree != dir) else {
            return Ok(rules);
        };

        rules.enter_repository(work_tree, dir, git_errors)?;
        let parents: Vec<&Path> =
            dir.ancestors().skip(1).filter(|parent| parent.starts_with(work_tree)).collect();
        for parent in parents.into_iter().rev() {
            rules.read_ignore_files(parent)?;
        }
        Ok(rules)
    }

    /// Adds the rules of `dir` itself. Git's rules start afresh if it is a repository.
    pub(super) fn enter(
        &mut self,
        dir: &Path,
        git_errors: &mut Vec<String>,
    ) -> Result<(), FileError> {
        if is_repository(dir) {
            self.enter_repository(dir, dir, git_errors)?;
        }
        self.read_ignore_files(dir)
    }

    /// Returns whether the file at `path` belongs to the snapshot.
    pub(super) fn includes_file(&self, path: &Path) -> bool {
        self.check(path, false).is_some()
    }

    /// Returns the rules that the subdirectory at `path` inherits, or `None` to leave it out.
    pub(super) fn for_subdirectory(&self, path: &Path) -> Option<Self> {
        let is_git_ignored = self.check(path, true)?;
        let included_folder = self.included_folder.clone().or_else(|| {
            let mut files = self.runyard_files.iter().rev();
            let rules_dir = files.find(|file| file.matched(path, true).is_whitelist())?.path();
            Some(Rc::new(IncludedFolder { path: path.to_owned(), rules_dir: rules_dir.to_owned() }))
        });
        Some(Self { is_git_ignored, included_folder, ..self.clone() })
    }

    pub(super) fn included_folder(&self) -> Option<&IncludedFolder> {
        self.included_folder.as_deref()
    }

    /// Returns whether a `.runyardignore` decides about `path`, so that git's rules do not.
    pub(super) fn is_named_by_runyardignore(&self, path: &Path, is_dir: bool) -> bool {
        innermost_match(&self.runyard_files, path, is_dir).is_some()
    }

    /// Returns whether the file at `path` is untracked, looks like credentials, and is not named by
    /// a `.runyardignore`. A `!` pattern with `*` names it only if the pattern looks like
    /// credentials too, so `!*.pem` does and `!/data/**` does not.
    pub(super) fn withholds_as_credentials(&self, path: &Path) -> bool {
        let is_named = || {
            let mut matches = self.runyard_files.iter().rev().map(|file| file.matched(path, false));
            matches.find_map(|matched| matched.inner().copied()).is_some_and(|glob| {
                let included = glob.original().strip_prefix('!');
                included.is_none_or(|it| !it.contains('*') || looks_like_credentials(it))
            })
        };
        !self.is_tracked(path)
            && (looks_like_credentials(&path.to_string_lossy()) || is_service_account_key(path))
            && !is_named()
    }

    /// Returns whether an empty directory at `path` stands for a submodule. A commit has no other
    /// empty directories.
    pub(super) fn is_submodule(&self, path: &Path) -> bool {
        self.tracked.as_ref().is_none_or(|tracked| tracked.is_submodule(path))
    }

    /// Returns the names that git tracks in `dir`.
    pub(super) fn tracked_names(&self, dir: &Path) -> BTreeSet<&str> {
        self.tracked.as_ref().map(|tracked| tracked.names_in(dir)).unwrap_or_default()
    }

    /// Returns whether the file at `path` is executable, if its own mode does not tell.
    pub(super) fn is_executable(&self, path: &Path) -> Option<bool> {
        self.tracked.as_ref().filter(|_| self.has_modes_in_index)?.is_executable(path)
    }

    /// Returns `None` to leave `path` out. Otherwise returns whether git ignores it, so that it is
    /// included only because it is tracked.
    fn check(&self, path: &Path, is_dir: bool) -> Option<bool> {
        if let Some(is_ignored) = innermost_match(&self.runyard_files, path, is_dir) {
            return (!is_ignored).then_some(false);
        }
        let is_ignored = self.is_git_ignored
            || self.source == CodeSource::MacWorkTree && is_finder_file(path)
            || innermost_match(&self.git_files, path, is_dir) == Some(true);
        (!is_ignored || self.is_tracked(path)).then_some(is_ignored)
    }

    fn is_tracked(&self, path: &Path) -> bool {
        self.tracked.as_ref().is_none_or(|tracked| tracked.covers(path))
    }

    fn enter_repository(
        &mut self,
        work_tree: &Path,
        dir: &Path,
        git_errors: &mut Vec<String>,
    ) -> Result<(), FileError> {
        let Some(tracked) = &mut self.tracked else { return Ok(()) };
        *tracked = Rc::new(TrackedPaths::read(work_tree, dir).unwrap_or_else(|error| {
            git_errors.push(error);
            TrackedPaths::default()
        }));

        self.has_modes_in_index =
            self.source == CodeSource::MacWorkTree && ignores_file_modes(work_tree);
        self.is_git_ignored = false;
        self.git_files.clear();
        for file in global_ignore_file(work_tree).into_iter().chain(exclude_file(work_tree)) {
            self.git_files.extend(read_patterns(work_tree, &file)?);
        }
        Ok(())
    }

    fn read_ignore_files(&mut self, dir: &Path) -> Result<(), FileError> {
        self.runyard_files.extend(read_patterns(dir, &dir.join(IGNORE_FILE))?);
        if self.tracked.is_some() && !self.is_git_ignored {
            self.git_files.extend(read_patterns(dir, &dir.join(".gitignore"))?);
        }
        Ok(())
    }
}

/// Returns whether macOS keeps a folder's view settings or another file's attributes at `path`.
fn is_finder_file(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name == ".DS_Store" || name.as_bytes().starts_with(b"._"))
}

fn is_repository(dir: &Path) -> bool {
    dir.join(".git").exists()
}

/// Recognizes a Google Cloud key, which is named after its project. The size spares most reads.
pub(super) fn is_service_account_key(path: &Path) -> bool {
    path.extension().is_some_and(|it| it == "json")
        && path.metadata().is_ok_and(|file| (2_000..3_000).contains(&file.len()))
        && fs_err::read_to_string(path).is_ok_and(|text| text.contains("BEGIN PRIVATE KEY"))
}

/// Returns whether the innermost file with a matching pattern ignores `path`.
fn innermost_match(files: &[Rc<Gitignore>], path: &Path, is_dir: bool) -> Option<bool> {
    let mut matches = files.iter().rev().map(|file| file.matched(path, is_dir));
    matches.find(|matched| !matched.is_none()).map(|matched| matched.is_ignore())
}

/// Reads the patterns in `file`, which are relative to `dir`, if it exists.
fn read_patterns(dir: &Path, file: &Path) -> Result<Option<Rc<Gitignore>>, FileError> {
    if !file.is_file() {
        return Ok(None);
    }
    let ignore_error = |reason: String| FileError::BadIgnoreFile(file.to_owned(), reason);
    let bytes = fs_err::read(file).map_err(|error| ignore_error(error.to_string()))?;
    // A comment in another encoding must not hide the patterns after it.
    let text = decode_text(&bytes).unwrap_or_else(InvalidText::into_lossy);

    let mut builder = GitignoreBuilder::new(dir);
    for (index, line) in text.lines().enumerate() {
        let added = builder.add_line(None, line);
        added.map_err(|error| ignore_error(format!("line {}: {error}", index + 1)))?;
    }
    builder
        .build()
        .map(|rules| Some(Rc::new(rules)))
        .map_err(|error| ignore_error(error.to_string()))
}
