//! The folders a stage works in, and its environment variables.
//!
//! `ROOT/work` is the working directory (the code snapshot, inputs placed in it), `ROOT/tmp` its
//! `/tmp`, `ROOT/run` what Runyard reads back: `results/`, `checkpoint/`, `metrics.jsonl`,
//! `output`, `summary.md`.

mod environment;
mod fingerprint;
mod remove;

pub use environment::{EnvError, GangEnv, StageEnv, host_environment, variable_name};
pub use fingerprint::WorkspaceFingerprint;
pub use remove::remove_all;

use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use crate::spec::UnixUser;

/// A workspace that could not be made, given away or removed.
#[derive(Debug, thiserror::Error)]
pub enum WorkspaceError {
    /// The file system refused.
    #[error("cannot {what} {path}")]
    Io {
        /// What was tried.
        what: &'static str,
        /// On what.
        path: PathBuf,
        /// Why not.
        source: io::Error,
    },
}

/// A stage's folders.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Workspace {
    root: PathBuf,
}

impl Workspace {
    /// Makes the folders below `root`, which must not exist yet.
    pub fn create(root: &Path) -> Result<Self, WorkspaceError> {
        let this = Self::open(root);
        for dir in [
            root.to_path_buf(),
            this.work(),
            this.tmp(),
            root.join("run"),
            this.results(),
            this.checkpoint(),
        ] {
            std::fs::create_dir(&dir).map_err(failed("make", &dir))?;
        }
        for file in [this.metrics(), this.output(), this.summary()] {
            std::fs::File::create_new(&file).map_err(failed("make", &file))?;
        }
        let open = std::fs::Permissions::from_mode(0o1777);
        std::fs::set_permissions(this.tmp(), open).map_err(failed("open up", &this.tmp()))?;
        Ok(this)
    }

    /// A workspace that exists.
    pub fn open(root: &Path) -> Self {
        Self { root: root.to_path_buf() }
    }

    /// The working directory: the code snapshot goes here.
    pub fn work(&self) -> PathBuf {
        self.root.join("work")
    }

    /// What the stage sees as `/tmp`.
    pub fn tmp(&self) -> PathBuf {
        self.root.join("tmp")
    }

    /// `$RUNYARD_RESULTS`: results files of an evaluation.
    pub fn results(&self) -> PathBuf {
        self.root.join("run/results")
    }

    /// `$RUNYARD_CHECKPOINT_DIR` where the pipeline names no path of its own.
    pub fn checkpoint(&self) -> PathBuf {
        self.root.join("run/checkpoint")
    }

    /// `$RUNYARD_METRICS`: JSON lines of metrics.
    pub fn metrics(&self) -> PathBuf {
        self.root.join("run/metrics.jsonl")
    }

    /// `$RUNYARD_OUTPUT`: `key=value` lines for later stages.
    pub fn output(&self) -> PathBuf {
        self.root.join("run/output")
    }

    /// `$RUNYARD_SUMMARY`: markdown for the run's page.
    pub fn summary(&self) -> PathBuf {
        self.root.join("run/summary.md")
    }

    /// Made by a container once its command is about to run ([`crate::container`]).
    pub fn begun(&self) -> PathBuf {
        self.root.join("run/begun")
    }

    /// Gives all of it to a user, links themselves and not what they point at, and closes it to others. Needs root.
    pub fn give_to(&self, user: &UnixUser) -> Result<(), WorkspaceError> {
        let closed = std::fs::Permissions::from_mode(0o700);
        std::fs::set_permissions(&self.root, closed).map_err(failed("close", &self.root))?;
        give(&self.root, user)
    }

    /// Removes all of it.
    pub fn remove(&self) -> Result<(), WorkspaceError> {
        remove_all(&self.root).map_err(failed("remove", &self.root))
    }
}

pub(crate) fn give(path: &Path, user: &UnixUser) -> Result<(), WorkspaceError> {
    let found = path.symlink_metadata().map_err(failed("look at", path))?;
    if (found.uid(), found.gid()) != (user.uid, user.gid) {
        std::os::unix::fs::lchown(path, Some(user.uid), Some(user.gid))
            .map_err(failed("give away", path))?;
    }
    if found.is_dir() {
        // Held open: whoever has it now may put a link in its place.
        let flags = nix::libc::O_DIRECTORY | nix::libc::O_NOFOLLOW;
        let held = std::fs::File::options().read(true).custom_flags(flags).open(path);
        let held = held.map_err(failed("open", path))?;
        let inside = format!("/proc/self/fd/{}", held.as_raw_fd());
        for entry in std::fs::read_dir(inside).map_err(failed("list", path))? {
            give(&entry.map_err(failed("list", path))?.path(), user)?;
        }
    }
    Ok(())
}

fn failed<'a>(what: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> WorkspaceError + 'a {
    move |source| WorkspaceError::Io { what, path: path.to_path_buf(), source }
}
