//! Opens and checks the read model's sled database, and moves it aside for a rebuild when it is
//! corrupt.

use std::io::{self, Read as _};
use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError, RwLock};
use std::time::Duration;

use nix::sys::statvfs::statvfs;
use runyard_blobs::BlobStore;
use runyard_state::{Event, EventNumber, State};
use runyard_support::{error_chain, wall_ms};
use runyard_types::{ProjectName, Uid};
use tokio::sync::Notify;

use super::archives::{ArchiveGaps, ArchiveImporter};
use super::error::ReadModelError;
use super::keys::{EVENTS, LAYOUT, META, NAMES, RUNS, SUBJECTS};
use super::progress::ReadModelMeta;
use super::query::{self, EventQueryResult, RunQuery};
use super::row::RunRow;
use super::write;
use crate::archive::read::RunCache;
use crate::search::SearchRow;

/// Size of sled's in-memory cache. Other pages are cheap to read from the OS page cache.
const CACHE_BYTES: u64 = 4 << 20;
/// Number of corrupt databases retained for inspection. Older ones are removed.
const QUARANTINED_MAX: usize = 1;
/// Number of Raft log entries between flushes. Unflushed data is indexed again from the state.
const FLUSH_ENTRIES: u64 = 10_000;
/// Free space required before writes resume after the disk was full: a few sled segments.
const FREE_BYTES_MIN: u64 = 4 << 20;
/// Delay between attempts to acquire the database lock.
const LOCK_PAUSE: Duration = Duration::from_millis(20);
/// Number of attempts to acquire the database lock: two seconds in total.
const LOCK_TRIES: u32 = 100;

/// This coordinator's read model, stored in a sled database.
#[derive(Debug)]
pub struct ReadModel {
    dir: PathBuf,
    writer: Mutex<ReadModelWriter>,
    /// The handle for queries, set while the rows are known to be intact and have caught up at
    /// least once. Queries hold the read lock, so that the files are never moved during a query.
    readers: RwLock<Option<sled::Db>>,
    /// Notified when a query detects corruption.
    pub(crate) corruption_detected: Notify,
    /// Wall-clock time at which the database was last found corrupt.
    rebuilt_ms: AtomicU64,
    /// Whether the last write failed because the disk is full. Until space is freed, queries are
    /// served from the existing rows.
    is_full: AtomicBool,
    pub(crate) archived_runs: RunCache,
}

#[derive(Debug, Default)]
struct ReadModelWriter {
    db: Option<sled::Db>,
    /// `None` until the rows have been checked.
    meta: Option<ReadModelMeta>,
    /// The log index at the last flush.
    flushed_index: u64,
    /// The corrupt or lost parts of the archives.
    gaps: ArchiveGaps,
}

impl ReadModel {
    /// Opens the read model. A database that fails to open is moved aside and rebuilt, and an error
    /// is logged.
    pub fn open(dir: &Path) -> Self {
        let model = Self {
            dir: dir.to_owned(),
            writer: Mutex::default(),
            readers: RwLock::default(),
            corruption_detected: Notify::new(),
            rebuilt_ms: AtomicU64::new(0),
            is_full: AtomicBool::new(false),
            archived_runs: RunCache::default(),
        };

        match open(dir) {
            Ok(db) => model.with_writer(|writer| writer.db = Some(db)),
            Err(error) => model.handle_catch_up_error(&error),
        }
        model
    }

