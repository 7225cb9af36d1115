//! A bare repository on disk: its creation, repair and garbage collection.
//!
//! The caller holds the mirror's lock, so any lock file or temporary file found here is stale.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use crate::disk::{children, disk_io, files_below, remove};
use crate::error::{GitError, GitErrorKind};
use crate::names::{SHA256_DIGITS, mirror_ref};
use crate::process::GitCommand;

/// Subdirectories that are not git's, and that survive when a damaged repository is cleared.
pub(crate) const CHECKOUTS_DIR: &str = "checkouts";
pub(crate) const SUBMODULES_DIR: &str = "submodules";
pub(crate) const LFS_DIR: &str = "lfs";

/// Each fetch adds one pack. Garbage is collected when there are more than this.
const PACKS_MAX: usize = 30;

#[derive(Clone, Debug)]
pub(crate) struct BareRepository {
    pub(crate) dir: PathBuf,
}

impl BareRepository {
    pub(crate) fn git_command(&self, operation: impl Into<String>) -> GitCommand {
        GitCommand::new(operation).env("GIT_DIR", &self.dir)
    }

    /// Creates or repairs the repository, in the object format of `commit`.
    pub(crate) async fn create_or_repair(&self, commit: &str) -> Result<(), GitError> {
        let dir = self.dir.clone();
        let is_sha256 = commit.len() == SHA256_DIGITS;
        disk_io(move || {
            remove_stale_files(&dir)?;
            initialize(&dir, is_sha256)
        })
        .await
    }

    /// Deletes all objects and refs, so that the next fetch starts afresh.
    pub(crate) async fn clear(&self, cause: &GitError) -> Result<(), GitError> {
        tracing::warn!(dir = %self.dir.display(), %cause, "clearing git mirror that may be damaged");
        let dir = self.dir.clone();
        disk_io(move || clear(&dir)).await
    }

    /// Returns the IDs in `ids` that are commits in this repository.
    pub(crate) async fn present_commits(&self, ids: &[&str]) -> Result<BTreeSet<String>, GitError> {
        if !self.dir.join("HEAD").exists() {
            return Ok(BTreeSet::new());
        }

        let command = self.git_command("look up commits").stdin(ids.join("\n") + "\n");
        match command.args(["cat-file", "--batch-check=%(objecttype) %(objectname)"]).run().await {
            Ok(output) => Ok(String::from_utf8_lossy(&output)
                .lines()
                .filter_map(|line| Some(line.strip_prefix("commit ")?.to_owned()))
                .collect()),
            Err(error) if error.kind == GitErrorKind::Other => {
                self.clear(&error).await.map(|()| BTreeSet::new())
            }
            Err(error) => Err(error),
        }
    }

    /// Runs a command that reads `commits`. If it fails for an unknown reason although they are
    /// present, the repository is damaged and is cleared.
    pub(crate) fn run_reading_commits(
        &self,
        commits: &[&str],
        command: GitCommand,
    ) -> impl Future<Output = Result<Vec<u8>, GitError>> + Send {
        let output = command.run();
        async move {
            let error = match output.await {
                Err(error) if error.kind == GitErrorKind::Other => error,
                result => return result,
            };

            let present_commits = self.present_commits(commits).await?;
            if let Some(id) = commits.iter().find(|id| !present_commits.contains(**id)) {
                let operation = format!("read commit {id}");
                return Err(GitError::new(
                    GitErrorKind::CommitAbsent,
                    operation,
                    "it is not fetched",
                ));
            }

            self.clear(&error).await?;
            Err(error)
        }
    }

    /// Points refs at commits that are present, which protects them from garbage collection.
    pub(crate) async fn write_mirror_refs(
        &self,
        refs: Vec<(String, String)>,
    ) -> Result<(), GitError> {
        let dir = self.dir.clone();
        disk_io(move || {
            refs.iter().try_for_each(|(name, commit)| {
                write_if_different(&dir.join(mirror_ref(name)), &format!("{commit}\n"))
            })
        })
        .await
    }

    /// Repacks in the foreground if fetches have left many packs. Unreachable commits stay for a
    /// day, because a force push is compared with the head that it replaced.
    pub(crate) async fn collect_garbage(&self) -> Result<(), GitError> {
        let is_pack = |path: &PathBuf| path.extension().is_some_and(|suffix| suffix == "pack");
        if children(&self.dir.join("objects/pack")).filter(is_pack).count() <= PACKS_MAX {
            return Ok(());
        }

        let command = self
            .git_command("collect garbage")
            .config("gc.autoDetach", "false")
            .config("gc.autoPackLimit", &PACKS_MAX.to_string())
            .config("gc.pruneExpire", "1.day.ago")
            .config("gc.writeCommitGraph", "false")
            .config("repack.writeBitmaps", "false")
            .config("pack.threads", "1")
            .config("pack.windowMemory", "64m");
        self.run_reading_commits(&[], command.args(["gc", "--auto", "--quiet"])).await.map(drop)
    }
}

/// Writes what `git init --bare` would, without a process or templates.
fn initialize(dir: &Path, is_sha256: bool) -> io::Result<()> {
    let old_config = fs_err::read_to_string(dir.join("config"));
    if !old_config.is_ok_and(|config| config.contains("sha256") == is_sha256) {
        clear(dir)?;
    }

    fs_err::create_dir_all(dir.join("objects/pack"))?;
    fs_err::create_dir_all(dir.join("refs/runyard"))?;
    let format = if is_sha256 { "1\n[extensions]\nobjectFormat = sha256" } else { "0" };
    let config = format!("[core]\nbare = true\nrepositoryFormatVersion = {format}\n");
    write_if_different(&dir.join("config"), &config)?;

    // This branch never exists, so git-lfs finds no .lfsconfig of its own accord. The file's
    // modification time records when the repository was last used.
    fs_err::write(dir.join("HEAD"), "ref: refs/heads/unborn\n")
}

fn write_if_different(path: &Path, text: &str) -> io::Result<()> {
    if fs_err::read(path).is_ok_and(|content| content == text.as_bytes()) {
        return Ok(());
    }
    fs_err::write(path, text)
}

fn clear(dir: &Path) -> io::Result<()> {
    let is_preserved = |path: &PathBuf| {
        [CHECKOUTS_DIR, SUBMODULES_DIR, LFS_DIR].iter().any(|name| path.ends_with(name))
    };
    // HEAD goes first, so that git does not accept a half-deleted repository.
    remove(&dir.join("HEAD"))?;
    children(dir).filter(|path| !is_preserved(path)).try_for_each(|path| remove(&path))
}

/// Removes the lock files and partial packs of killed git processes.
fn remove_stale_files(dir: &Path) -> io::Result<()> {
    let nested_files =
        ["refs", "objects"].into_iter().flat_map(|name| files_below(&dir.join(name)));
    for path in children(dir).chain(nested_files.map(|(path, _)| path)) {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let is_stale =
            [".lock", ".keep", ".new", "gc.pid"].iter().any(|suffix| name.ends_with(suffix))
                || ["tmp_", ".tmp-"].iter().any(|prefix| name.starts_with(prefix));
        if is_stale {
            remove(&path)?;
        }
    }
    Ok(())
}
