//! The files: opened, checked, set aside when they are broken.

use std::io::{self, Read as _};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError, RwLock};
use std::time::Duration;

use nix::sys::statvfs::statvfs;
use runyard_blobs::LocalStore;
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

/// Bytes of pages kept in memory; the others are a read from the system's cache away.
const CACHE_BYTES: u64 = 4 << 20;
/// Broken read models kept to be looked at; older ones are removed.
const ASIDE_MAX: usize = 1;
/// Entries of the log between two flushes. What was not flushed is read again from the state.
const FLUSH_ENTRIES: u64 = 10_000;
/// Bytes that the disk must have left before it is written to again after it was full: a few of sled's segments.
const ROOM_BYTES: u64 = 4 << 20;
/// Pause between two tries to get the files' lock.
const LOCK_PAUSE: Duration = Duration::from_millis(20);
/// Tries to get the files' lock: two seconds in all.
const LOCK_TRIES: u32 = 100;

/// The peer's sled.
#[derive(Debug)]
pub struct ReadModel {
    dir: PathBuf,
    writer: Mutex<ReadModelWriter>,
    /// Set while the rows are known to be whole and were once up to date. Questions hold it while they read,
    /// so that the files are never moved under them.
    readers: RwLock<Option<sled::Db>>,
    /// A question met damage.
    pub(crate) suspect: Notify,
    /// When it was last found broken, by the wall clock.
    rebuilt_ms: AtomicU64,
    /// There was no room for what came last: until there is, questions are answered by what was written before.
    is_full: AtomicBool,
}

#[derive(Debug, Default)]
struct ReadModelWriter {
    db: Option<sled::Db>,
    /// `None` until the rows were checked.
    meta: Option<ReadModelMeta>,
    /// Up to which entry.
    flushed: u64,
    gaps: ArchiveGaps,
}

impl ReadModel {
    /// Opens it; one that does not open is moved aside and built anew, with a loud event.
    pub fn open(dir: &Path) -> Self {
        let model = Self {
            dir: dir.to_owned(),
            writer: Mutex::default(),
            readers: RwLock::default(),
            suspect: Notify::new(),
            rebuilt_ms: AtomicU64::new(0),
            is_full: AtomicBool::new(false),
        };
        match open(dir) {
            Ok(db) => model.with(|writer| writer.db = Some(db)),
            Err(error) => model.mend(&error),
        }
        model
    }

    /// Brings it to the state and to the archives in `store`, and checks the rows first if that was not done yet.
    ///
    /// Rows that are ahead of a state which `has_all` that was ever acknowledged are of another history, and go. Of any other
    /// state they are kept, and answer as they are until it is as far.
    pub(crate) fn catch_up(
        &self,
        source: &(String, u64),
        (state, has_all): (&State, bool),
        store: &LocalStore,
    ) -> Result<(), ReadModelError> {
        self.with(|writer| {
            if self.is_full.load(Ordering::Relaxed) {
                if !has_room(&self.dir) {
                    return Err(ReadModelError::Full);
                }
                tracing::info!("there is room again: lists and searches go on");
                // Who asks from here on need not wait for room, but for the rows.
                self.is_full.store(false, Ordering::Relaxed);
                // sled takes nothing more once it could not write, whatever room there is: the files are opened anew.
                *self.readers.write().unwrap_or_else(PoisonError::into_inner) = None;
                *writer = ReadModelWriter::default();
            }
            if writer.db.is_none() {
                // The last attempt to open new files failed, for want of room perhaps.
                writer.db = Some(open(&self.dir)?);
                writer.meta = None;
            }
            let Some(db) = writer.db.clone() else { return Err(ReadModelError::NotReady) };
            let past = guarded(|| {
                let mut meta = match writer.meta.take() {
                    Some(meta) => meta,
                    None => {
                        writer.gaps = ArchiveGaps::default();
                        check(&db, source)?
                    }
                };
                if has_all && is_ahead(&meta, state) {
                    tracing::warn!("the read model has more than ever happened, and is rebuilt");
                    *self.readers.write().unwrap_or_else(PoisonError::into_inner) = None;
                    db.clear()?;
                    (meta, writer.gaps) = (
                        ReadModelMeta { source: source.clone(), ..ReadModelMeta::default() },
                        ArchiveGaps::default(),
                    );
                }
                // What is live is found, though the blobs of the archive are out of reach.
                let gaps = &mut writer.gaps;
                let past = match (ArchiveImporter { db: &db, meta: &mut meta, gaps, state, store })
                    .take()
                {
                    Err(error) if !matches!(error, ReadModelError::Archive(_)) => {
                        return Err(error);
                    }
                    past => past,
                };
                while !write::step(&db, &mut meta, state)? {}
                if meta.next.0.abs_diff(writer.flushed) >= FLUSH_ENTRIES {
                    db.flush()?;
                    writer.flushed = meta.next.0;
                }
                writer.meta = Some(meta);
                Ok(past)
            })?;
            let served = self.readers.read().unwrap_or_else(PoisonError::into_inner).is_some();
            if !served {
                *self.readers.write().unwrap_or_else(PoisonError::into_inner) = Some(db);
            }
            past
        })
    }

