//! Reuses the placeholders of a tree with many files, because creating them is most of a start's cost.
//!
//! A *layout* is a tree's directory of placeholders, with its section of the [`PlaceholderLayer`]. It
//! moves from an ended workspace into the cache, and on to the next one only if it is unchanged. Every
//! change to a file or directory sets its change time, which no stage can set back.

use std::collections::HashSet;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use runyard_types::Digest;

use super::{BlobCache, unlink};
use crate::files::{PlaceholderLayer, RootDir};
use crate::tree::RelPath;

/// Each idle layout takes one inode for every file.
const IDLE_LAYOUTS_MAX: usize = 4;
/// Two changes within one tick of the kernel's clock can have the same time.
const CLOCK_TICK: Duration = Duration::from_millis(20);
const PLACEHOLDERS_DIR: &str = "placeholders";
const CONTENTS_DIR: &str = "contents";

/// A layout in a workspace.
#[derive(Debug)]
pub(crate) struct PlacedLayout {
    key: Digest,
    layer: PlaceholderLayer,
    dir: PathBuf,
    /// The stamp of `dir` itself, which changes whenever it is moved.
    dir_stamp: [i64; 5],
    fingerprint: blake3::Hash,
}

impl PlacedLayout {
    /// Records the state of `dir` before a stage can reach it. `known` is its fingerprint, if it was
    /// just checked. Returns `None` if the file system's times are too coarse to show changes.
    pub(crate) fn record(
        key: Digest,
        layer: PlaceholderLayer,
        dir: PathBuf,
        known: Option<blake3::Hash>,
    ) -> Option<Self> {
        let dir_stamp = stamp(&dir.symlink_metadata().ok().filter(|dir| dir.ctime_nsec() != 0)?);
        let fingerprint = known.or_else(|| fingerprint(&dir).ok())?;
        std::thread::sleep(CLOCK_TICK);
        Some(Self { key, layer, dir, dir_stamp, fingerprint })
    }

    fn move_to(&self, dest: &Path) -> Option<()> {
        // The stage may have replaced any directory on the way with a symlink.
        let path =
            RelPath::parse(self.dir.strip_prefix(self.layer.parent()).ok()?.to_str()?).ok()?;
        let (parent, name) = path.parent_and_name()?;
        let parent = RootDir::open(self.layer.parent()).ok()?.open_subdir(&parent).ok()?;
        let dir = parent.proc_fd_path().join(name);
        dir.symlink_metadata().ok().filter(|dir| stamp(dir) == self.dir_stamp)?;

        fs::create_dir(dest).ok()?;
        fs::rename(dir, dest.join(PLACEHOLDERS_DIR)).ok()?;
        fs::rename(self.layer.contents_dir(), dest.join(CONTENTS_DIR)).ok()
    }
}

/// A layout in the cache's temporary directory.
#[derive(Debug)]
pub(super) struct IdleLayout {
    key: Digest,
    dir: PathBuf,
    dir_stamp: [i64; 5],
    fingerprint: blake3::Hash,
    /// Includes every object that it has a link to.
    objects: HashSet<Digest>,
}

impl BlobCache {
    /// Takes a layout from an ended workspace, which has shared `objects` since there had been
    /// `lost_shares`.
    pub(super) fn keep_layout(
        &self,
        placed: &PlacedLayout,
        objects: HashSet<Digest>,
        lost_shares: u64,
    ) {
        let (key, fingerprint, dir) = (placed.key, placed.fingerprint, self.temp_path());
        let moved =
            placed.move_to(&dir).and_then(|()| dir.join(PLACEHOLDERS_DIR).symlink_metadata().ok());

        let (state, mut layouts) = (self.lock(), self.layouts());
        let surplus = match moved {
            Some(moved) if moved.is_dir() && state.lost_shares == lost_shares => {
                layouts.push(IdleLayout {
                    key,
                    dir,
                    dir_stamp: stamp(&moved),
                    fingerprint,
                    objects,
                });
                (layouts.len() > IDLE_LAYOUTS_MAX).then(|| layouts.remove(0).dir)
            }
            _ => Some(dir),
        };
        drop((state, layouts));
        unlink(surplus);
    }

    /// Moves an unchanged layout with `key` to `dest` and the empty `layer`. Returns its fingerprint, or
    /// `None` if there is none.
    pub(crate) fn take_layout(
        &self,
        key: &Digest,
        layer: &PlaceholderLayer,
        dest: &Path,
    ) -> io::Result<Option<blake3::Hash>> {
        let found = self.layouts().extract_if(.., |layout| layout.key == *key).next();
        let Some(layout) = found else { return Ok(None) };

        let dir = layout.dir.join(PLACEHOLDERS_DIR);
        let is_unchanged = dir.symlink_metadata().is_ok_and(|dir| stamp(&dir) == layout.dir_stamp)
            && fingerprint(&dir).is_ok_and(|current| current == layout.fingerprint);
        let move_out = || {
            fs_err::create_dir_all(dest)?;
            fs_err::rename(layout.dir.join(CONTENTS_DIR), layer.contents_dir())?;
            fs_err::rename(&dir, dest).map(|()| layout.fingerprint)
        };
        let moved = is_unchanged.then(move_out).transpose();
        unlink([layout.dir]);
        moved
    }

    /// Forgets the layouts whose links would keep `evicted` on the disk, and returns their directories.
    pub(super) fn evict_layouts(&self, evicted: &[Digest]) -> Vec<PathBuf> {
        let has_link =
            |layout: &mut IdleLayout| evicted.iter().any(|id| layout.objects.contains(id));
        self.layouts().extract_if(.., has_link).map(|layout| layout.dir).collect()
    }

    fn layouts(&self) -> MutexGuard<'_, Vec<IdleLayout>> {
        self.layouts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A file's access time counts, because the next worker would report it as a read from outside.
fn stamp(entry: &Metadata) -> [i64; 5] {
    let (atime, atime_nsec) =
        if entry.is_dir() { (0, 0) } else { (entry.atime(), entry.atime_nsec()) };
    [entry.ino().cast_signed(), entry.ctime(), entry.ctime_nsec(), atime, atime_nsec]
}

/// Hashes the stamps of all entries below `dir`.
fn fingerprint(dir: &Path) -> io::Result<blake3::Hash> {
    let (mut hasher, mut dirs) = (blake3::Hasher::new(), vec![dir.to_owned()]);
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            let metadata = entry.metadata()?;
            for number in stamp(&metadata) {
                hasher.update(&number.to_le_bytes());
            }
            if metadata.is_dir() {
                dirs.push(entry.path());
            }
        }
    }
    Ok(hasher.finalize())
}
