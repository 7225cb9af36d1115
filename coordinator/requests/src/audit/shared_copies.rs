//! Mirrors each coordinator's audit log to the shared blob store, so that the records survive
//! the loss or removal of a coordinator.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Seek as _, SeekFrom, Write as _};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use fs_err::os::unix::fs::OpenOptionsExt as _;
use fs_err::{File, OpenOptions};
use runyard_blobs::store::StoreFiles;
use runyard_datadir::store_marker::has_owner_marker;
use runyard_transport::task::blocking;
use tokio_util::sync::CancellationToken;

use super::bucket_copies::{AUDIT_FOLDER, BucketAuditCopy, BucketAuditMirror};
use super::files::{AuditFileId, FOLDER_BYTES_MAX, apply_retention, file_path, list_files};
use super::{AuditLog, AuditQuery, AuditRecord};

/// Records written within this time are copied together. A crash may leave this much uncopied.
const BATCH_INTERVAL: Duration = Duration::from_secs(1);
/// Retry interval while the directory is not writable.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Where a coordinator's audit log, or a copy of it, is stored.
#[derive(Debug, Clone)]
pub enum AuditLocation {
    Folder(PathBuf),
    Bucket(BucketAuditCopy),
}

impl AuditLocation {
    /// Returns the place in the blob store that mirrors coordinator `peer`'s audit log.
    pub fn for_mirror(store: &StoreFiles, peer: u64) -> Self {
        match store.location().folder() {
            Some(dir) => Self::Folder(audit_mirror_dir(dir, peer)),
            None => Self::Bucket(BucketAuditCopy::new(store, peer)),
        }
    }

    pub fn describe(&self) -> String {
        match self {
            Self::Folder(dir) => dir.display().to_string(),
            Self::Bucket(copy) => copy.describe(),
        }
    }

    /// Returns whether the log or its copy exists. Blocks.
    pub fn exists(&self) -> std::io::Result<bool> {
        match self {
            Self::Folder(dir) => Ok(dir.is_dir()),
            Self::Bucket(copy) => copy.exists(),
        }
    }

    /// Passes each record that matches `query` to `visit`, until it returns `false`. Blocks.
    pub(super) fn read(
        &self,
        query: &AuditQuery,
        mut visit: impl FnMut(AuditRecord) -> bool,
    ) -> std::io::Result<()> {
        match self {
            Self::Folder(dir) => super::read(dir, query, visit),
            Self::Bucket(copy) => copy.read(query.since_ms..=query.last_ms(), |record| {
                !query.matches(&record) || visit(record)
            }),
        }
    }

    /// Returns a blocking function that brings this copy of `source_dir` up to date, and says how long to
    /// wait before the next call.
    fn updater(self, source_dir: PathBuf) -> Box<dyn FnMut() -> std::io::Result<Duration> + Send> {
        match self {
            Self::Folder(target_dir) => {
                let mut mirror =
                    AuditLogMirror { source_dir, target_dir, copied_bytes: BTreeMap::new() };
                Box::new(move || mirror.catch_up().map(|()| BATCH_INTERVAL))
            }
            Self::Bucket(target) => {
                let mut mirror = BucketAuditMirror::new(source_dir, target);
                Box::new(move || mirror.catch_up().map(|pause| pause.max(BATCH_INTERVAL)))
            }
        }
    }
}

/// Returns the directory under `store` that mirrors coordinator `peer`'s audit log.
fn audit_mirror_dir(store: &Path, peer: u64) -> PathBuf {
    store.join(AUDIT_FOLDER).join(format!("{peer:016x}"))
}

/// Mirrors `audit` to `target` until `stop` is cancelled, then makes a final copy.
pub fn mirror_audit_log(
    audit: &AuditLog,
    target: AuditLocation,
    stop: CancellationToken,
) -> impl Future<Output = ()> + use<> {
    let source_dir = audit.dir().to_owned();
    let mut written = audit.written.clone();
    async move {
        let mut update_copy = target.updater(source_dir);
        let mut failures = 0_u32;
        loop {
            written.mark_unchanged();
            // Make a final copy if the writer has exited, or if this task is stopped first.
            let is_final_copy = stop.is_cancelled() || written.has_changed().is_err();
            let update = blocking(move || (update_copy(), update_copy));
            let Ok((result, returned_updater)) = update.await else { return };
            update_copy = returned_updater;

            match &result {
                Ok(_) => failures = 0,
                Err(error) => {
                    failures += 1;
                    if failures.is_power_of_two() {
                        tracing::warn!(%error, failed = failures, "failed to copy audit log to the shared blob store");
                    }
                }
            }
            if is_final_copy {
                return;
            }

            tokio::select! {
                // Both branches are cancel-safe.
                () = stop.cancelled() => continue,
                () = tokio::time::sleep(result.unwrap_or(RETRY_INTERVAL)) => {}
            }
            if failures == 0 {
                tokio::select! {
                    // Both branches are cancel-safe.
                    () = stop.cancelled() => {}
                    _ = written.changed() => {}
                }
            }
        }
    }
}

