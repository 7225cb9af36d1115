//! Reuses an ended workspace's own copies of large objects, on a node that cannot share them.
//!
//! A copy moves into the cache, and on to the next workspace, only while its change time shows that
//! nothing has touched it. It stays only beside its object, and within the cache's limit.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use runyard_types::Digest;

use super::state::{BlobCacheState, ObjectTimes};
use super::{BlobCache, content_id, unlink};
use crate::tree::FileEntry;

const REUSED_BYTES_MIN: u64 = 1 << 20;
/// A copy is dated back by this, so that a write within one tick of the file clock shows.
const BACKDATING: Duration = Duration::from_secs(2);

/// The object, whether the copy is executable, and its user. A copy never passes to another user, because
/// the first may still have it open.
type CopyKey = (Digest, bool, u32);

/// A copy of an object, as it was when this process last touched it.
#[derive(Debug, PartialEq)]
pub(super) struct FileCopy {
    key: CopyKey,
    path: PathBuf,
    inode: u64,
    pub(super) bytes: u64,
    times: ObjectTimes,
}

impl FileCopy {
    fn at(key: CopyKey, path: PathBuf) -> Option<Self> {
        let file = path.symlink_metadata().ok()?;
        Some(Self {
            key,
            path,
            inode: file.ino(),
            bytes: file.len(),
            times: ObjectTimes::of(&file)?,
        })
    }

    /// Moves the copy to `dest`, unless it has changed.
    pub(super) fn move_to(&self, dest: &Path) -> Option<Self> {
        Self::at(self.key, self.path.clone()).filter(|now| now == self)?;
        fs::rename(&self.path, dest).ok()?;
        Self::at(self.key, dest.to_owned())
    }
}

impl BlobCache {
    /// Fills `dest`, the empty `file` below `root`, or replaces it with an idle copy. Returns the copy if
    /// it is worth reusing.
    pub(super) fn copy_object(
        &self,
        file: &FileEntry,
        mut dest: &File,
        root: &Path,
    ) -> io::Result<Option<FileCopy>> {
        let key = (content_id(&file.chunks), file.executable, dest.metadata()?.uid());
        let path = root.join(file.path.as_str());
        let idle = self.copies().extract_if(.., |copy| copy.key == key).next();
        if let Some(idle) = idle {
            match idle.move_to(&path) {
                None => unlink([idle.path]),
                moved => return Ok(moved),
            }
        }

        io::copy(&mut File::open(self.object_path(&key.0))?, &mut dest)?;
        dest.set_modified(SystemTime::now() - BACKDATING)?;
        Ok(FileCopy::at(key, path).filter(|copy| copy.bytes >= REUSED_BYTES_MIN))
    }

    /// Forgets the idle copies whose object is gone, and the oldest that exceed the limit. Returns their
    /// paths.
    pub(super) fn evict_copies(&self, state: &BlobCacheState) -> Vec<PathBuf> {
        let mut copies = self.copies();
        let mut bytes: u64 = copies.iter().map(|copy| copy.bytes).sum();
        let evicted = copies.extract_if(.., |copy| {
            let is_evicted = !state.has(&copy.key.0) || state.excess_bytes(bytes) > 0;
            bytes -= if is_evicted { copy.bytes } else { 0 };
            is_evicted
        });
        evicted.map(|copy| copy.path).collect()
    }

    pub(super) fn copies(&self) -> MutexGuard<'_, Vec<FileCopy>> {
        self.copies.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
