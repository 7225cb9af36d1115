//! Reads and writes backup files in a local directory or in a bucket.

use std::io::{self, Cursor};
use std::path::{Path, PathBuf};

use runyard_blobs::store::{BlobLocation, StoreFiles};
use runyard_datadir::blob_dir::parse_location;
use runyard_support::write_atomically;

use crate::error::BackupError;
use crate::format::BackupReader;
use crate::header::{BackupHeader, BackupSummary};

pub(crate) const BACKUP_SUFFIX: &str = ".backup";
/// File name prefix of a backup that is being written to a directory.
pub(crate) const TEMPORARY_PREFIX: &str = ".tmp-";
/// How much of an object is requested for its header.
const HEADER_BYTES: u32 = 64 << 10;

/// A directory of backups, on a file system or in a bucket. All methods block.
#[derive(Debug, Clone)]
pub struct BackupDir {
    pub(crate) files: StoreFiles,
    /// The directory's name in `files`, or `""` for the top.
    subdir: &'static str,
}

impl BackupDir {
    pub(crate) fn new(files: &StoreFiles, subdir: &'static str) -> Self {
        Self { files: files.clone(), subdir }
    }

    /// Splits the `s3://` URL of a backup into its directory and name. Returns `None` for a path.
    pub(crate) fn split_url(path: &Path) -> Result<Option<(Self, String)>, BackupError> {
        let Some(url) = path.to_str().and_then(|path| path.strip_prefix("s3://")) else {
            return Ok(None);
        };
        let (dir, name) = url.rsplit_once('/').unwrap_or((url, ""));
        if name.is_empty() {
            return Err(BackupError::NotABackup { path: path.to_owned() });
        }

        let files = StoreFiles::from_environment(&parse_location(format!("s3://{dir}").as_ref())?)?;
        Ok(Some((Self::new(&files, ""), name.to_owned())))
    }

    /// Returns the directory's path or URL.
    pub fn path(&self) -> PathBuf {
        let root = match self.files.location() {
            BlobLocation::Folder(dir) => dir.clone(),
            bucket @ BlobLocation::S3(_) => bucket.to_string().into(),
        };
        if self.subdir.is_empty() { root } else { root.join(self.subdir) }
    }

    pub(crate) fn is_local(&self) -> bool {
        self.files.location().folder().is_some()
    }

    fn name_in_store(&self, name: &str) -> String {
        if self.subdir.is_empty() { name.to_owned() } else { format!("{}/{name}", self.subdir) }
    }

    /// Returns the names and sizes of all files. A missing directory counts as empty.
    fn sizes(&self) -> Result<impl Iterator<Item = (String, u64)>, BackupError> {
        Ok(self.files.list(self.subdir)?.into_iter().map(|file| (file.name, file.size)))
    }

    /// Returns the names and sizes of the backups.
    pub(crate) fn names_and_sizes(&self) -> Result<Vec<(String, u64)>, BackupError> {
        let is_backup = |name: &str| !name.starts_with('.') && name.ends_with(BACKUP_SUFFIX);
        Ok(self.sizes()?.filter(|(name, _)| is_backup(name)).collect())
    }

    pub(crate) fn size(&self, name: &str) -> Result<u64, BackupError> {
        let file = self.sizes()?.find(|(listed, _)| listed == name);
        file.map(|(_, size)| size).ok_or_else(|| self.not_found_error(name))
    }

    fn not_found_error(&self, name: &str) -> BackupError {
        let reason = "it does not exist; `runyard backup ls --dir LOCATION` lists the backups";
        BackupError::io(&self.path().join(name))(io::Error::new(io::ErrorKind::NotFound, reason))
    }

    pub(crate) fn open(&self, name: &str) -> Result<(BackupHeader, BackupReader), BackupError> {
        let path = self.path().join(name);
        if self.is_local() {
            return BackupReader::open(&path);
        }

        let Some(data) = self.files.get(&self.name_in_store(name))? else {
            // A missing bucket looks like a missing object, except to a listing.
            self.names_and_sizes()?;
            return Err(self.not_found_error(name));
        };
        BackupReader::from_reader(&path, Box::new(Cursor::new(data)))
    }

    /// Returns a backup's summary, without reading the rest of it.
    pub(crate) fn read_summary(&self, name: &str) -> Result<BackupSummary, BackupError> {
        if !self.is_local()
            && let Some(start) =
                self.files.get_first_bytes(&self.name_in_store(name), HEADER_BYTES)?
            && let Ok((header, _)) =
                BackupReader::from_reader(name.as_ref(), Box::new(Cursor::new(start)))
        {
            return Ok(header.summary);
        }
        let (header, _) = self.open(name)?;
        Ok(header.summary)
    }

    /// Reads a whole backup to verify its checksums.
    pub(crate) fn verify(&self, name: &str) -> Result<BackupSummary, BackupError> {
        let (header, reader) = self.open(name)?;
        reader.skip_to_end().map(|()| header.summary)
    }

    /// Atomically and durably creates or replaces a backup with what `write` writes.
    pub(crate) fn create(
        &self,
        name: &str,
        write: impl FnOnce(&mut dyn io::Write) -> io::Result<()>,
    ) -> io::Result<()> {
        self.files.check_writable().map_err(io::Error::other)?;
        let Some(root) = self.files.location().folder() else {
            let mut data = Vec::new();
            write(&mut data)?;
            return self.files.put(&self.name_in_store(name), data).map_err(io::Error::other);
        };

        let folder = self.path();
        if !folder.is_dir() {
            fs_err::create_dir_all(&folder)?;
            fs_err::File::open(root)?.sync_all()?;
        }

        let temporary = folder.join(format!("{TEMPORARY_PREFIX}{name}.{}", ulid::Ulid::generate()));
        write_atomically(&folder.join(name), &temporary, 0o600, |file| {
            write(&mut io::BufWriter::new(file))
        })
    }

    /// Removes the files of interrupted writes, if `is_abandoned` accepts the backup's name.
    pub(crate) fn remove_unfinished(&self, is_abandoned: impl Fn(&str) -> bool) -> io::Result<()> {
        self.files.check_writable().map_err(io::Error::other)?;
        if !self.is_local() || !self.path().is_dir() {
            return Ok(());
        }

        for entry in fs_err::read_dir(self.path())? {
            let entry = entry?;
            if entry
                .file_name()
                .to_string_lossy()
                .strip_prefix(TEMPORARY_PREFIX)
                .is_some_and(&is_abandoned)
            {
                fs_err::remove_file(entry.path())?;
            }
        }
        Ok(())
    }

    pub(crate) fn remove(&self, name: &str) -> Result<(), BackupError> {
        self.files.delete(&self.name_in_store(name))?;
        tracing::info!(file = %self.path().join(name).display(), "old backup removed");
        Ok(())
    }
}

/// Opens the backup at a path or an `s3://` URL.
pub(crate) fn open_backup(path: &Path) -> Result<(BackupHeader, BackupReader), BackupError> {
    match BackupDir::split_url(path)? {
        Some((dir, name)) => dir.open(&name),
        None => BackupReader::open(path),
    }
}

/// Returns the size of the backup at a path or an `s3://` URL.
pub fn backup_size(path: &Path) -> Result<u64, BackupError> {
    match BackupDir::split_url(path)? {
        Some((dir, name)) => dir.size(&name),
        None => Ok(fs_err::metadata(path).map_err(BackupError::io(path))?.len()),
    }
}