/// Copies append-only files incrementally.
#[derive(Debug)]
struct AuditLogMirror {
    source_dir: PathBuf,
    target_dir: PathBuf,
    /// Bytes copied so far, per file.
    copied_bytes: BTreeMap<AuditFileId, u64>,
}

impl AuditLogMirror {
    fn catch_up(&mut self) -> std::io::Result<()> {
        // If the store is not mounted, copying would create a local directory that no reader finds
        // and that obstructs the mount.
        let store_dir = self.target_dir.ancestors().nth(2);
        let is_store_mounted = store_dir.is_some_and(has_owner_marker);
        if !is_store_mounted {
            let message = "the blob directory is missing; is it mounted?";
            return Err(std::io::Error::new(std::io::ErrorKind::NotFound, message));
        }

        // Create the directory even if there are no records yet, because readers report a missing
        // one.
        fs_err::create_dir_all(&self.target_dir)?;
        let local_files = list_files(&self.source_dir)?;
        for file_id in &local_files {
            let bytes = fs_err::metadata(file_path(&self.source_dir, file_id))?.len();
            let offset = match self.copied_bytes.get(file_id) {
                Some(offset) if *offset <= bytes => *offset,
                // After a restart or an error, derive the offset from the copy.
                _ => self.find_copied_length(file_id, bytes)?,
            };
            if offset == bytes {
                self.copied_bytes.insert(file_id.clone(), bytes);
                continue;
            }

            if offset == 0 {
                self.apply_retention_to_mirrors(file_id);
            }
            self.copied_bytes.remove(file_id);
            self.append(file_id, offset..bytes)?;
            self.copied_bytes.insert(file_id.clone(), bytes);
        }

        self.copied_bytes.retain(|file_id, _| local_files.contains(file_id));
        Ok(())
    }

    /// Returns how many of a file's `bytes` are already in its copy.
    ///
    /// The copy may start with lines from an earlier file of the same name that no longer exists
    /// locally. The current file is then located by its first line, which is unique.
    fn find_copied_length(&self, file_id: &AuditFileId, bytes: u64) -> std::io::Result<u64> {
        let copy = file_path(&self.target_dir, file_id);
        let length = fs_err::metadata(&copy).map_or(0, |copy| copy.len());
        if length == 0 || length == bytes {
            return Ok(length);
        }

        let mut first_line = Vec::new();
        BufReader::new(File::open(file_path(&self.source_dir, file_id))?)
            .read_until(b'\n', &mut first_line)?;

        let mut lines = BufReader::new(File::open(copy)?);
        let mut line = Vec::new();
        let mut line_start = 0;
        while lines.read_until(b'\n', &mut line)? > 0 {
            // The copy may end partway through that line.
            if first_line.starts_with(&line) {
                return Ok(bytes.min(length - line_start));
            }
            line_start += line.len() as u64;
            line.clear();
        }
        Ok(0)
    }

    /// Appends a byte range of a file to its copy.
    fn append(&self, file_id: &AuditFileId, range: Range<u64>) -> std::io::Result<()> {
        let mut file = File::open(file_path(&self.source_dir, file_id))?;
        // Fsync the source first. Otherwise the copy could be longer than the source after a power
        // cut, and later records would be mistaken for already copied.
        file.sync_data()?;
        file.seek(SeekFrom::Start(range.start))?;

        let mut options = OpenOptions::new();
        let options = options.create(true).append(true).mode(0o600);
        let mut copy = options.open(file_path(&self.target_dir, file_id))?;
        if range.start == 0 && copy.metadata()?.len() > 0 {
            // The earlier file's last line may be torn.
            copy.write_all(b"\n")?;
        }
        std::io::copy(&mut file.take(range.end - range.start), &mut copy)?;
        copy.sync_data()
    }