    /// When it was last found broken, set aside and begun anew, in ms since 1970; 0 if it was not since the start.
    pub fn rebuilt_ms(&self) -> u64 {
        self.rebuilt_ms.load(Ordering::Relaxed)
    }

    /// What becomes of it after a failure to catch up: it begins anew where its files are to blame, and nowhere else.
    pub(crate) fn mend(&self, error: &ReadModelError) {
        match error {
            ReadModelError::Archive(error) => {
                let error = error_chain(error);
                tracing::warn!(error, "the archive cannot be read now; what is in it is not found");
            }
            ReadModelError::Full => {
                if !self.is_full.swap(true, Ordering::Relaxed) {
                    tracing::warn!(
                        dir = %self.dir.display(),
                        "the disk is full: lists and searches stay as they are until there is room"
                    );
                }
            }
            error => self.rebuild(error),
        }
    }

    /// Sets the files aside and begins anew.
    pub(super) fn rebuild(&self, error: &ReadModelError) {
        self.rebuilt_ms.store(wall_ms(), Ordering::Relaxed);
        *self.readers.write().unwrap_or_else(PoisonError::into_inner) = None;
        self.with(|writer| {
            *writer = ReadModelWriter::default();
            let aside = aside(&self.dir);
            tracing::error!(
                error = error_chain(error), dir = %self.dir.display(), aside = %aside.display(),
                "the read model is broken; it is set aside and rebuilt, nothing else is affected"
            );
            remove_old_asides(&self.dir);
            if self.dir.exists()
                && let Err(error) = fs_err::rename(&self.dir, &aside)
            {
                tracing::error!(%error, "the broken read model cannot be moved; lists come from the live state alone");
                return;
            }
            match open(&self.dir) {
                Ok(db) => writer.db = Some(db),
                Err(error) => {
                    tracing::error!(error = error_chain(&error), "there is no read model; lists come from the live state alone");
                }
            }
        });
    }

    /// Writes out what is in memory.
    pub(crate) fn flush(&self) -> Result<(), ReadModelError> {
        self.with(|writer| match &writer.db {
            Some(db) => guarded(|| Ok(db.flush().map(drop)?)),
            None => Ok(()),
        })
    }

    /// Events of a project and of the group from a number on, at most `limit`.
    pub fn events(
        &self,
        project: &ProjectName,
        subject: &str,
        from: EventNumber,
        limit: usize,
    ) -> Result<EventQueryResult, ReadModelError> {
        self.read(|db| query::events(db, project, subject, from, limit))
    }

    /// Runs of a project, the newest first, and the name to go on `before` if there are more.
    pub fn runs(
        &self,
        project: &ProjectName,
        query: &RunQuery,
    ) -> Result<(Vec<RunRow>, Option<String>), ReadModelError> {
        self.read(|db| query::runs(db, project, query))
    }

    /// The newest events of a project and of the group, oldest first; about a subject and its parts if one is named.
    pub fn newest(
        &self,
        project: &ProjectName,
        subject: &str,
        limit: usize,
    ) -> Result<Vec<Event>, ReadModelError> {
        self.read(|db| query::newest(db, project, subject, limit))
    }

    /// Archived runs of a project that were created before another, the newest first.
    pub fn archived_runs(
        &self,
        project: &ProjectName,
        before: Option<(u64, Uid)>,
        limit: usize,
    ) -> Result<Vec<RunRow>, ReadModelError> {
        self.read(|db| query::archived_runs(db, project, before, limit))
    }

    /// The offset at which the archive has a run, and when that was created; `None` while that is not known.
    pub fn place(
        &self,
        project: &ProjectName,
        run: &str,
    ) -> Result<Option<(u64, u64)>, ReadModelError> {
        self.read(|db| query::place(db, project, run))
    }

    /// The names of runs whose uid begins so; two at most.
    pub(crate) fn runs_by_uid(
        &self,
        project: &ProjectName,
        beginning: &str,
    ) -> Result<Vec<String>, ReadModelError> {
        self.read(|db| query::runs_by_uid(db, project, beginning))
    }

    fn read<T>(
        &self,
        f: impl FnOnce(&sled::Db) -> Result<T, ReadModelError>,
    ) -> Result<T, ReadModelError> {
        let readers = self.readers.read().unwrap_or_else(PoisonError::into_inner);
        let answer = guarded(|| f(readers.as_ref().ok_or_else(|| self.not_ready())?));
        drop(readers);
        if answer.as_ref().is_err_and(ReadModelError::is_damage) {
            *self.readers.write().unwrap_or_else(PoisonError::into_inner) = None;
            self.with(|writer| writer.meta = None);
            self.suspect.notify_one();
        }
        answer
    }

    fn not_ready(&self) -> ReadModelError {
        match self.is_full.load(Ordering::Relaxed) {
            true => ReadModelError::Full,
            false => ReadModelError::NotReady,
        }
    }

