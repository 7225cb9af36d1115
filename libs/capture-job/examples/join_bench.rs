//! Converts days of 100,000 captured requests, joins labels with them, and prints the time of each
//! step and the peak memory so far. The blob store is a directory of chunks.
//!
//! ```sh
//! cargo run --release -p runyard-capture-job --example join_bench -- DIR [ROWS]
//! ```

use std::io::{self, Write};
use std::ops::Range;
use std::path::PathBuf;
use std::time::Instant;

use bytes::Bytes;
use runyard_blobs::Chunk;
use runyard_capture::record::{Record, RequestRecord, append_record};
use runyard_capture_job::{CaptureJob, ChunkStore, Segment, StoredLabels, next_version};
use runyard_proto::v1::RowLabel;
use runyard_types::{CaptureSettings, Digest, TimestampMs};
use tonic::Status;

type Result<T, E = Box<dyn std::error::Error>> = std::result::Result<T, E>;

const ROWS_PER_DAY: u64 = 100_000;
const ROWS_PER_LABEL: u64 = 10;
const ROUNDS: usize = 5;
const START_MS: u64 = 1_800_000_000_000;
const KEY: &str = "customer_id";

fn main() -> Result<()> {
    let mut arguments = std::env::args().skip(1);
    let store = DiskStore(arguments.next().ok_or("usage: join_bench DIR [ROWS]")?.into());
    let rows: u64 = arguments.next().map_or(Ok(10_000_000), |rows| rows.parse())?;
    std::fs::create_dir_all(&store.0)?;

    let started = Instant::now();
    let tenth = write_rows(&store, empty_job()?, 0..rows / 10, rows)?;
    let job = write_rows(&store, tenth.clone(), rows / 10..rows, rows)?;
    report(&format!("wrote {rows} rows"), started)?;

    // The sizes alternate, so that each pair is measured under the same load.
    for _ in 0..ROUNDS {
        for (job, rows) in [(&tenth, rows / 10), (&job, rows)] {
            let newest = (rows.saturating_sub(ROWS_PER_DAY)..rows).step_by(100).map(request_id);
            join(&format!("for the newest day of {rows} rows"), None, newest, &store, job)?;
        }
    }
    let spread = (0..rows).step_by(ROWS_PER_LABEL as usize).map(request_id);
    join("by request", None, spread, &store, &job)?;
    let keys = (0..rows / ROWS_PER_LABEL).map(|number| number.to_string());
    join("by key", Some(KEY), keys, &store, &job)
}

fn empty_job() -> Result<CaptureJob> {
    Ok(CaptureJob {
        settings: CaptureSettings {
            key: Some(KEY.into()),
            ..CaptureSettings::new("rows".parse()?)
        },
        now: TimestampMs(2 * START_MS),
        expired_before: TimestampMs(0),
        base: None,
        segments: Vec::new(),
        waiting_labels: None,
        table: None,
        gives_up: false,
        replaces: false,
    })
}

/// Adds the rows `numbers`, out of `rows` in all, to the job's base, in a file for each hour.
fn write_rows(
    store: &DiskStore,
    mut job: CaptureJob,
    numbers: Range<u64>,
    rows: u64,
) -> Result<CaptureJob> {
    let rows_per_hour = ROWS_PER_DAY.div_ceil(24);
    for first in numbers.clone().step_by(rows_per_hour as usize) {
        let (records, mut bytes) = (rows_per_hour.min(numbers.end - first), Vec::new());
        for number in first..first + records {
            append_record(&mut bytes, &Record::Request(request(number, rows)));
        }

        let blob = Digest::of(&bytes);
        std::fs::write(store.path(&blob), bytes)?;
        let segments = vec![Segment { blob: Some(blob), records }];
        job.base = next_version(store, &CaptureJob { segments, ..job.clone() })?.version;
        std::fs::remove_file(store.path(&blob))?;
    }
    Ok(job)
}

fn request(number: u64, rows: u64) -> RequestRecord {
    let noise = scramble(number);
    let (customer, age) = (noise % (rows / ROWS_PER_LABEL).max(1), noise % 73);
    let (spend, score) = ((noise % 99_991) as f64 / 100.0, (noise % 9973) as f64 / 9973.0);
    RequestRecord {
        request_id: request_id(number),
        time: TimestampMs(START_MS + number * 86_400_000 / ROWS_PER_DAY),
        latency_ms: spend / 10.0,
        request: format!(
            r#"{{"customer_id":{customer},"age":{age},"spend":{spend},"plan":"pro"}}"#
        ),
        answer: Some(format!(r#"{{"churned":{},"probability":{score}}}"#, score > 0.5)),
        ..RequestRecord::default()
    }
}

fn request_id(number: u64) -> String {
    format!("{:016x}{:016x}", scramble(number), scramble(!number))
}

fn scramble(number: u64) -> u64 {
    let mixed = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (mixed ^ (mixed >> 29)).wrapping_mul(0xbf58_476d_1ce4_e5b9)
}

fn join(
    name: &str,
    key: Option<&str>,
    ids: impl Iterator<Item = String>,
    store: &DiskStore,
    job: &CaptureJob,
) -> Result<()> {
    let label = |(id, json): (String, &str)| RowLabel {
        id,
        label_json: json.into(),
        ..RowLabel::default()
    };
    let labels = Vec::from_iter(ids.zip(["0", "1"].into_iter().cycle()).map(label));
    let (table, chunks) = StoredLabels::encode(key.map(str::to_owned), &labels);
    drop(labels);
    store.put(chunks)?;

    let started = Instant::now();
    let outcome = next_version(store, &CaptureJob { table: Some(table), ..job.clone() })?;
    report(&format!("{} labels {name} matched", outcome.report.ok_or("no join")?.matched), started)
}

fn report(step: &str, started: Instant) -> Result<()> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let peak_memory = status.lines().find(|line| line.starts_with("VmHWM")).unwrap_or_default();
    Ok(writeln!(io::stdout(), "{step}: {:.2?}, {peak_memory}", started.elapsed())?)
}

struct DiskStore(PathBuf);

impl DiskStore {
    fn path(&self, id: &Digest) -> PathBuf {
        self.0.join(id.to_string())
    }
}

impl ChunkStore for DiskStore {
    fn get(&self, ids: &[Digest]) -> Result<Vec<Bytes>, Status> {
        let mut chunks = Vec::new();
        for id in ids {
            let data = std::fs::read(self.path(id))?;
            assert_eq!(Digest::of(&data), *id);
            chunks.push(data.into());
        }
        Ok(chunks)
    }

    fn put(&self, chunks: Vec<Chunk>) -> Result<(), Status> {
        Ok(chunks.iter().try_for_each(|chunk| std::fs::write(self.path(&chunk.id), &chunk.data))?)
    }
}
