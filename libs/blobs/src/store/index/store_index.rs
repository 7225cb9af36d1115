//! The index of all projects: opens the database, reads it consistently with the catalog, writes the
//! buffer to it in the background, and rebuilds it when it is damaged.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use runyard_types::Digest;

use super::catalog::{Catalog, PackRecords};
use super::database::{ChunkRow, DATABASE_FILE, Database, DatabaseError, DatabaseResult};
use super::directory::IndexDir;
use super::partitions::{PARTITIONS_DIR, Partitions};
use super::record::{PackNumber, Record};
use crate::store::StoreError;

/// The buffer is also written once it has this many packs, since a restart reads their indexes again.
const BUFFER_PACKS: usize = 256;
/// The number of pack indexes that are in memory at once while many are read.
pub(in crate::store) const READ_BATCH_PACKS: usize = 64;
/// The number of rows in which second copies are counted under one lock.
const COUNT_BATCH_ROWS: usize = if cfg!(test) { 2 } else { 256 };
/// Minimum time between a failure in the background and the next attempt.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The exclusive right to write the database, which is created by the first write.
pub(super) type DatabaseWriter<'a> = MutexGuard<'a, Option<Database>>;

#[derive(Debug)]
pub(in crate::store) struct StoreIndex {
    /// Never held during I/O.
    catalog: Mutex<Catalog>,
    reader: Mutex<Option<Database>>,
    writer: Mutex<Option<Database>>,
    /// The number of records at which the buffer is written.
    pub(super) buffer_records: usize,
    background: Mutex<BackgroundThread>,
    is_closed: AtomicBool,
    pub(super) dir: IndexDir,
}

#[derive(Debug, Default)]
struct BackgroundThread {
    handle: Option<JoinHandle<()>>,
    failed_at: Option<Instant>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl StoreIndex {
    /// Opens the index in `dir`, or a temporary one. An unusable database counts as empty.
    pub(in crate::store) fn open(dir: Option<PathBuf>, buffer_records: usize) -> Arc<Self> {
        let index = Self {
            catalog: Mutex::default(),
            reader: Mutex::default(),
            writer: Mutex::default(),
            buffer_records,
            background: Mutex::default(),
            is_closed: AtomicBool::new(false),
            dir: IndexDir::open(dir),
        };
        if let Some(dir) = index.dir.persistent_path() {
            let _ = fs_err::remove_dir_all(dir.join(PARTITIONS_DIR));
            if dir.join(DATABASE_FILE).exists()
                && let Err(error) = index.load(dir)
            {
                tracing::warn!(%error, "chunk index is unusable; rebuilding it from the packs");
                let _ = Database::delete(dir);
            }
        }
        Arc::new(index)
    }

    fn load(&self, dir: &Path) -> DatabaseResult<()> {
        let (reader, writer) = (Database::open(dir)?, Database::open(dir)?);
        let mut catalog = Catalog::default();
        let last_number = reader.load_packs(|number, pack| catalog.load(number, pack))?;
        if last_number > PackNumber::MAX / 2 {
            return Err(io::Error::other("its pack numbers are running out").into());
        }

        catalog.last_number = last_number;
        *self.catalog() = catalog;
        *lock(&self.reader) = Some(reader);
        *self.writer() = Some(writer);
        Ok(())
    }

    /// Stops the background thread, and waits for it.
    pub(in crate::store) fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
        let handle = lock(&self.background).handle.take();
        let _ = handle.map(JoinHandle::join);
    }

    /// Forgets the packs of projects that the store no longer has. Call it after scanning all others.
    pub(in crate::store) fn forget_unconfirmed_packs(&self) {
        self.catalog().forget_unconfirmed();
    }

