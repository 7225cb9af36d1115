//! The file in which the MLflow endpoint leaves a worker's points until they are merged into its
//! metric series.
//!
//! A record is appended before the client gets its response. If the agent dies in between, the
//! client repeats the request.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Seek as _, SeekFrom, Write as _};
use std::path::Path;

use fs_err as fs;
use fs_err::os::unix::fs::OpenOptionsExt as _;
use serde::{Deserialize, Serialize};

use super::point::{MetricPoint, PointWriter};

pub(super) const INBOX_FILE: &str = "mlflow-points";
/// Approximate number of bytes that one call reads.
const BATCH_BYTES: u64 = 1 << 20;
/// Maximum number of runs whose start is remembered.
const RUNS_MAX: usize = 10_000;

/// Points that were logged to an MLflow run, or with none, the creation of that run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MlflowRecord {
    pub(crate) run: String,
    /// When the request arrived, in Unix milliseconds.
    pub(crate) at_ms: u64,
    pub(crate) points: Vec<MlflowPoint>,
}

/// A point of an MLflow run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MlflowPoint {
    pub(crate) name: String,
    pub(crate) step: i64,
    pub(crate) at_ms: u64,
    /// The value's bits, because JSON has no NaN.
    pub(crate) bits: u64,
}

impl MlflowRecord {
    /// Appends the record to the inbox in a worker's directory. Blocks.
    pub(crate) fn append(&self, folder: &Path) -> io::Result<()> {
        // The first newline ends what a failed write may have left.
        let line = format!("\n{}\n", serde_json::to_string(self)?);
        let mut options = fs::OpenOptions::new();
        let options = options.append(true).create(true).mode(0o600);
        options.open(folder.join(INBOX_FILE))?.write_all(line.as_bytes())
    }
}

/// Reads an inbox from its start, since every record may be the first of its run.
#[derive(Debug, Default)]
pub(super) struct MlflowInboxReader {
    offset: u64,
    /// The time of each run's first record, by the checksum of the run's ID.
    started_ms: BTreeMap<u32, u64>,
}

impl MlflowInboxReader {
    /// Reads a batch of records, adds the points after offset `merged_to` to `points`, and advances
    /// that offset. Returns whether more are waiting.
    pub(super) fn read(
        &mut self,
        folder: &Path,
        merged_to: &mut u64,
        points: &mut Vec<MetricPoint>,
    ) -> io::Result<bool> {
        let mut file = match fs::File::open(folder.join(INBOX_FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            other => BufReader::new(other?),
        };
        file.seek(SeekFrom::Start(self.offset))?;

        let batch_end = self.offset + BATCH_BYTES;
        let mut line = Vec::new();
        while self.offset < batch_end {
            line.clear();
            file.read_until(b'\n', &mut line)?;
            if !line.ends_with(b"\n") {
                return Ok(false);
            }
            self.offset += line.len() as u64;

            let Ok(record) = serde_json::from_slice::<MlflowRecord>(&line) else { continue };
            let writer = self.writer(&record);
            if self.offset > *merged_to {
                *merged_to = self.offset;
                points.extend(record.points.into_iter().map(|point| {
                    let MlflowPoint { name, step, at_ms, bits } = point;
                    MetricPoint { name, step, at_ms, value: f64::from_bits(bits), writer }
                }));
            }
        }
        Ok(true)
    }

    /// Identifies the record's run as a source of points. Only event files have a `directory_id`.
    fn writer(&mut self, record: &MlflowRecord) -> PointWriter {
        if self.started_ms.len() >= RUNS_MAX {
            self.started_ms.clear();
        }
        let id = crc32c::crc32c(record.run.as_bytes());
        let started_ms = *self.started_ms.entry(id).or_insert(record.at_ms);
        PointWriter { id, directory_id: 0, started_ms }
    }
}
