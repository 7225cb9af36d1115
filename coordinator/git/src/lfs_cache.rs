//! Parses LFS pointer files, and replaces them with objects from git-lfs's cache.

use std::collections::BTreeSet;
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};

use sha2::{Digest as _, Sha256};

use crate::disk::{files_below, remove};
use crate::names::{SHA256_DIGITS, is_object_id};
use crate::tree::TreeEntry;

/// The sizes that a pointer file can have.
pub(crate) const POINTER_BYTES: std::ops::Range<u64> = 100..1024;

const POINTER_SPEC_URLS: [&str; 3] = [
    "https://git-lfs.github.com/spec/v1",
    "https://hawser.github.com/spec/v1",
    "http://git-media.io/v/2",
];

#[derive(Clone, Debug)]
pub(crate) struct LfsPointer {
    /// The pointer file in the commit.
    pub(crate) entry: TreeEntry,
    /// The SHA-256 of the content.
    pub(crate) oid: String,
    pub(crate) bytes: u64,
    /// Whether an external program must transform the object.
    pub(crate) has_extension: bool,
}

impl LfsPointer {
    pub(crate) fn parse(entry: TreeEntry, content: &[u8]) -> Option<Self> {
        let lines = str::from_utf8(content).ok()?.trim().lines().filter(|line| !line.is_empty());
        let (extensions, lines): (Vec<_>, Vec<_>) =
            lines.partition(|line| line.starts_with("ext-"));
        let &[version, oid, size] = lines.as_slice() else { return None };

        let oid = oid.strip_prefix("oid sha256:")?.to_owned();
        let bytes = size.strip_prefix("size ")?.parse().ok()?;
        let is_valid = POINTER_SPEC_URLS.contains(&version.strip_prefix("version ")?)
            && oid.len() == SHA256_DIGITS
            && is_object_id(&oid);
        is_valid.then_some(Self { entry, oid, bytes, has_extension: !extensions.is_empty() })
    }

    fn object_path(&self, cache: &Path) -> PathBuf {
        cache.join("objects").join(&self.oid[..2]).join(&self.oid[2..4]).join(&self.oid)
    }

    /// Overwrites the pointer file, which keeps its mode. Returns `false` if the cache lacks the
    /// object. A damaged object is removed and counts as absent.
    fn replace(&self, cache: &Path, work_dir: &Path) -> io::Result<bool> {
        let object_path = self.object_path(cache);
        let mut object: Box<dyn io::Read> = match fs_err::File::open(&object_path) {
            _ if self.bytes == 0 => Box::new(io::empty()),
            Ok(file) => Box::new(file.take(self.bytes)),
            Err(_) => return Ok(false),
        };

        let path = work_dir.join(&self.entry.path);
        let mut file = fs_err::OpenOptions::new().write(true).truncate(true).open(path)?;
        let mut hash = Sha256::new();
        let mut buffer = vec![0; 64 << 10];
        while let count @ 1.. = object.read(&mut buffer)? {
            hash.update(&buffer[..count]);
            file.write_all(&buffer[..count])?;
        }

        let is_intact = hex::encode(hash.finalize()) == self.oid;
        if !is_intact {
            remove(&object_path)?;
        }
        Ok(is_intact)
    }
}

/// Replaces the pointers whose objects are cached, and returns the others.
pub(crate) fn replace_cached(
    pointers: Vec<LfsPointer>,
    cache: &Path,
    work_dir: &Path,
) -> io::Result<Vec<LfsPointer>> {
    let mut missing = Vec::new();
    for pointer in pointers {
        if !pointer.replace(cache, work_dir)? {
            missing.push(pointer);
        }
    }
    Ok(missing)
}

/// Removes what killed downloads have left. If the cache exceeds `bytes_max`, also removes the
/// objects that `in_use` does not name.
pub(crate) fn trim(cache: &Path, in_use: &[LfsPointer], bytes_max: u64) -> io::Result<()> {
    ["incomplete", "tmp", "logs"].iter().try_for_each(|name| remove(&cache.join(name)))?;

    let objects = files_below(&cache.join("objects"));
    if objects.iter().map(|(_, bytes)| bytes).sum::<u64>() <= bytes_max {
        return Ok(());
    }

    let paths_in_use: BTreeSet<PathBuf> =
        in_use.iter().map(|pointer| pointer.object_path(cache)).collect();
    objects
        .iter()
        .filter(|(path, _)| !paths_in_use.contains(path))
        .try_for_each(|(path, _)| remove(path))
}