    /// Brings the read model up to date with the state and the archives in `store`. Checks the rows
    /// first if that has not been done yet. `source` is the cluster's ID and generation.
    ///
    /// `is_state_current` says that the state includes every acknowledged entry. Rows that are ahead of such
    /// a state come from a different history and are discarded. Otherwise they are kept, and serve
    /// queries until the state catches up.
    pub(crate) fn catch_up(
        &self,
        source: &(String, u64),
        state: &State,
        is_state_current: bool,
        store: &BlobStore,
    ) -> Result<(), ReadModelError> {
        self.with_writer(|writer| {
            if self.is_full.load(Ordering::Relaxed) {
                if !has_free_space(&self.dir) {
                    return Err(ReadModelError::DiskFull);
                }
                tracing::info!(
                    "disk space is available again; resuming updates to lists and searches"
                );
                // From here on, queries report that the read model is not ready, rather than that
                // the disk is full.
                self.is_full.store(false, Ordering::Relaxed);
                // After a failed write, sled rejects all writes even if space is freed, so reopen
                // the database.
                *self.readers.write().unwrap_or_else(PoisonError::into_inner) = None;
                *writer = ReadModelWriter::default();
            }

            if writer.db.is_none() {
                // The last attempt to open a new database failed, perhaps because the disk was
                // full.
                writer.db = Some(open(&self.dir)?);
                writer.meta = None;
            }
            let Some(db) = writer.db.clone() else { return Err(ReadModelError::NotReady) };

            let import_result = catch_panic(|| {
                let mut meta = match writer.meta.take() {
                    Some(meta) => meta,
                    None => {
                        writer.gaps = ArchiveGaps::default();
                        check_rows(&db, source)?
                    }
                };

                if is_state_current && is_ahead(&meta, state) {
                    tracing::warn!("read model is ahead of the state; rebuilding it");
                    *self.readers.write().unwrap_or_else(PoisonError::into_inner) = None;
                    db.clear()?;
                    meta = ReadModelMeta {
                        cluster_and_generation: source.clone(),
                        ..ReadModelMeta::default()
                    };
                    writer.gaps = ArchiveGaps::default();
                }

                // Index live runs even if the archive's blobs are unavailable.
                let gaps = &mut writer.gaps;
                let importer = ArchiveImporter { db: &db, meta: &mut meta, gaps, state, store };
                let import_result = match importer.import_new_records() {
                    Err(error) if !matches!(error, ReadModelError::Archive(_)) => {
                        return Err(error);
                    }
                    import_result => import_result,
                };

                while !write::index_next_batch(&db, &mut meta, state)? {}
                let (next_index, _) = meta.next_event;
                if next_index.abs_diff(writer.flushed_index) >= FLUSH_ENTRIES {
                    db.flush()?;
                    writer.flushed_index = next_index;
                }
                writer.meta = Some(meta);
                Ok(import_result)
            })?;

            let is_serving = self.readers.read().unwrap_or_else(PoisonError::into_inner).is_some();
            if !is_serving {
                *self.readers.write().unwrap_or_else(PoisonError::into_inner) = Some(db);
            }
            import_result
        })
    }

    /// Returns when the database was last found corrupt and rebuilt, in milliseconds since the Unix
    /// epoch, or 0 if that has not happened since startup.
    pub fn rebuilt_ms(&self) -> u64 {
        self.rebuilt_ms.load(Ordering::Relaxed)
    }

    /// Handles an error from `catch_up`. Rebuilds the read model only if its own files are at
    /// fault.
    pub(crate) fn handle_catch_up_error(&self, error: &ReadModelError) {
        match error {
            ReadModelError::Archive(error) => {
                let error = error_chain(error);
                tracing::warn!(
                    error,
                    "failed to read archive; its contents cannot be looked up for now"
                );
            }
            ReadModelError::DiskFull => {
                if !self.is_full.swap(true, Ordering::Relaxed) {
                    tracing::warn!(
                        dir = %self.dir.display(),
                        "disk is full; lists and searches are not updated until space is freed"
                    );
                }
            }
            error => self.rebuild(error),
        }
    }

    /// Moves the database aside and starts an empty one.
    pub(super) fn rebuild(&self, error: &ReadModelError) {
        self.rebuilt_ms.store(wall_ms(), Ordering::Relaxed);
        *self.readers.write().unwrap_or_else(PoisonError::into_inner) = None;

        self.with_writer(|writer| {
            *writer = ReadModelWriter::default();
let quarantine_dir = quarantine_path(&self.dir);
            tracing::error!(
                error = error_chain(error), dir = %self.dir.display(), aside = %quarantine_dir.display(),
                "read model is corrupt; moving it aside and rebuilding it; nothing else is affected"
            );

            prune_quarantined_databases(&self.dir);
            if self.dir.exists()
                && let Err(error) = fs_err::rename(&self.dir, &quarantine_dir)
            {
                tracing::error!(%error, "failed to move corrupt read model aside; serving lists from the live state only");
                return;
            }

            match open(&self.dir) {
                Ok(db) => writer.db = Some(db),
                Err(error) => {
                    tracing::error!(error = error_chain(&error), "failed to open read model; serving lists from the live state only");
                }
            }
        });
    }

    /// Flushes buffered writes to disk.
    pub(crate) fn flush(&self) -> Result<(), ReadModelError> {
        self.with_writer(|writer| match &writer.db {
            Some(db) => catch_panic(|| Ok(db.flush().map(drop)?)),
            None => Ok(()),
        })
    }

    /// Returns up to `limit` project and cluster-wide events, starting at `from`.
    pub fn events(
        &self,
        project: &ProjectName,
        subject: &str,
        from: EventNumber,
        limit: usize,
    ) -> Result<EventQueryResult, ReadModelError> {
        self.read(|db| query::events(db, project, subject, from, limit))
    }

    /// Returns a project's runs, newest first. If there are more, also returns the cursor to pass
    /// as `before`.
    pub fn runs(
        &self,
        project: &ProjectName,
        query: &RunQuery,
    ) -> Result<(Vec<RunRow>, Option<String>), ReadModelError> {
        self.read(|db| query::runs(db, project, query))
    }

