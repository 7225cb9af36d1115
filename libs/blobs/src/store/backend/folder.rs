//! The backend for a directory on a local disk or a shared file system.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use fs_err::{self as fs, File};

use super::{CoalescingLimits, DirContents, PackReadError, StoreBackend, StoredFile, WriteOptions};
use crate::blocks::BlockPool;
use crate::files::write_slices;
use crate::pack::{COALESCED_READ_BYTES_MAX, PackEntry, PackError, PackId, read_index};
use crate::store::durable::{
    TEMP_PREFIX, create_dir_durably, fill_atomic, list, remove, rename, sync_dir, visit_entries,
};
use crate::store::pack_name::PackListing;
use crate::store::parallel::try_map_parallel;
use crate::store::{BlobLocation, StoreError};

/// Maximum number of pack and journal files kept open for reading.
const OPEN_FILES_MAX: usize = 64;
/// Maximum free read buffers retained for reuse. Kept low so that an idle coordinator uses little
/// memory.
const FREE_BUFFERS_MAX: usize = 3;
/// The number of threads that read the sizes of packs, which is the largest cost of opening a large store.
const STAT_THREADS: usize = 8;
const STAT_FILES_PER_THREAD: usize = if cfg!(test) { 4 } else { 2_048 };

type OpenFiles = VecDeque<(String, Arc<File>)>;

#[derive(Debug)]
pub(in crate::store) struct FolderBackend {
    dir: PathBuf,
    location: BlobLocation,
    /// The most recently used file is last.
    open_files: Mutex<OpenFiles>,
    /// Buffers for reading runs of adjacent chunks.
    read_buffers: BlockPool,
}

impl FolderBackend {
    pub(in crate::store) fn new(dir: PathBuf) -> Self {
        let location = BlobLocation::Folder(dir.clone());
        let read_buffers = BlockPool::new(COALESCED_READ_BYTES_MAX as usize, FREE_BUFFERS_MAX);
        Self { dir, location, open_files: Mutex::default(), read_buffers }
    }

    fn open_files(&self) -> MutexGuard<'_, OpenFiles> {
        self.open_files.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn open(&self, name: &str) -> io::Result<Arc<File>> {
        let mut files = self.open_files();
        let position = files.iter().rposition(|(open_name, _)| open_name == name);
        if let Some((name, file)) = position.and_then(|position| files.remove(position)) {
            files.push_back((name, file.clone()));
            return Ok(file);
        }

        // Open the file without the lock, because a file server may hang.
        drop(files);
        let file = Arc::new(File::open(self.dir.join(name))?);

        let mut files = self.open_files();
        if files.len() >= OPEN_FILES_MAX {
            files.pop_front();
        }
        files.push_back((name.to_owned(), file.clone()));
        Ok(file)
    }

    /// Separates a missing or truncated file from a failed read.
    fn read_error(&self, name: &str, error: PackError) -> PackReadError {
        match error {
            PackError::Io(source)
                if !matches!(source.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof) =>
            {
                StoreError::io("read", self.dir.join(name))(source).into()
            }
            damage => damage.into(),
        }
    }

    fn write(
        &self,
        name: &str,
        work_dir: Option<&Path>,
        fill: impl FnOnce(&mut File) -> io::Result<()>,
    ) -> Result<(), StoreError> {
        let path = self.dir.join(name);
        let parent = path.parent().unwrap_or(&self.dir);
        if work_dir.is_none() {
            create_dir_durably(parent)?;
        }
        let is_durable = true;
        fill_atomic(&path, work_dir.unwrap_or(parent), is_durable, fill)
    }

    /// Runs `operation` on a file, and returns `None` if the file does not exist.
    fn if_present<T>(
        &self,
        verb: &'static str,
        name: &str,
        operation: impl FnOnce(&Path) -> io::Result<T>,
    ) -> Result<Option<T>, StoreError> {
        let path = self.dir.join(name);
        match operation(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            result => result.map(Some).map_err(StoreError::io(verb, path)),
        }
    }
}

impl StoreBackend for FolderBackend {
    fn location(&self) -> &BlobLocation {
        &self.location
    }

    fn list(&self, dir: &str) -> Result<DirContents, StoreError> {
        let mut contents = DirContents::default();
        for (name, path) in list(&self.dir.join(dir))? {
            let metadata = match fs::metadata(&path) {
                _ if name.starts_with(TEMP_PREFIX) => continue,
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                metadata => metadata.map_err(StoreError::io("stat", &path))?,
            };
            if metadata.is_dir() {
                contents.dirs.push(name);
            } else {
                let modified = metadata.modified().map_err(StoreError::io("stat", &path))?;
                contents.files.push(StoredFile { name, size: metadata.len(), modified });
            }
        }
        Ok(contents)
    }

    fn names(&self, dir: &str) -> Result<Vec<String>, StoreError> {
        Ok(list(&self.dir.join(dir))?.into_iter().map(|(name, _)| name).collect())
    }

    fn list_packs(&self, dir: &str, needs_metadata: bool) -> Result<PackListing, StoreError> {
        let (mut listing, mut batch) = (PackListing::default(), Vec::new());
        visit_entries(&self.dir.join(dir), |name, entry| {
            if !needs_metadata {
                listing.add(name, 0, std::time::UNIX_EPOCH);
                return Ok(());
            }
            batch.push(entry);
            if batch.len() == STAT_THREADS * STAT_FILES_PER_THREAD {
                add_with_metadata(&mut listing, &batch)?;
                batch.clear();
            }
            Ok(())
        })?;
        add_with_metadata(&mut listing, &batch)?;
        Ok(listing)
    }

    fn check_reachable(&self, dir: &str) -> Result<(), StoreError> {
        let dir = self.dir.join(dir);
        fs::metadata(&dir).map(drop).map_err(StoreError::io("find", &dir))
    }

