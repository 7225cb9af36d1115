//! Writes captured rows into a directory, joins labels with them in three ways, and prints the
//! time of each step and the peak memory so far.
//!
//! ```sh
//! cargo run --release -p runyard-capture --example join_bench -- DIR [ROWS]
//! ```

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use runyard_capture::record::RequestRecord;
use runyard_capture::{Join, Label, Labels, Schema, TableBytes, TableFile, write_period};
use runyard_types::TimestampMs;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const ROWS_PER_FILE: u64 = 100_000;
const ROWS_PER_LABEL: u64 = 10;
const START_MS: u64 = 1_800_000_000_000;

fn main() -> Result<()> {
    let mut arguments = std::env::args().skip(1);
    let directory = PathBuf::from(arguments.next().ok_or("usage: join_bench DIR [ROWS]")?);
    let rows: u64 = arguments.next().map_or(Ok(10_000_000), |rows| rows.parse())?;
    let count = rows / ROWS_PER_LABEL;

    let (started, mut schema) = (Instant::now(), Schema::default());
    let paths = write_rows(&directory, rows, &mut schema)?;
    report(&format!("wrote {rows} rows in {} files", paths.len()), started)?;

    let spread = (0..count).map(|number| request_id(number * ROWS_PER_LABEL));
    join("by request", None, spread, &paths, &mut schema)?;
    let keys = (0..count).map(|number| number.to_string());
    join("by key", Some("customer_id"), keys, &paths, &mut schema)?;
    let newest = (rows.saturating_sub(1000)..rows).map(request_id);
    join("for the newest requests", None, newest, &paths, &mut schema)
}

fn write_rows(directory: &Path, rows: u64, schema: &mut Schema) -> Result<Vec<PathBuf>> {
    std::fs::create_dir_all(directory)?;
    let mut paths = Vec::new();
    for first in (0..rows).step_by(ROWS_PER_FILE as usize) {
        let numbers = first..rows.min(first + ROWS_PER_FILE);
        let requests: Vec<_> = numbers.map(|number| request(number, rows)).collect();
        let file = write_period(&requests, Some("customer_id"), schema)?.ok_or("no rows")?;

        let path = directory.join(file.name);
        std::fs::write(&path, file.bytes)?;
        paths.push(path);
    }
    Ok(paths)
}

fn request(number: u64, rows: u64) -> RequestRecord {
    let noise = scramble(number);
    let (customer, age) = (noise % (rows / ROWS_PER_LABEL).max(1), noise % 73);
    let (spend, score) = ((noise % 99_991) as f64 / 100.0, (noise % 9973) as f64 / 9973.0);
    RequestRecord {
        request_id: request_id(number),
        time: TimestampMs(START_MS + number * 100),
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
    paths: &[PathBuf],
    schema: &mut Schema,
) -> Result<()> {
    let started = Instant::now();
    let mut labels = Labels::of_table(key);
    for (id, json) in ids.zip(["0", "1"].into_iter().cycle()) {
        labels.add(Label { id: &id, row: None, time_ms: None, json })?;
    }

    let (mut join, mut rewritten) = (Join::new(labels, schema, 2 * START_MS)?, 0);
    for path in paths {
        let size = std::fs::metadata(path)?.len();
        let file = TableFile::Shared(Arc::new(DiskFile { file: File::open(path)?, size }));
        if let Some(bytes) = join.apply(file)? {
            std::fs::write(path, bytes)?;
            rewritten += 1;
        }
    }

    let matched = join.finish().matched;
    report(&format!("{matched} labels {name} matched, {rewritten} files rewritten"), started)
}

fn report(step: &str, started: Instant) -> Result<()> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let peak_memory = status.lines().find(|line| line.starts_with("VmHWM")).unwrap_or_default();
    Ok(writeln!(io::stdout(), "{step}: {:.1?}, {peak_memory}", started.elapsed())?)
}

struct DiskFile {
    file: File,
    size: u64,
}

impl TableBytes for DiskFile {
    fn size(&self) -> u64 {
        self.size
    }

    fn read_at(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length.min(self.size.saturating_sub(offset) as usize)];
        self.file.read_exact_at(&mut bytes, offset)?;
        Ok(bytes)
    }
}
