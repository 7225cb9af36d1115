//! Lists a commit's tree, and checks its paths and size before anything is written.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use crate::error::{GitError, GitErrorKind};
use crate::names::is_object_id;
use crate::store::BareRepository;

/// The most files and directories in a checkout, including those of its submodules.
const ENTRIES_MAX: usize = 250_000;
/// The most bytes in `.gitmodules` or `.lfsconfig`.
const CONFIG_BYTES_MAX: u64 = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EntryKind {
    File,
    Symlink,
    Directory,
    Submodule,
}

#[derive(Clone, Debug)]
pub(crate) struct TreeEntry {
    pub(crate) kind: EntryKind,
    pub(crate) mode: u32,
    pub(crate) id: String,
    pub(crate) bytes: u64,
    pub(crate) path: PathBuf,
}

impl TreeEntry {
    /// Parses one record of `git ls-tree -l -z`.
    pub(crate) fn parse(record: &[u8]) -> Option<Self> {
        let (header, path) = record.split_at(record.iter().position(|&byte| byte == b'\t')?);
        let fields: Vec<&str> = str::from_utf8(header).ok()?.split_whitespace().collect();
        let &[mode, _, id, size] = fields.as_slice() else { return None };

        let kind = match mode {
            "040000" => EntryKind::Directory,
            "120000" => EntryKind::Symlink,
            "160000" => EntryKind::Submodule,
            _ => EntryKind::File,
        };
        // The size is `-` for a directory, and `BAD` for a blob that a damaged mirror has lost.
        let bytes = size.parse().unwrap_or(0);
        let path = OsStr::from_bytes(&path[1..]).into();
        let mode = u32::from_str_radix(mode, 8).ok()?;
        is_object_id(id).then(|| Self { kind, mode, id: id.to_owned(), bytes, path })
    }
}

/// The entries of one commit. Each path is unique, and its parents are directories of this tree,
/// so no path leads through a symlink or out of the checkout.
pub(crate) struct CommitTree {
    pub(crate) commit: String,
    pub(crate) entries: BTreeMap<PathBuf, TreeEntry>,
}

impl CommitTree {
    pub(crate) async fn list(repository: &BareRepository, commit: &str) -> Result<Self, GitError> {
        Self::list_tree(repository, commit, commit).await
    }

    /// Lists the tree `id`, which is that of `commit` or a pruned copy.
    pub(crate) async fn list_tree(
        repository: &BareRepository,
        commit: &str,
        id: &str,
    ) -> Result<Self, GitError> {
        let operation = format!("list the files of commit {commit}");
        let output = list_recursively(repository, commit, &["-l", "--end-of-options", id]).await?;
        let records = output.split(|&byte| byte == 0).filter(|record| !record.is_empty());

        let mut entries = BTreeMap::<PathBuf, TreeEntry>::new();
        for record in records {
            let refuse = |cause: String| GitError::new(GitErrorKind::Refused, &operation, cause);
            let entry = TreeEntry::parse(record).ok_or_else(|| refuse("invalid entry".into()))?;

            let parent = entry.path.parent().filter(|parent| !parent.as_os_str().is_empty());
            let is_in_directory = parent.is_none_or(|parent| {
                entries.get(parent).is_some_and(|parent| parent.kind == EntryKind::Directory)
            });
            if !is_in_directory || !is_safe(&entry.path) || entries.contains_key(&entry.path) {
                return Err(refuse(format!("the path {:?} is not allowed", entry.path)));
            }

            entries.insert(entry.path.clone(), entry);
        }
        Ok(Self { commit: commit.to_owned(), entries })
    }

    pub(crate) fn of_kind(&self, kind: EntryKind) -> impl Iterator<Item = &TreeEntry> {
        self.entries.values().filter(move |entry| entry.kind == kind)
    }

    /// Reads the file `name`, in git's configuration format, without following its includes.
    pub(crate) async fn read_config_file(
        &self,
        repository: &BareRepository,
        name: &str,
    ) -> Result<BTreeMap<String, String>, GitError> {
        let Some(entry) = self.entries.get(Path::new(name)) else { return Ok(BTreeMap::new()) };
        let operation = format!("read {name} at commit {}", self.commit);
        if entry.kind != EntryKind::File || entry.bytes > CONFIG_BYTES_MAX {
            let cause = format!("it is not a regular file of at most {CONFIG_BYTES_MAX} bytes");
            return Err(GitError::new(GitErrorKind::Refused, operation, cause));
        }

        let args = ["config", "--no-includes", "-z", "--list", "--blob", &entry.id];
        let output = repository
            .run_reading_commits(&[&self.commit], repository.git_command(operation).args(args))
            .await?;
        let output = String::from_utf8_lossy(&output);
        let pairs = output.split('\0').filter_map(|pair| pair.split_once('\n'));
        Ok(pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect())
    }
}

/// Returns the records of `git ls-tree` with `args`, each of which ends with a zero byte.
pub(crate) async fn list_recursively(
    repository: &BareRepository,
    commit: &str,
    args: &[&str],
) -> Result<Vec<u8>, GitError> {
    let command = repository.git_command(format!("list the files of commit {commit}"));
    // With `-t`, a tree that repeats empty directories also reaches the limit on output.
    let command = command.args(["ls-tree", "-r", "-t", "-z"]).args(args);
    let output = repository.run_reading_commits(&[commit], command).await?;
    if output.split_inclusive(|&byte| byte == 0).nth(ENTRIES_MAX).is_some() {
        return Err(too_many_entries());
    }
    Ok(output)
}

pub(crate) fn is_safe(path: &Path) -> bool {
    let mut names = path.as_os_str().as_bytes().split(|&byte| byte == b'/');
    names.all(|name| !matches!(name, b"" | b"." | b"..") && !name.eq_ignore_ascii_case(b".git"))
}

/// The size of a checkout so far, including submodules and LFS objects.
pub(crate) struct CheckoutSize {
    entries: usize,
    bytes: u64,
    pub(crate) bytes_max: u64,
}

impl CheckoutSize {
    pub(crate) fn new(bytes_max: u64) -> Self {
        Self { entries: 0, bytes: 0, bytes_max }
    }

    pub(crate) fn add_tree(&mut self, tree: &CommitTree) -> Result<(), GitError> {
        self.entries += tree.entries.len();
        if self.entries > ENTRIES_MAX {
            return Err(too_many_entries());
        }
        tree.entries.values().try_for_each(|entry| self.add_bytes(entry.bytes))
    }

    pub(crate) fn add_bytes(&mut self, bytes: u64) -> Result<(), GitError> {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.bytes > self.bytes_max {
            let cause = format!("its files are larger than the limit of {} bytes", self.bytes_max);
            return Err(GitError::new(GitErrorKind::TooLarge, "check out the commit", cause));
        }
        Ok(())
    }
}

fn too_many_entries() -> GitError {
    let cause = format!("it exceeds the limit of {ENTRIES_MAX} files and directories");
    GitError::new(GitErrorKind::TooLarge, "check out the commit", cause)
}