    /// Returns the newest project and cluster-wide events, oldest first. A non-empty `subject`
    /// restricts them to that subject and its parts.
    pub fn newest_events(
        &self,
        project: &ProjectName,
        subject: &str,
        limit: usize,
    ) -> Result<Vec<Event>, ReadModelError> {
        self.search_events(project, subject, limit, |_| true)
    }

    /// Like [`Self::newest_events`], but returns and counts only the events that `is_wanted` accepts.
    pub fn search_events(
        &self,
        project: &ProjectName,
        subject: &str,
        limit: usize,
        is_wanted: impl Fn(&Event) -> bool,
    ) -> Result<Vec<Event>, ReadModelError> {
        self.read(|db| query::newest_events(db, project, subject, limit, is_wanted))
    }

    /// Returns a project's archived runs that were created before `before`, newest first.
    pub fn archived_runs(
        &self,
        project: &ProjectName,
        before: Option<(u64, Uid)>,
        limit: usize,
    ) -> Result<Vec<RunRow>, ReadModelError> {
        self.read(|db| query::archived_runs(db, project, before, limit))
    }

    /// Passes a project's archived runs to `visit`, newest first, until it breaks.
    pub fn visit_archived_runs(
        &self,
        project: &ProjectName,
        visit: impl FnMut(SearchRow) -> ControlFlow<()>,
    ) -> Result<(), ReadModelError> {
        self.read(|db| query::visit_archived_runs(db, project, visit))
    }

    /// Returns the offset up to which a project's archive is indexed without a gap.
    pub fn archive_indexed_to(&self, project: &ProjectName) -> Result<u64, ReadModelError> {
        self.read(|db| Ok(query::meta(db)?.archive_offsets.get(project).copied().unwrap_or(0)))
    }

    /// Returns a run's archive offset and creation time, or `None` if it is not indexed as archived
    /// yet.
    pub fn archive_position(
        &self,
        project: &ProjectName,
        run: &str,
    ) -> Result<Option<(u64, u64)>, ReadModelError> {
        self.read(|db| query::archive_position(db, project, run))
    }

    /// Returns a run's summary, or `None` if it is not indexed as archived yet.
    pub fn archived_summary(
        &self,
        project: &ProjectName,
        run: &str,
    ) -> Result<Option<runyard_proto::v1::Run>, ReadModelError> {
        let row = self.read(|db| query::run_by_name(db, project, run))?;
        Ok(row.and_then(|row| row.summary()))
    }

    /// Returns the names of up to two runs whose UID starts with `prefix`.
    pub(crate) fn runs_by_uid(
        &self,
        project: &ProjectName,
        prefix: &str,
    ) -> Result<Vec<String>, ReadModelError> {
        self.read(|db| query::runs_by_uid(db, project, prefix))
    }

    fn read<T>(
        &self,
        f: impl FnOnce(&sled::Db) -> Result<T, ReadModelError>,
    ) -> Result<T, ReadModelError> {
        let readers = self.readers.read().unwrap_or_else(PoisonError::into_inner);
        let result = catch_panic(|| f(readers.as_ref().ok_or_else(|| self.not_ready())?));
        drop(readers);

        if result.as_ref().is_err_and(ReadModelError::is_damage) {
            *self.readers.write().unwrap_or_else(PoisonError::into_inner) = None;
            self.with_writer(|writer| writer.meta = None);
            self.corruption_detected.notify_one();
        }
        result
    }

    fn not_ready(&self) -> ReadModelError {
        if self.is_full.load(Ordering::Relaxed) {
            ReadModelError::DiskFull
        } else {
            ReadModelError::NotReady
        }
    }