    /// Applies the retention limits when a new file starts. Covers every coordinator's mirror,
    /// including those of coordinators that no longer exist.
    fn apply_retention_to_mirrors(&self, current_file: &AuditFileId) {
        let mirrors = self.target_dir.parent().and_then(|folder| fs_err::read_dir(folder).ok());
        for folder in mirrors.into_iter().flatten().flatten() {
            let folder = folder.path();
            if let Ok(file_ids) = list_files(&folder) {
                apply_retention(&folder, &file_ids, current_file, FOLDER_BYTES_MAX);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use runyard_support::wall_ms;
    use runyard_testkit::wait_for_async;
    use runyard_transport::task;

    use super::*;
    use crate::audit::{files, read};

    fn messages(dir: &Path) -> Vec<String> {
        let mut found = Vec::new();
        read(dir, &AuditQuery::default(), |record| {
            found.push(record.message);
            true
        })
        .expect("it is read");
        found
    }

    /// Creates a minimal blob directory.
    fn store() -> tempfile::TempDir {
        let store = tempfile::tempdir().expect("a folder");
        fs_err::write(store.path().join("group"), "").expect("written");
        store
    }

    #[tokio::test]
    async fn audit_log_is_mirrored_to_blob_directory_and_outlives_coordinator() {
        let (own, store) = (tempfile::tempdir().expect("a folder"), store());
        let target_dir = audit_mirror_dir(store.path(), 7);
        let note = |audit: &AuditLog, message: &str| {
            let (at_ms, result) = (wall_ms(), "ok".to_owned());
            audit.record(AuditRecord {
                at_ms,
                result,
                message: message.into(),
                ..AuditRecord::default()
            });
        };
        for life in ["first", "second"] {
            let audit = AuditLog::open(own.path().join("audit")).expect("a thread");
            let stop = CancellationToken::new();
            let keeping = task::spawn(
                "copies",
                mirror_audit_log(&audit, AuditLocation::Folder(target_dir.clone()), stop.clone()),
            );
            note(&audit, life);
            wait_for_async("the copy", Duration::from_secs(60), async || {
                match messages(&target_dir).last() {
                    Some(last) if last == life => Ok(()),
                    other => Err(format!("{other:?}")),
                }
            })
            .await;
            note(&audit, &format!("the end of the {life}"));
            // Dropping the log flushes all records.
            drop(audit);
            stop.cancel();
            keeping.await.expect("no panic");
        }
        drop(own);
        let all = ["first", "the end of the first", "second", "the end of the second"];
        assert_eq!(messages(&target_dir), all);
    }

    #[test]
    fn recreated_audit_file_is_appended_to_mirror_without_duplicates() {
        let dir = store();
        let (source_dir, target_dir) = (dir.path().join("own"), audit_mirror_dir(dir.path(), 7));
        fs_err::create_dir_all(&source_dir).expect("a folder");
        let file = file_path(&source_dir, &(files::day(wall_ms()), 0));
        // Each iteration simulates a restart. The coordinator loses its directory before the second
        // one.
        for (text, all) in [
            ("ab", "ab"),
            ("c", "abc"),
            ("c", "abc"),
            ("cd", "abcd"),
            ("cdefgh", "abcdefgh"),
            ("cdefghi", "abcdefghi"),
        ] {
            let lines = text.chars().map(|c| format!("{{\"message\":\"{c}\"}}\n"));
            fs_err::write(&file, lines.collect::<String>()).expect("written");
            let mut copying = AuditLogMirror {
                source_dir: source_dir.clone(),
                target_dir: target_dir.clone(),
                copied_bytes: BTreeMap::new(),
            };
            copying.catch_up().expect("copied");
            copying.catch_up().expect("no news");
            assert_eq!(messages(&target_dir).concat(), all);
        }
    }

    #[test]
    fn f12_audit_mirror_writes_nothing_if_blob_directory_is_unmounted() {
        let dir = tempfile::tempdir().expect("a folder");
        let (source_dir, store) = (dir.path().join("own"), dir.path().join("blobs"));
        for folder in [&source_dir, &store] {
            fs_err::create_dir_all(folder).expect("a folder");
        }
        let mut copying = AuditLogMirror {
            source_dir,
            target_dir: audit_mirror_dir(&store, 7),
            copied_bytes: BTreeMap::new(),
        };
        copying.catch_up().expect_err("it is away");
        fs_err::remove_dir(store).expect("it is empty still");
    }

    #[test]
    fn interrupted_audit_mirror_resumes_and_prunes_expired_files() {
        let dir = store();
        let (source_dir, target_dir) = (dir.path().join("own"), audit_mirror_dir(dir.path(), 7));
        let gone = audit_mirror_dir(dir.path(), 8);
        for folder in [&source_dir, &target_dir, &gone] {
            fs_err::create_dir_all(folder).expect("a folder");
        }
        let today = (files::day(wall_ms()), 0);
        fs_err::write(file_path(&source_dir, &today), "{\"message\":\"a\"}\n{\"message\":\"b\"}\n")
            .expect("written");
        fs_err::write(file_path(&target_dir, &today), "{\"mess").expect("written");
        fs_err::write(gone.join("2020-01-01.jsonl"), "{}\n").expect("written");
        let mut copying = AuditLogMirror {
            source_dir,
            target_dir: target_dir.clone(),
            copied_bytes: BTreeMap::new(),
        };
        copying.catch_up().expect("copied");
        assert_eq!(messages(&target_dir), ["a", "b"]);
        assert_eq!(list_files(&gone).expect("a list").len(), 1, "nothing has begun");
        let next = (today.0, 1);
        fs_err::write(file_path(&copying.source_dir, &next), "{\"message\":\"c\"}\n")
            .expect("written");
        copying.catch_up().expect("copied");
        assert_eq!(messages(&target_dir), ["a", "b", "c"]);
        assert!(list_files(&gone).expect("a list").is_empty(), "nobody else removes them");
    }
}
