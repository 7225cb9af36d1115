//! Copies of the audit logs in a bucket. An object cannot be appended to, so a file that has grown is
//! uploaded again.

use std::collections::BTreeMap;
use std::io::{self, Read as _};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use runyard_blobs::store::StoreFiles;

use super::AuditRecord;
use super::files::{self, AuditFileId, FOLDER_BYTES_MAX};

/// The blob store's directory with one subdirectory per coordinator, named by ID.
pub(super) const AUDIT_FOLDER: &str = "audit";
/// An empty object that shows that a coordinator without records has a copy.
const MARKER_OBJECT: &str = "present";
/// The average upload rate that a growing file may cause.
const BYTES_PER_SECOND: u64 = 256 << 10;

/// The copy of one coordinator's audit log. All methods block.
#[derive(Debug, Clone)]
pub struct BucketAuditCopy {
    files: StoreFiles,
    dir: String,
}

impl BucketAuditCopy {
    pub(super) fn new(files: &StoreFiles, peer: u64) -> Self {
        Self { files: files.clone(), dir: format!("{AUDIT_FOLDER}/{peer:016x}") }
    }

    pub(super) fn describe(&self) -> String {
        format!("{}/{}", self.files.location(), self.dir)
    }

    pub(super) fn exists(&self) -> io::Result<bool> {
        Ok(!self.files.list(&self.dir).map_err(io::Error::other)?.is_empty())
    }

    fn key(&self, file_id: &AuditFileId) -> String {
        files::file_path(self.dir.as_ref(), file_id).display().to_string()
    }

    fn sizes(&self) -> io::Result<BTreeMap<AuditFileId, u64>> {
        let listing = self.files.list(&self.dir).map_err(io::Error::other)?.into_iter();
        Ok(listing.filter_map(|file| Some((files::parse_name(&file.name)?, file.size))).collect())
    }

    /// Passes each record of the days in `times_ms` to `visit`, until it returns `false`.
    pub(super) fn read(
        &self,
        times_ms: RangeInclusive<u64>,
        mut visit: impl FnMut(AuditRecord) -> bool,
    ) -> io::Result<()> {
        let days = files::day(*times_ms.start())..=files::day(*times_ms.end());
        for file_id in self.sizes()?.keys().filter(|(day, _)| days.contains(day)) {
            let data = self.files.get(&self.key(file_id)).map_err(io::Error::other)?;
            let disappeared = || io::Error::other(format!("{} has disappeared", self.key(file_id)));
            if !files::read_lines(&*data.ok_or_else(disappeared)?, &mut visit)? {
                break;
            }
        }
        Ok(())
    }

    /// Applies the retention limits to the copies of all coordinators, including removed ones.
    fn apply_retention(&self, current_file: &AuditFileId) -> io::Result<()> {
        for peer in self.files.list_dirs(AUDIT_FOLDER).map_err(io::Error::other)? {
            let copy = Self { files: self.files.clone(), dir: format!("{AUDIT_FOLDER}/{peer}") };
            let sizes: Vec<_> = copy.sizes()?.into_iter().collect();
            let (expired_files, _) = files::files_to_delete(&sizes, current_file, FOLDER_BYTES_MAX);
            for expired in expired_files {
                self.files.delete(&copy.key(expired)).map_err(io::Error::other)?;
            }
        }
        Ok(())
    }
}

/// Keeps a [`BucketAuditCopy`] up to date.
#[derive(Debug)]
pub(super) struct BucketAuditMirror {
    source_dir: PathBuf,
    target: BucketAuditCopy,
    /// Bytes copied so far, per file; `None` until the copy has been listed.
    copied_bytes: Option<BTreeMap<AuditFileId, u64>>,
    /// For the file last uploaded: the lines in its copy that came from an earlier local file of the
    /// same name.
    earlier_lines: Option<(AuditFileId, Vec<u8>)>,
}

impl BucketAuditMirror {
    pub(super) fn new(source_dir: PathBuf, target: BucketAuditCopy) -> Self {
        Self { source_dir, target, copied_bytes: None, earlier_lines: None }
    }

