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
pub(super) const FOLDER: &str = "audit";
/// An empty object that shows that a coordinator without records has a copy.
const PRESENT: &str = "present";
/// The average upload rate that a growing file may cause.
const BYTES_PER_SECOND: u64 = 256 << 10;

/// The copy of one coordinator's audit log. All methods block.
#[derive(Debug, Clone)]
pub(crate) struct BucketAuditCopy {
    files: StoreFiles,
    dir: String,
}

impl BucketAuditCopy {
    pub(super) fn new(files: &StoreFiles, peer: u64) -> Self {
        Self { files: files.clone(), dir: format!("{FOLDER}/{peer:016x}") }
    }

    pub(super) fn describe(&self) -> String {
        format!("{}/{}", self.files.location(), self.dir)
    }

    pub(super) fn exists(&self) -> io::Result<bool> {
        Ok(!self.files.list(&self.dir).map_err(io::Error::other)?.is_empty())
    }

    fn key(&self, name: &AuditFileId) -> String {
        files::path(self.dir.as_ref(), name).display().to_string()
    }

    fn sizes(&self) -> io::Result<BTreeMap<AuditFileId, u64>> {
        let listed = self.files.list(&self.dir).map_err(io::Error::other)?.into_iter();
        Ok(listed.filter_map(|file| Some((files::parse_name(&file.name)?, file.size))).collect())
    }

    /// Like [`files::read`].
    pub(super) fn read(
        &self,
        times_ms: RangeInclusive<u64>,
        mut take: impl FnMut(AuditRecord) -> bool,
    ) -> io::Result<()> {
        let days = files::day(*times_ms.start())..=files::day(*times_ms.end());
        for name in self.sizes()?.keys().filter(|name| days.contains(&name.0)) {
            let data = self.files.get(&self.key(name)).map_err(io::Error::other)?;
            let gone = || io::Error::other(format!("{} has disappeared", self.key(name)));
            if !files::read_lines(&*data.ok_or_else(gone)?, &mut take)? {
                break;
            }
        }
        Ok(())
    }

    /// Applies the retention limits to every coordinator's copy, also if it no longer exists.
    fn make_room(&self, next: &AuditFileId) -> io::Result<()> {
        for peer in self.files.list_dirs(FOLDER).map_err(io::Error::other)? {
            let copy = Self { files: self.files.clone(), dir: format!("{FOLDER}/{peer}") };
            let known: Vec<_> = copy.sizes()?.into_iter().collect();
            for old in files::removable(&known, next, FOLDER_BYTES_MAX).0 {
                self.files.delete(&copy.key(old)).map_err(io::Error::other)?;
            }
        }
        Ok(())
    }
}

/// Keeps a [`BucketAuditCopy`] up to date.
#[derive(Debug)]
pub(super) struct BucketAuditMirror {
    from: PathBuf,
    to: BucketAuditCopy,
    /// Bytes copied so far, per file; `None` until the copy has been listed.
    done: Option<BTreeMap<AuditFileId, u64>>,
    /// What the copy of the file last uploaded has from an earlier local file of the same name.
    earlier: Option<(AuditFileId, Vec<u8>)>,
}

impl BucketAuditMirror {
    pub(super) fn new(from: PathBuf, to: BucketAuditCopy) -> Self {
        Self { from, to, done: None, earlier: None }
    }

    /// Uploads the files that have grown. Returns how long to wait before doing so again.
    pub(super) fn catch_up(&mut self) -> io::Result<Duration> {
        // After an error, the copy is listed again.
        let mut done = match self.done.take() {
            Some(done) => done,
            None => {
                let present = format!("{}/{PRESENT}", self.to.dir);
                self.to.files.put(&present, Vec::new()).map_err(io::Error::other)?;
                self.to.sizes()?
            }
        };
        let mut sent = 0;
        for name in files::list(&self.from)? {
            let path = files::path(&self.from, &name);
            let bytes = fs_err::metadata(&path)?.len();
            if bytes == 0 || done.get(&name) == Some(&bytes) {
                continue;
            }
            if !done.contains_key(&name)
                && let Err(error) = self.to.make_room(&name)
            {
                tracing::warn!(%error, "failed to delete old copies of the audit log");
            }
            // Otherwise a power cut could shorten the file, and the next upload would lose records.
            let file = fs_err::File::open(path)?;
            file.sync_data()?;
            let mut own = Vec::new();
            file.take(bytes).read_to_end(&mut own)?;
            let whole = [self.earlier_lines(&name, &own)?, own.as_slice()].concat();
            sent += whole.len() as u64;
            self.to.files.put(&self.to.key(&name), whole).map_err(io::Error::other)?;
            done.insert(name, bytes);
        }
        self.done = Some(done);
        Ok(Duration::from_secs(sent / BYTES_PER_SECOND))
    }

    /// Returns the copy's lines before those of the local file `own`, whose first line is unique.
    fn earlier_lines(&mut self, name: &AuditFileId, own: &[u8]) -> io::Result<&[u8]> {
        if self.earlier.as_ref().is_none_or(|(known, _)| known != name) {
            let copy = self.to.files.get(&self.to.key(name)).map_err(io::Error::other)?;
            let copy = copy.unwrap_or_default();
            let lines = copy.split_inclusive(|byte| *byte == b'\n');
            let mut earlier: Vec<u8> =
                lines.take_while(|line| !own.starts_with(line)).flatten().copied().collect();
            if earlier.last().is_some_and(|last| *last != b'\n') {
                earlier.push(b'\n');
            }
            self.earlier = Some((name.clone(), earlier));
        }
        Ok(self.earlier.as_ref().map_or(&[][..], |(_, earlier)| earlier.as_slice()))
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
        let file = files::path(&from, &(files::day(wall_ms()), 0));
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