    fn with_writer<T>(&self, f: impl FnOnce(&mut ReadModelWriter) -> T) -> T {
        f(&mut self.writer.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Returns whether the disk accepts writes again. The reported free space ignores quotas, so this
/// also tries a write.
fn has_free_space(dir: &Path) -> bool {
    // The directory may not exist if the disk was too full to create it.
    let existing_dir = if dir.exists() { dir } else { dir.parent().unwrap_or(dir) };
    let reports_free_space = statvfs(existing_dir).map_or(true, |stats| {
        stats.blocks_available().saturating_mul(stats.fragment_size()) >= FREE_BYTES_MIN
    });
    reports_free_space && probe_free_space(&existing_dir.join(".room")).is_ok()
}

/// Writes `FREE_BYTES_MIN` to a temporary file, which is removed even if the write fails.
fn probe_free_space(path: &Path) -> io::Result<()> {
    let mut file = fs_err::File::create(path)?;
    fs_err::remove_file(path)?;
    io::copy(&mut io::repeat(0).take(FREE_BYTES_MIN), &mut file)?;
    file.sync_all()
}

/// Opens the database, retrying while it is locked: sled's background threads briefly keep the lock
/// of a database that was just closed.
pub(super) fn open(dir: &Path) -> Result<sled::Db, ReadModelError> {
    let config = sled::Config::new().path(dir).cache_capacity(CACHE_BYTES).flush_every_ms(None);
    let mut tries = 0;
    loop {
        match catch_panic(|| Ok(config.open()?)) {
            Err(ReadModelError::Sled(error)) if is_locked(&error) && tries < LOCK_TRIES => {
                tries += 1;
                std::thread::sleep(LOCK_PAUSE);
            }
            result => return result,
        }
    }
}

/// Returns whether the database is locked. sled has no error variant for this, so the message is
/// matched.
fn is_locked(error: &sled::Error) -> bool {
    matches!(error, sled::Error::Io(io) if io.to_string().contains("could not acquire lock"))
}

/// Runs `f` and converts a panic into an error, because sled panics on some corrupt files.
fn catch_panic<T>(f: impl FnOnce() -> Result<T, ReadModelError>) -> Result<T, ReadModelError> {
    catch_unwind(AssertUnwindSafe(f)).unwrap_or_else(|panic| {
        let text = panic
            .downcast_ref::<String>()
            .map(String::as_str)
            .or_else(|| panic.downcast_ref::<&'static str>().copied())
            .unwrap_or("no reason given");
        Err(ReadModelError::Panicked(text.to_owned()))
    })
}

/// Checks the row counts against those that the last batch recorded, and returns the progress. An
/// empty or outdated database starts from scratch.
fn check_rows(db: &sled::Db, source: &(String, u64)) -> Result<ReadModelMeta, ReadModelError> {
    let empty_meta =
        ReadModelMeta { cluster_and_generation: source.clone(), ..ReadModelMeta::default() };
    let Some((first_key, _)) = db.first()? else { return Ok(empty_meta) };
    let damaged = |message: String| Err(ReadModelError::Damaged(message));
    let Some(_) = db.get(META)? else {
        // A key starts with the version of the database's layout.
        if first_key.first() == Some(&LAYOUT) {
            return damaged("its metadata is missing".to_owned());
        }
        tracing::info!("read model has a different layout; rebuilding it");
        db.clear()?;
        return Ok(empty_meta);
    };

    let meta = query::meta(db)?;
    if meta.cluster_and_generation != *source {
        tracing::warn!("read model belongs to a different cluster history; rebuilding it");
        db.clear()?;
        return Ok(empty_meta);
    }

    let count = |prefix: [u8; 2]| -> Result<u64, ReadModelError> {
        db.scan_prefix(prefix).try_fold(0, |count, row| row.map(|_| count + 1).map_err(Into::into))
    };
    for (row_kind, prefix, expected) in [
        ("event pages", EVENTS, meta.pages),
        ("subject indexes", SUBJECTS, meta.pages),
        ("runs", RUNS, meta.runs),
        ("run names", NAMES, meta.runs),
    ] {
        let actual = count(prefix)?;
        if actual != expected {
            return damaged(format!("found {actual} {row_kind}, expected {expected}"));
        }
    }
    Ok(meta)
}

/// Returns whether the read model has events that the state has not applied yet.
fn is_ahead(meta: &ReadModelMeta, state: &State) -> bool {
    // `events_floor` is the newest event that the state has dropped.
    let (index, position) = state.events.last().map_or(state.events_floor, |(last, _)| *last);
    meta.next_event > (index, position + 1)
}

fn quarantine_path(dir: &Path) -> PathBuf {
    let mut name = dir.file_name().unwrap_or_default().to_owned();
    name.push(format!(".broken-{}", wall_ms()));
    dir.with_file_name(name)
}

/// Removes old corrupt databases to make way for one more, so that repeated corruption cannot fill
/// the disk with copies.
fn prune_quarantined_databases(dir: &Path) {
    let (Some(parent), Some(name)) = (dir.parent(), dir.file_name()) else { return };
    let prefix = format!("{}.broken-", name.to_string_lossy());
    let Ok(entries) = fs_err::read_dir(parent) else { return };

    let mut quarantined_dirs: Vec<_> = entries
        .flatten()
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(&prefix))
        .map(|entry| entry.path())
        .collect();
    quarantined_dirs.sort();

    for path in
        quarantined_dirs.iter().take((quarantined_dirs.len() + 1).saturating_sub(QUARANTINED_MAX))
    {
        if let Err(error) = fs_err::remove_dir_all(path) {
            tracing::warn!(%error, "failed to remove old corrupt read model");
        }
    }
}