    /// Uploads the files that have grown. Returns how long to wait before doing so again.
    pub(super) fn catch_up(&mut self) -> io::Result<Duration> {
        // After an error, the copy is listed again.
        let mut copied_bytes = match self.copied_bytes.take() {
            Some(copied_bytes) => copied_bytes,
            None => {
                let marker_key = format!("{}/{MARKER_OBJECT}", self.target.dir);
                self.target.files.put(&marker_key, Vec::new()).map_err(io::Error::other)?;
                self.target.sizes()?
            }
        };

        let mut uploaded_bytes = 0;
        for file_id in files::list_files(&self.source_dir)? {
            let path = files::file_path(&self.source_dir, &file_id);
            let bytes = fs_err::metadata(&path)?.len();
            if bytes == 0 || copied_bytes.get(&file_id) == Some(&bytes) {
                continue;
            }

            if !copied_bytes.contains_key(&file_id)
                && let Err(error) = self.target.apply_retention(&file_id)
            {
                tracing::warn!(%error, "failed to delete old copies of the audit log");
            }

            // Otherwise a power cut could shorten the file, and the next upload would lose records.
            let file = fs_err::File::open(path)?;
            file.sync_data()?;
            let mut local_bytes = Vec::new();
            file.take(bytes).read_to_end(&mut local_bytes)?;

            let contents =
                [self.earlier_lines(&file_id, &local_bytes)?, local_bytes.as_slice()].concat();
            uploaded_bytes += contents.len() as u64;
            self.target
                .files
                .put(&self.target.key(&file_id), contents)
                .map_err(io::Error::other)?;
            copied_bytes.insert(file_id, bytes);
        }

        self.copied_bytes = Some(copied_bytes);
        Ok(Duration::from_secs(uploaded_bytes / BYTES_PER_SECOND))
    }

    /// Returns the copy's lines that precede `local_bytes`, whose first line is unique.
    fn earlier_lines(&mut self, file_id: &AuditFileId, local_bytes: &[u8]) -> io::Result<&[u8]> {
        if self.earlier_lines.as_ref().is_none_or(|(cached_id, _)| cached_id != file_id) {
            let copy =
                self.target.files.get(&self.target.key(file_id)).map_err(io::Error::other)?;
            let copy = copy.unwrap_or_default();
            let lines = copy.split_inclusive(|byte| *byte == b'\n');
            let mut earlier_lines: Vec<u8> = lines
                .take_while(|line| !local_bytes.starts_with(line))
                .flatten()
                .copied()
                .collect();
            if earlier_lines.last().is_some_and(|last| *last != b'\n') {
                earlier_lines.push(b'\n');
            }
            self.earlier_lines = Some((file_id.clone(), earlier_lines));
        }
        Ok(self
            .earlier_lines
            .as_ref()
            .map_or(&[][..], |(_, earlier_lines)| earlier_lines.as_slice()))
    }
}

#[cfg(test)]
mod tests {
    use runyard_support::wall_ms;

    use super::*;

    #[test]
    fn uploads_keep_records_of_a_lost_local_file_and_expire_old_copies() {
        let dir = tempfile::tempdir().expect("a folder");
        let (from, store) = (dir.path().join("own"), StoreFiles::folder(dir.path().join("store")));
        fs_err::create_dir(&from).expect("made");
        let (copy, gone) = (BucketAuditCopy::new(&store, 7), BucketAuditCopy::new(&store, 8));
        store.put(&gone.key(&("2020-01-01".to_owned(), 0)), "{}\n").expect("written");
        let file = files::file_path(&from, &(files::day(wall_ms()), 0));
        // Each group is one process. The coordinator loses its directory before the second.
        let lives = [
            [("a", "a"), ("ab", "ab")],
            [("c", "abc"), ("cd", "abcd")],
            [("cd", "abcd"), ("cde", "abcde")],
        ];
        for life in lives {
            let mut mirror = BucketAuditMirror::new(from.clone(), copy.clone());
            for (text, all) in life {
                let lines = text.chars().map(|c| format!("{{\"message\":\"{c}\"}}\n"));
                fs_err::write(&file, lines.collect::<String>()).expect("written");
                mirror.catch_up().expect("uploaded");
                let mut found = String::new();
                let take = |record: AuditRecord| {
                    found.push_str(&record.message);
                    true
                };
                copy.read(0..=u64::MAX, take).expect("read");
                assert_eq!(found, all);
            }
        }
        assert!(!gone.exists().expect("listed"));
    }
}
