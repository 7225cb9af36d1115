//! Asks the system's git which files a repository tracks.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::ops::Bound;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The entries of one repository's index, by absolute path.
#[derive(Debug, Default)]
pub(super) struct TrackedPaths(BTreeMap<PathBuf, EntryMode>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum EntryMode {
    Submodule,
    Executable,
    Other,
}

impl TrackedPaths {
    /// Lists the entries below `dir` in the work tree at `work_tree`. The error has git's own
    /// words.
    pub(super) fn read(work_tree: &Path, dir: &Path) -> Result<Self, String> {
        let output = git(work_tree, dir, &["ls-files", "-z", "--stage"])?;
        let entries = output.split(|&byte| byte == 0).filter_map(|record| {
            let path = &record[record.iter().position(|&byte| byte == b'\t')? + 1..];
            let mode = match record.get(..6)? {
                b"160000" => EntryMode::Submodule,
                b"100755" => EntryMode::Executable,
                _ => EntryMode::Other,
            };
            Some((dir.join(OsStr::from_bytes(path)), mode))
        });
        Ok(Self(entries.collect()))
    }

    /// Returns whether `path` is tracked, or is a directory with a tracked entry.
    pub(super) fn covers(&self, path: &Path) -> bool {
        let mut following = self.0.range::<Path, _>((Bound::Included(path), Bound::Unbounded));
        following.next().is_some_and(|(next, _)| next.starts_with(path))
    }

    pub(super) fn is_submodule(&self, path: &Path) -> bool {
        self.0.get(path) == Some(&EntryMode::Submodule)
    }

    /// Returns `None` unless `path` is tracked.
    pub(super) fn is_executable(&self, path: &Path) -> Option<bool> {
        self.0.get(path).map(|mode| *mode == EntryMode::Executable)
    }

    /// Returns the names of the tracked files and directories in `dir`.
    pub(super) fn names_in(&self, dir: &Path) -> BTreeSet<&str> {
        let following = self.0.range::<Path, _>((Bound::Excluded(dir), Bound::Unbounded));
        let below = following.map_while(|(path, _)| path.strip_prefix(dir).ok());
        below.filter_map(|path| path.iter().next()?.to_str()).collect()
    }
}

/// Returns whether git ignores the executable bits in the work tree, as on a disk that has none.
pub(super) fn ignores_file_modes(work_tree: &Path) -> bool {
    git(work_tree, work_tree, &["config", "--bool", "core.fileMode"])
        .is_ok_and(|output| output == b"false\n")
}

/// Returns the path of the `info/exclude` file of the work tree at `work_tree`.
pub(super) fn exclude_file(work_tree: &Path) -> Option<PathBuf> {
    if work_tree.join(".git").is_dir() {
        return Some(work_tree.join(".git/info/exclude"));
    }
    // A submodule or a linked work tree has its git directory elsewhere.
    let output = git(work_tree, work_tree, &["rev-parse", "--git-path", "info/exclude"]).ok()?;
    Some(work_tree.join(OsStr::from_bytes(output.strip_suffix(b"\n")?)))
}

/// Returns the path of the user's global ignore file, as git would find it in `dir`.
pub(super) fn global_ignore_file(dir: &Path) -> Option<PathBuf> {
    if let Ok(output) = git(dir, dir, &["config", "--path", "core.excludesFile"]) {
        return Some(dir.join(OsStr::from_bytes(output.strip_suffix(b"\n")?)));
    }
    let variable = |name| std::env::var_os(name).filter(|it| !it.is_empty()).map(PathBuf::from);
    let config = variable("XDG_CONFIG_HOME").or_else(|| Some(variable("HOME")?.join(".config")))?;
    Some(config.join("git/ignore"))
}

fn git(work_tree: &Path, dir: &Path, arguments: &[&str]) -> Result<Vec<u8>, String> {
    let mut command = Command::new("git");
    // A repository's fsmonitor hook must not run.
    command.arg("-C").arg(dir).args(["-c", "core.fsmonitor=false"]).args(arguments);
    // A git hook inherits these, and they would select its repository for every submodule too.
    for name in ["GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE", "GIT_COMMON_DIR"] {
        command.env_remove(name);
    }
    command
        .env("GIT_CEILING_DIRECTORIES", work_tree.parent().unwrap_or(work_tree))
        .stdin(Stdio::null());

    let output = command.output().map_err(|error| format!("cannot run git: {error}"))?;
    if output.status.success() {
        return Ok(output.stdout);
    }
    Err(String::from_utf8_lossy(&output.stderr).split_whitespace().collect::<Vec<_>>().join(" "))
}
