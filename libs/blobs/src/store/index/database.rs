//! The index's SQLite database.
//!
//! A row of `chunks` holds all records of a range of keys, and the ranges cover all keys. A row of
//! `packs` describes a pack whose records are complete. SQLite has no checksums, so every row ends
//! with one. A chunk is thus absent only if an intact row says so, and a lost row is an error.

use std::io;
use std::ops::RangeInclusive;
use std::path::Path;

use rusqlite::{Connection, ErrorCode, Row};

use super::record::{PackNumber, RECORD_BYTES, Record};

/// A change of the format needs another name.
pub(super) const DATABASE_FILE: &str = "chunks-1.db";
/// Three full rows fit in a page of 4 KiB.
const ROW_RECORDS_MAX: usize = 24;
/// Bounds the size of the write-ahead log.
const TRANSACTION_RECORDS_MAX: usize = 16_384;
/// The key of the row of `packs` that holds the highest pack number that was ever used.
const LAST_NUMBER_KEY: i64 = 0;
const PUT_CHUNKS: &str = "INSERT INTO chunks VALUES (?1, ?2)";
const PUT_PACK: &str = "INSERT OR REPLACE INTO packs VALUES (?1, ?2)";

#[derive(Debug, thiserror::Error)]
pub(super) enum DatabaseError {
    #[error("a row is damaged or missing")]
    BadRow,
    #[error(transparent)]
    Sqlite(#[from] rusqlite::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
}

pub(super) type DatabaseResult<T> = Result<T, DatabaseError>;

impl DatabaseError {
    /// Returns whether the error says nothing about the database or its disk.
    pub(super) fn is_transient(&self) -> bool {
        use ErrorCode::{CannotOpen, DatabaseBusy, OutOfMemory};
        matches!(self.code(), Some(CannotOpen | DatabaseBusy | OutOfMemory))
    }

    /// Returns whether a write has failed because of the database's contents, and not its disk.
    pub(super) fn is_damage(&self) -> bool {
        !self.is_transient()
            && !matches!(self, Self::Io(_))
            && !matches!(self.code(), Some(ErrorCode::DiskFull | ErrorCode::SystemIoFailure))
    }

    fn code(&self) -> Option<ErrorCode> {
        if let Self::Sqlite(error) = self { error.sqlite_error_code() } else { None }
    }
}

/// All records of a range of keys, sorted.
#[derive(Debug)]
pub(super) struct ChunkRow {
    pub(super) keys: RangeInclusive<i64>,
    pub(super) records: Vec<Record>,
}

/// A connection to the database. One can read while another writes.
#[derive(Debug)]
pub(super) struct Database(Connection);

impl Database {
    pub(super) fn open(dir: &Path) -> DatabaseResult<Self> {
        let connection = Connection::open(dir.join(DATABASE_FILE))?;
        connection.execute_batch(
            "PRAGMA synchronous = NORMAL; PRAGMA cache_size = -8192;
             PRAGMA wal_autocheckpoint = 8192; PRAGMA cell_size_check = ON",
        )?;
        Ok(Self(connection))
    }

    /// Creates an empty database in place of any other, which must be closed.
    pub(super) fn create(dir: &Path) -> DatabaseResult<Self> {
        Self::delete(dir)?;
        let database = Self::open(dir)?;
        database.0.execute_batch(
            "PRAGMA journal_mode = WAL;
             CREATE TABLE chunks (key INTEGER PRIMARY KEY, value BLOB);
             CREATE TABLE packs (key INTEGER PRIMARY KEY, value BLOB)",
        )?;
        database.put(PUT_CHUNKS, 0, i64::MAX.to_be_bytes().to_vec())?;
        Ok(database)
    }