    pub(super) fn catalog(&self) -> MutexGuard<'_, Catalog> {
        lock(&self.catalog)
    }

    pub(super) fn writer(&self) -> DatabaseWriter<'_> {
        lock(&self.writer)
    }

    pub(super) fn chunk_row(&self, key: i64) -> DatabaseResult<ChunkRow> {
        match lock(&self.reader).as_ref() {
            Some(database) => database.chunk_row(key),
            None => Ok(ChunkRow { keys: 0..=i64::MAX, records: Vec::new() }),
        }
    }

    /// Runs `read_rows`, and then locks the catalog. Every record of a visible pack that those rows
    /// lack is in its buffer.
    pub(super) fn read<T>(
        self: &Arc<Self>,
        read_rows: impl Fn() -> DatabaseResult<T>,
    ) -> Result<(MutexGuard<'_, Catalog>, T), StoreError> {
        let mut catalog = self.catalog();
        while !catalog.is_damaged {
            let version = catalog.database_version;
            drop(catalog);
            let result = read_rows();

            catalog = self.catalog();
            match result {
                _ if catalog.database_version != version => {}
                Ok(value) => return Ok((catalog, value)),
                Err(error) if error.is_transient() => return Err(self.access_error(error)),
                Err(error) => record_damage(&mut catalog, &error),
            }
        }

        drop(catalog);
        self.sync_in_background();
        Err(StoreError::IndexRebuilding)
    }

    fn is_sync_due(&self) -> bool {
        let catalog = self.catalog();
        catalog.is_damaged
            || catalog.buffer.len() >= self.buffer_records
            || catalog.buffered_packs.len() >= BUFFER_PACKS
    }

    /// Starts [`Self::sync`] on another thread if it is due, and continues counts of second copies.
    pub(super) fn sync_in_background(self: &Arc<Self>) {
        let is_due = self.is_sync_due();
        let has_work = is_due || self.project_being_counted().is_some();
        let mut background = lock(&self.background);
        if !has_work
            || self.check_open().is_err()
            || background.handle.as_ref().is_some_and(|handle| !handle.is_finished())
            || background.failed_at.is_some_and(|time| time.elapsed() < RETRY_INTERVAL)
        {
            return;
        }

        let index = Arc::clone(self);
        let sync = move || {
            let mut result = if is_due { index.sync() } else { Ok(()) };
            while result.is_ok()
                && index.check_open().is_ok()
                && let Some(project) = index.project_being_counted()
            {
                result = match index.count_next_duplicates(project) {
                    Err(StoreError::IndexRebuilding) => index.sync(),
                    Ok(()) if index.is_sync_due() => index.sync(),
                    counted => counted,
                };
            }
            if let Err(error) = result
                && index.check_open().is_ok()
            {
                let error = &error as &dyn std::error::Error;
                tracing::warn!(error, "failed to update the chunk index; will retry");
                lock(&index.background).failed_at = Some(Instant::now());
            }
        };
        background.handle = std::thread::Builder::new().name("chunk-index".into()).spawn(sync).ok();
    }

    fn project_being_counted(&self) -> Option<usize> {
        self.catalog().projects.iter().position(|project| project.duplicates.next_key() > Some(0))
    }

    /// Takes one step of a project's count of second copies.
    pub(super) fn count_next_duplicates(
        self: &Arc<Self>,
        project: usize,
    ) -> Result<(), StoreError> {
        let tag = self.catalog().projects[project].tag;
        let next_key = self.catalog().projects[project].duplicates.next_key();
        let Some(next_key) = next_key else { return Ok(()) };
        let all = Record::bounds(tag, &Digest::from_bytes([0; 32]), &Digest::from_bytes([255; 32]));
        let (first_key, final_key) = (next_key.max(all.start().key()), all.end().key());

        let (mut catalog, (mut records, last_key)) = self.read(|| {
            let (mut records, mut last_key) = (Vec::<Record>::new(), first_key - 1);
            for _ in 0..COUNT_BATCH_ROWS {
                if last_key < final_key {
                    let row = self.chunk_row(last_key + 1)?;
                    let read_to = std::mem::replace(&mut last_key, final_key.min(*row.keys.end()));
                    records.extend(row.records.iter().filter(|record| record.key() > read_to));
                }
            }
            Ok((records, last_key))
        })?;
        if catalog.projects[project].duplicates.next_key() != Some(next_key) {
            return Ok(());
        }

        let buffered = catalog.buffer.range(Record::lowest_with_key(first_key)..);
        records.extend(buffered.take_while(|record| record.key() <= last_key));
        records.sort();
        records.dedup();
        let shared = records.chunk_by(|a, b| a.id() == b.id()).filter(|copies| copies.len() > 1);
        let bytes: u64 = shared.map(|copies| catalog.duplicate_bytes(project, copies)).sum();
        let next_key = last_key.checked_add(1).filter(|key| *key <= final_key);
        catalog.projects[project].duplicates.advance(bytes, next_key);
        Ok(())
    }

    /// Moves the buffer to the database, and rebuilds that if it is damaged.
    pub(in crate::store) fn sync(&self) -> Result<(), StoreError> {
        let mut writer = self.writer();
        let is_damaged = || self.catalog().is_damaged;
        let flushed = if is_damaged() { Ok(()) } else { self.flush(&mut writer) };
        if !is_damaged() {
            return flushed;
        }
        self.rebuild(&mut writer)?;
        self.flush(&mut writer)
    }

    fn flush(&self, writer: &mut DatabaseWriter<'_>) -> Result<(), StoreError> {
        let catalog = self.catalog();
        let packs = catalog.buffered_packs.clone();
        let records: Vec<Record> = catalog.buffer.iter().copied().collect();
        drop(catalog);
        if packs.is_empty() {
            return Ok(());
        }
        self.write(writer, &packs, std::iter::once(Ok(records)))?;

        let mut catalog = self.catalog();
        catalog.buffer.retain(|record| packs.binary_search(&record.pack()).is_err());
        catalog.buffered_packs.drain(..packs.len());
        for number in packs {
            catalog.packs.entry(number).and_modify(|pack| pack.records = PackRecords::OnDisk);
        }
        Ok(())
    }

    /// Adds `packs` to the database. `runs` are all their records, and each is sorted.
    pub(super) fn write(
        &self,
        writer: &mut DatabaseWriter<'_>,
        packs: &[PackNumber],
        runs: impl Iterator<Item = io::Result<Vec<Record>>>,
    ) -> Result<(), StoreError> {
        let catalog = self.catalog();
        let mut live: Vec<PackNumber> = catalog.packs.keys().copied().collect();
        let last_number = catalog.last_number;
        drop(catalog);
        live.sort_unstable();

        let written = self.database(writer).and_then(|database| {
            database.retain_packs(&live, last_number)?;
            for records in runs {
                self.check_open()?;
                database.merge(&records?, &live)?;
            }
            let describe = |number: &PackNumber| Some((*number, self.catalog().describe(*number)?));
            database.commit_packs(packs.iter().filter_map(describe))
        });

        let mut catalog = self.catalog();
        catalog.database_version += 1;
        written.map_err(|error| {
            if error.is_damage() {
                record_damage(&mut catalog, &error);
            }
            self.access_error(error)
        })
    }

    fn database<'a>(&self, writer: &'a mut Option<Database>) -> DatabaseResult<&'a Database> {
        if let Some(database) = writer.take() {
            return Ok(writer.insert(database));
        }
        let dir = self.dir.path()?;
        let database = Database::create(dir)?;
        *lock(&self.reader) = Some(Database::open(dir)?);
        Ok(writer.insert(database))
    }

    /// Replaces the database. Packs keep their numbers, so chunks keep their last uses.
    fn rebuild(&self, writer: &mut DatabaseWriter<'_>) -> Result<(), StoreError> {
        let failed = |error: io::Error| self.access_error(error);
        *lock(&self.reader) = None;
        **writer = None;
        let dir = self.dir.path().map_err(failed)?;
        Database::delete(dir).map_err(failed)?;

        let mut catalog = self.catalog();
        catalog.forget_unconfirmed();
        let on_disk = catalog.packs.iter().filter(|(_, pack)| pack.records == PackRecords::OnDisk);
        let mut packs: Vec<_> =
            on_disk.map(|(number, pack)| (pack.project, *number, pack.name)).collect();
        drop(catalog);
        packs.sort_unstable();

        let mut partitions = Partitions::new(dir).map_err(failed)?;
        let by_project = packs.chunk_by(|a, b| a.0 == b.0);
        for batch in by_project.flat_map(|packs| packs.chunks(READ_BATCH_PACKS)) {
            self.check_open().map_err(failed)?;
            let project = batch[0].0 as usize;
            let tag = self.catalog().projects[project].tag;
            let source = self.catalog().projects[project].source.clone();
            let source = source.expect("only an open project has confirmed packs");
            let names: Vec<_> = batch.iter().map(|(_, _, name)| *name).collect();

            for (&(_, number, name), entries) in batch.iter().zip(source.entries(&names)?) {
                if let Some(entries) = entries {
                    partitions.add(Record::of_pack(tag, number, &entries)).map_err(failed)?;
                    continue;
                }
                tracing::warn!(pack = %name, "indexed pack is missing or corrupt");
                let mut catalog = self.catalog();
                catalog.projects[project].removal_count += 1;
                catalog.projects[project].duplicates.invalidate();
                let pack = catalog.packs.entry(number);
                pack.and_modify(|pack| pack.records = PackRecords::Unreadable);
            }
        }

        let numbers: Vec<PackNumber> = packs.into_iter().map(|(_, number, _)| number).collect();
        self.write(writer, &numbers, partitions.sorted())?;
        self.catalog().is_damaged = false;
        tracing::info!(packs = numbers.len(), "rebuilt the chunk index");
        Ok(())
    }

    fn check_open(&self) -> io::Result<()> {
        let is_closed = self.is_closed.load(Ordering::Acquire);
        if is_closed { Err(io::Error::other("the store is closed")) } else { Ok(()) }
    }

    pub(super) fn access_error(&self, error: impl std::fmt::Display) -> StoreError {
        let (dir, reason) = match self.dir.persistent_path() {
            Some(dir) => (dir.to_owned(), error.to_string()),
            None => (std::env::temp_dir(), format!("{error} (TMPDIR selects this directory)")),
        };
        StoreError::IndexAccess { dir, reason }
    }
}

fn record_damage(catalog: &mut Catalog, error: &DatabaseError) {
    tracing::error!(%error, "chunk index is damaged; rebuilding it from the packs");
    catalog.is_damaged = true;
    catalog.database_version += 1;
}