    fn with<T>(&self, f: impl FnOnce(&mut ReadModelWriter) -> T) -> T {
        f(&mut self.writer.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Whether the disk takes something again. What it says of itself knows of no quota, so that it is tried as well.
fn has_room(dir: &Path) -> bool {
    // The folder itself may be what there was no room for.
    let there = if dir.exists() { dir } else { dir.parent().unwrap_or(dir) };
    let has_some = statvfs(there).map_or(true, |found| {
        found.blocks_available().saturating_mul(found.fragment_size()) >= ROOM_BYTES
    });
    has_some && try_room(&there.join(".room")).is_ok()
}

/// Writes as much to a file, which is gone whatever comes of it.
fn try_room(path: &Path) -> io::Result<()> {
    let mut file = fs_err::File::create(path)?;
    fs_err::remove_file(path)?;
    io::copy(&mut io::repeat(0).take(ROOM_BYTES), &mut file)?;
    file.sync_all()
}

/// Opens the files. sled's own threads hold the lock of a database that was just closed a moment longer.
pub(super) fn open(dir: &Path) -> Result<sled::Db, ReadModelError> {
    let config = sled::Config::new().path(dir).cache_capacity(CACHE_BYTES).flush_every_ms(None);
    let mut tries = 0;
    loop {
        match guarded(|| Ok(config.open()?)) {
            Err(ReadModelError::Sled(error)) if is_locked(&error) && tries < LOCK_TRIES => {
                tries += 1;
                std::thread::sleep(LOCK_PAUSE);
            }
            done => return done,
        }
    }
}

/// sled has no error of its own for this, only a text.
fn is_locked(error: &sled::Error) -> bool {
    matches!(error, sled::Error::Io(io) if io.to_string().contains("could not acquire lock"))
}

/// sled panics on some damaged files; here that is one more error.
fn guarded<T>(f: impl FnOnce() -> Result<T, ReadModelError>) -> Result<T, ReadModelError> {
    catch_unwind(AssertUnwindSafe(f)).unwrap_or_else(|panic| {
        let text = panic
            .downcast_ref::<String>()
            .map(String::as_str)
            .or_else(|| panic.downcast_ref::<&'static str>().copied())
            .unwrap_or("no reason given");
        Err(ReadModelError::Panicked(text.to_owned()))
    })
}

/// Counts all rows against what the last batch said; an empty or outdated one is begun anew.
fn check(db: &sled::Db, source: &(String, u64)) -> Result<ReadModelMeta, ReadModelError> {
    let fresh = ReadModelMeta { source: source.clone(), ..ReadModelMeta::default() };
    let Some(first) = db.first()? else { return Ok(fresh) };
    let damaged = |what: String| Err(ReadModelError::Damaged(what));
    let Some(_) = db.get(META)? else {
        if first.0.first() == Some(&LAYOUT) {
            return damaged("its place is missing".to_owned());
        }
        tracing::info!("the read model has another layout and is rebuilt");
        db.clear()?;
        return Ok(fresh);
    };
    let meta = query::meta(db)?;
    if meta.source != *source {
        tracing::warn!("the read model belongs to another history and is rebuilt");
        db.clear()?;
        return Ok(fresh);
    }
    let count = |prefix: [u8; 2]| -> Result<u64, ReadModelError> {
        db.scan_prefix(prefix).try_fold(0, |count, row| row.map(|_| count + 1).map_err(Into::into))
    };
    for (what, prefix, expected) in [
        ("pages of events", EVENTS, meta.pages),
        ("lists of subjects", SUBJECTS, meta.pages),
        ("runs", RUNS, meta.runs),
        ("names of runs", NAMES, meta.runs),
    ] {
        let found = count(prefix)?;
        if found != expected {
            return damaged(format!("it has {found} {what} where {expected} were written"));
        }
    }
    Ok(meta)
}

/// Whether there are rows of events that the state has yet to see.
fn is_ahead(meta: &ReadModelMeta, state: &State) -> bool {
    let newest = state.events.last().map_or(state.events_floor, |(last, _)| *last);
    meta.next > (newest.0, newest.1 + 1)
}

fn aside(dir: &Path) -> PathBuf {
    let mut name = dir.file_name().unwrap_or_default().to_owned();
    name.push(format!(".broken-{}", wall_ms()));
    dir.with_file_name(name)
}

/// Keeps room for one more: a disk that breaks again and again must not fill itself with copies.
fn remove_old_asides(dir: &Path) {
    let (Some(parent), Some(name)) = (dir.parent(), dir.file_name()) else { return };
    let prefix = format!("{}.broken-", name.to_string_lossy());
    let Ok(entries) = fs_err::read_dir(parent) else { return };
    let mut old: Vec<_> = entries
        .flatten()
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(&prefix))
        .map(|entry| entry.path())
        .collect();
    old.sort();
    for path in old.iter().take((old.len() + 1).saturating_sub(ASIDE_MAX)) {
        if let Err(error) = fs_err::remove_dir_all(path) {
            tracing::warn!(%error, "an old broken read model cannot be removed");
        }
    }
}