    fn get(&self, name: &str) -> Result<Option<Bytes>, StoreError> {
        self.if_present("read", name, |path| fs::read(path).map(Bytes::from))
    }

    fn size(&self, name: &str) -> Result<Option<u64>, StoreError> {
        self.if_present("read", name, |path| fs::metadata(path).map(|metadata| metadata.len()))
    }

    fn put(
        &self,
        name: &str,
        parts: &[Bytes],
        options: WriteOptions<'_>,
    ) -> Result<(), StoreError> {
        self.write(name, options.work_dir, |file| {
            if options.is_private {
                file.set_permissions(std::fs::Permissions::from_mode(0o600))?;
            }
            write_slices(file, parts)
        })
    }

    fn put_file(&self, name: &str, source: &Path) -> Result<(), StoreError> {
        let source = File::open(source).map_err(StoreError::io("read", source))?;
        self.write(name, None, |file| {
            // Some network file systems refuse to change a mode, so do it only where it protects.
            let permissions = source.metadata()?.permissions();
            let is_world_readable = permissions.mode() & 0o004 != 0;
            if !is_world_readable {
                file.set_permissions(permissions)?;
            }
            io::copy(&mut source.file(), &mut file.file()).map(drop)
        })
    }

    fn adopt_upload(&self, name: &str, _: PackId, upload_file: &Path) -> Result<(), StoreError> {
        let path = self.dir.join(name);
        rename(upload_file, &path).map_err(StoreError::io("rename", upload_file))?;
        sync_dir(path.parent().unwrap_or(&self.dir))
    }

    fn create_marker(&self, name: &str) -> Result<(), StoreError> {
        let path = self.dir.join(name);
        // A copy of a bucket has files as markers.
        if path.is_file() {
            self.delete(name)?;
        }
        create_dir_durably(&path)?;
        // Only a copy into a bucket needs this file, because an empty directory would vanish there.
        let _ = File::create(path.join(".keep"));
        // The directory may have existed already without being durable.
        sync_dir(path.parent().unwrap_or(&self.dir))
    }

    fn delete(&self, name: &str) -> Result<(), StoreError> {
        // An open file would keep its disk space.
        self.close(name);
        self.if_present("remove", name, remove).map(drop)
    }

    fn read_pack_index(&self, name: &str, _: PackId) -> Result<Vec<PackEntry>, PackReadError> {
        let read = || {
            let file = File::open(self.dir.join(name))?;
            read_index(file.file(), file.metadata()?.len())
        };
        read().map_err(|error| self.read_error(name, error))
    }

    fn read_range(&self, name: &str, range: Range<u32>) -> Result<Bytes, PackReadError> {
        let mut bytes = self.read_buffers.take(range.len());
        // `resize` writes one byte at a time in an unoptimized build, which takes longer than the read.
        bytes.truncate(range.len());
        while bytes.len() < range.len() {
            static ZEROS: [u8; 4096] = [0; 4096];
            bytes.extend_from_slice(&ZEROS[..ZEROS.len().min(range.len() - bytes.len())]);
        }

        self.open(name)
            .and_then(|file| file.file().read_exact_at(&mut bytes, u64::from(range.start)))
            .map_err(|error| self.read_error(name, error.into()))?;
        Ok(self.read_buffers.freeze(bytes))
    }

    fn close(&self, name: &str) {
        self.open_files().retain(|(open_name, _)| open_name != name);
    }

    /// Returns the limits for reading adjacent chunks with one call.
    fn run_limits(&self) -> CoalescingLimits {
        CoalescingLimits { bytes: COALESCED_READ_BYTES_MAX, gap_bytes: 0 }
    }
}

fn add_with_metadata(
    listing: &mut PackListing,
    entries: &[fs::DirEntry],
) -> Result<(), StoreError> {
    let parts: Vec<_> = entries.chunks(STAT_FILES_PER_THREAD).collect();
    let listings = try_map_parallel(&parts, STAT_THREADS, |part| {
        let mut listing = PackListing::default();
        for entry in *part {
            add_file(&mut listing, entry)
                .map_err(|error| StoreError::io("list", entry.path())(error))?;
        }
        Ok(listing)
    })?;
    for part in listings {
        listing.append(part);
    }
    Ok(())
}

/// Adds `entry`, unless it is a directory or has been deleted.
fn add_file(listing: &mut PackListing, entry: &fs::DirEntry) -> io::Result<()> {
    let metadata = match entry.metadata() {
        Ok(metadata) if metadata.is_symlink() => fs::metadata(entry.path()),
        metadata => metadata,
    };
    match metadata {
        Ok(metadata) if metadata.is_dir() => {}
        Ok(metadata) => {
            listing.add(&entry.file_name().to_string_lossy(), metadata.len(), metadata.modified()?)
        }
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{PackName, StoreFiles};

    #[test]
    fn listing_of_several_batches_has_each_pack_with_its_size() {
        let dir = tempfile::tempdir().expect("a folder");
        fs::create_dir(dir.path().join("packs")).expect("created");
        let mut written = Vec::new();
        for size in 0..2 * STAT_THREADS * STAT_FILES_PER_THREAD + 5 {
            let name = PackName::plain(PackId::for_pack_index(&size.to_le_bytes()));
            fs::write(dir.path().join("packs").join(name.file_name()), vec![0; size])
                .expect("written");
            written.push((name, size as u64));
        }
        written.sort_unstable();

        let listing = StoreFiles::folder(dir.path()).backend.list_packs("packs", true);
        let (packs, _) = listing.expect("listed").pair();
        assert_eq!(packs.iter().map(|pack| (pack.name, pack.size)).collect::<Vec<_>>(), written);
    }
}
