//! The file in which the MLflow endpoint leaves a worker's points until they are merged into its
//! metric series.
//!
//! A record is appended before the client gets its response. If the agent dies in between, the
//! client repeats the request.
//!
//! A client that logs asynchronously, as Trainer does, sends several requests at once, and they are
//! accepted in any order. The reader therefore lets records settle, and sorts their points.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Seek as _, SeekFrom, Write as _};
use std::path::Path;

use fs_err as fs;
use fs_err::os::unix::fs::OpenOptionsExt as _;
use runyard_evaluation::metrics::sources::run_name;
use serde::{Deserialize, Serialize};

use super::point::{MetricPoint, PointBatch, PointWriter};

pub(super) const INBOX_FILE: &str = "mlflow-points";
/// Approximate number of bytes that one call reads.
const BATCH_BYTES: u64 = 1 << 20;
/// Maximum number of runs whose start is remembered.
const RUNS_MAX: usize = 10_000;
/// How long a record waits for the requests that it may have overtaken.
const SETTLE_MS: u64 = 2_000;

/// Points that were logged to an MLflow run, or with none, the creation or end of that run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MlflowRecord {
    pub(crate) run: String,
    /// The name that the script gave the run at its creation.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) title: String,
    /// When the request arrived, in Unix milliseconds.
    pub(crate) at_ms: u64,
    pub(crate) points: Vec<MlflowPoint>,
    /// When the coordinator had accepted the request, in Unix milliseconds.
    #[serde(default)]
    pub(crate) accepted_ms: u64,
    /// Whether the request ended the run as successful.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) finishes_run: bool,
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
    /// The time of each run's first record and its source name, by the checksum of the run's ID.
    runs: BTreeMap<u32, (u64, String)>,
}

impl MlflowInboxReader {
    /// Reads a batch of records, adds those after offset `merged_to` to `batch`, and advances that
    /// offset. With `now_ms`, records that have not settled by then are left for a later call.
    /// Returns whether more can be read at once.
    pub(super) fn read(
        &mut self,
        folder: &Path,
        merged_to: &mut u64,
        now_ms: Option<u64>,
        batch: &mut PointBatch,
    ) -> io::Result<bool> {
        let (mut records, is_full) = read_records(folder, self.offset)?;
        let count = now_ms.map_or(records.len(), |now_ms| settled_count(&records, now_ms));
        let has_more = is_full && count == records.len();
        records.truncate(count);

        for (end, record) in records {
            self.offset = end;
            let Some(record) = record else { continue };
            let (writer, source) = self.writer(&record);
            if end > *merged_to {
                *merged_to = end;
                batch.finished_runs.extend(record.finishes_run.then_some(writer.id));
                batch.points.extend(record.points.into_iter().map(|point| {
                    let MlflowPoint { name, step, at_ms, bits } = point;
                    let source = source.clone();
                    MetricPoint { name, step, at_ms, value: f64::from_bits(bits), writer, source }
                }));
            }
        }

        batch.points.sort_by_key(|point| (point.at_ms, point.step));
        Ok(has_more)
    }

    /// Identifies the record's run as a source of points. Only event files have a `directory_id`.
    fn writer(&mut self, record: &MlflowRecord) -> (PointWriter, String) {
        if self.runs.len() >= RUNS_MAX {
            self.runs.clear();
        }
        let id = crc32c::crc32c(record.run.as_bytes());
        let short_id = record.run.get(..8).unwrap_or(&record.run);
        let new = || (record.at_ms, run_name("mlflow", &record.title, short_id));
        let (started_ms, source) = self.runs.entry(id).or_insert_with(new).clone();
        (PointWriter { id, directory_id: 0, started_ms }, source)
    }
}

/// The offset after a line, and its record if it is one.
type InboxLine = (u64, Option<MlflowRecord>);

/// Returns a batch of lines from `offset`, and whether it is full.
fn read_records(folder: &Path, mut offset: u64) -> io::Result<(Vec<InboxLine>, bool)> {
    let mut records = Vec::new();
    let mut file = match fs::File::open(folder.join(INBOX_FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok((records, false)),
        other => BufReader::new(other?),
    };
    file.seek(SeekFrom::Start(offset))?;

    let batch_end = offset + BATCH_BYTES;
    let mut line = Vec::new();
    while offset < batch_end {
        line.clear();
        file.read_until(b'\n', &mut line)?;
        if !line.ends_with(b"\n") {
            return Ok((records, false));
        }
        offset += line.len() as u64;
        records.push((offset, serde_json::from_slice(&line).ok()));
    }
    Ok((records, true))
}

/// Returns how many of the first lines can be merged: those that have settled, and all up to the
/// last that one of them has overtaken.
fn settled_count(lines: &[InboxLine], now_ms: u64) -> usize {
    let mut count = 0;
    // The latest point of the lines so far, and of the first `count`.
    let (mut latest, mut latest_settled) = (None, None);
    for (index, (_, record)) in lines.iter().enumerate() {
        let points = record.iter().flat_map(|record| &record.points);
        let order = points.map(|point| (point.at_ms, point.step));
        latest = latest.max(order.clone().max());

        // The clock may have been set back.
        let has_settled = |record: &MlflowRecord| now_ms.abs_diff(record.accepted_ms) >= SETTLE_MS;
        let is_overtaken = order.min().is_some_and(|earliest| Some(earliest) < latest_settled);
        if is_overtaken || index == count && record.as_ref().is_none_or(has_settled) {
            (count, latest_settled) = (index + 1, latest);
        }
    }
    count
}
