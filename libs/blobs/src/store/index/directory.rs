//! The local directory of an index.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use nix::fcntl::Flock;
use tempfile::TempDir;

use crate::store::StoreError;
use crate::store::format::lock;

#[derive(Debug)]
pub(super) enum IndexDir {
    Persistent {
        path: PathBuf,
        _lock: Option<Flock<std::fs::File>>,
    },
    /// Created when it is first needed, which a small store never does.
    Temporary(OnceLock<TempDir>),
}

impl IndexDir {
    /// Locks `path`. Falls back to a temporary directory, because the index is only a cache.
    pub(super) fn open(path: Option<PathBuf>) -> Self {
        if let Some(path) = path {
            let is_shared = false;
            let created = fs_err::create_dir_all(&path).map_err(StoreError::io("create", &path));
            match created.and_then(|()| lock(&path, is_shared)) {
                Ok(lock) => return Self::Persistent { path, _lock: lock },
                Err(error) => {
                    let error = &error as &dyn std::error::Error;
                    tracing::warn!(error, "failed to open the chunk index; using a temporary one");
                }
            }
        }
        Self::Temporary(OnceLock::new())
    }

    pub(super) fn persistent_path(&self) -> Option<&Path> {
        match self {
            Self::Persistent { path, .. } => Some(path),
            Self::Temporary(_) => None,
        }
    }

    /// Returns the directory, creating it if necessary.
    pub(super) fn path(&self) -> io::Result<&Path> {
        match self {
            Self::Persistent { path, .. } => fs_err::create_dir_all(path).map(|()| path.as_path()),
            Self::Temporary(slot) => match slot.get() {
                Some(dir) => Ok(dir.path()),
                None => {
                    let dir = TempDir::with_prefix("runyard-index-")?;
                    Ok(slot.get_or_init(|| dir).path())
                }
            },
        }
    }
}