    pub(super) fn delete(dir: &Path) -> io::Result<()> {
        for suffix in ["", "-wal", "-shm"] {
            match fs_err::remove_file(dir.join(format!("{DATABASE_FILE}{suffix}"))) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// Passes each pack's description to `load`, which returns `None` if it is invalid. Returns the
    /// highest pack number that was ever used.
    pub(super) fn load_packs(
        &self,
        mut load: impl FnMut(PackNumber, &[u8]) -> Option<()>,
    ) -> DatabaseResult<PackNumber> {
        let mut statement = self.0.prepare("SELECT key, value FROM packs")?;
        let mut rows = statement.query([])?;
        let mut last_number = None;
        while let Some(row) = rows.next()? {
            match verified(row)? {
                (LAST_NUMBER_KEY, value) => {
                    last_number = value.first_chunk().copied().map(PackNumber::from_be_bytes);
                }
                (key, value) => load(key as PackNumber, value).ok_or(DatabaseError::BadRow)?,
            }
        }
        last_number.ok_or(DatabaseError::BadRow)
    }

    /// Returns the row whose range contains `key`.
    pub(super) fn chunk_row(&self, key: i64) -> DatabaseResult<ChunkRow> {
        let sql = "SELECT key, value FROM chunks WHERE key <= ?1 ORDER BY key DESC LIMIT 1";
        let mut statement = self.0.prepare_cached(sql)?;
        let mut rows = statement.query([key])?;
        let (first_key, value) = verified(rows.next()?.ok_or(DatabaseError::BadRow)?)?;
        let (last_key, records) = value.split_first_chunk().ok_or(DatabaseError::BadRow)?;

        let keys = first_key..=i64::from_be_bytes(*last_key);
        if !keys.contains(&key) {
            return Err(DatabaseError::BadRow);
        }
        Ok(ChunkRow { keys, records: Record::decode_all(records) })
    }

    /// Durably reserves the numbers up to `last_number`, and deletes the packs that are not in the
    /// sorted `live`. Must precede [`Self::merge`].
    pub(super) fn retain_packs(
        &self,
        live: &[PackNumber],
        last_number: PackNumber,
    ) -> DatabaseResult<()> {
        let transaction = self.0.unchecked_transaction()?;
        let mut statement = self.0.prepare("SELECT key FROM packs")?;
        let numbers = statement.query_map([], |row| row.get::<_, PackNumber>(0))?;
        for number in numbers.collect::<Result<Vec<_>, _>>()? {
            if live.binary_search(&number).is_err() {
                self.0.prepare_cached("DELETE FROM packs WHERE key = ?1")?.execute([number])?;
            }
        }
        self.put(PUT_PACK, LAST_NUMBER_KEY, last_number.to_be_bytes().to_vec())?;
        transaction.commit()?;
        self.checkpoint()
    }

    /// Adds sorted records. The rows that this rewrites lose the records of packs that are not `live`.
    pub(super) fn merge(&self, records: &[Record], live: &[PackNumber]) -> DatabaseResult<()> {
        for mut rest in records.chunks(TRANSACTION_RECORDS_MAX) {
            let transaction = self.0.unchecked_transaction()?;
            while let Some(first) = rest.first() {
                let mut row = self.chunk_row(first.key())?;
                let count = rest.partition_point(|record| record.key() <= *row.keys.end());
                row.records.retain(|record| live.binary_search(&record.pack()).is_ok());
                row.records.extend_from_slice(&rest[..count]);
                row.records.sort();
                row.records.dedup();
                self.replace_row(&row)?;
                rest = &rest[count..];
            }
            transaction.commit()?;
        }
        Ok(())
    }

    /// Declares that all records of these packs have been merged.
    pub(super) fn commit_packs(
        &self,
        packs: impl Iterator<Item = (PackNumber, Vec<u8>)>,
    ) -> DatabaseResult<()> {
        self.checkpoint()?;
        let transaction = self.0.unchecked_transaction()?;
        for (number, description) in packs {
            self.put(PUT_PACK, number.into(), description)?;
        }
        Ok(transaction.commit()?)
    }

    /// Writes a row back, in equal parts if it has become too long.
    fn replace_row(&self, row: &ChunkRow) -> DatabaseResult<()> {
        let part_count = row.records.len().div_ceil(ROW_RECORDS_MAX);
        let part_len = row.records.len().div_ceil(part_count);
        let (mut first_key, mut rest) = (*row.keys.start(), row.records.as_slice());
        // Unlike a replacement, this fails if damage hides the old row, which could be found later.
        let mut sql = "UPDATE chunks SET value = ?2 WHERE key = ?1";
        while !rest.is_empty() {
            let split_key = rest[part_len.min(rest.len()) - 1].key();
            let (part, tail) = rest.split_at(rest.partition_point(|next| next.key() <= split_key));
            let last_key = if tail.is_empty() { *row.keys.end() } else { split_key };

            let mut value = Vec::with_capacity((part.len() + 1) * RECORD_BYTES);
            value.extend_from_slice(&last_key.to_be_bytes());
            part.iter().for_each(|record| value.extend_from_slice(&record.0));
            self.put(sql, first_key, value)?;
            (sql, first_key, rest) = (PUT_CHUNKS, last_key.saturating_add(1), tail);
        }
        Ok(())
    }

    fn put(&self, sql: &str, key: i64, mut value: Vec<u8>) -> DatabaseResult<()> {
        let checksum = checksum(key, &value);
        value.extend_from_slice(&checksum);
        let changed_rows = self.0.prepare_cached(sql)?.execute((key, value))?;
        if changed_rows == 1 { Ok(()) } else { Err(DatabaseError::BadRow) }
    }

    /// Empties the write-ahead log, so that no damage to it can undo earlier writes but keep later ones.
    fn checkpoint(&self) -> DatabaseResult<()> {
        let is_busy: bool =
            self.0.query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |row| row.get(0))?;
        if is_busy { Err(io::Error::from(io::ErrorKind::ResourceBusy).into()) } else { Ok(()) }
    }
}

fn checksum(key: i64, value: &[u8]) -> [u8; 4] {
    crc32c::crc32c_append(crc32c::crc32c(&key.to_be_bytes()), value).to_be_bytes()
}

/// Returns a row's key and value if they match its checksum.
fn verified<'a>(row: &'a Row<'_>) -> DatabaseResult<(i64, &'a [u8])> {
    let key: i64 = row.get(0)?;
    match row.get_ref(1)?.as_blob().ok().and_then(|value| value.split_last_chunk::<4>()) {
        Some((value, stored)) if *stored == checksum(key, value) => Ok((key, value)),
        _ => Err(DatabaseError::BadRow),
    }
}
