//! The spool: a worker's output on disk, written as records by its shim and read by its agent.
//!
//! `spool/` holds segment files named `<offset of its first byte, 20 digits>.seg`. All records of a
//! worker share one offset space. It counts the bytes of stdout and stderr together, in order of
//! arrival and starting at 0, including dropped bytes. A gap in the offsets therefore marks dropped
//! output (a cut) of known size. The format is part of the frozen protocol v1.

mod reader;
mod record;
mod writer;

pub use reader::{SpoolError, SpoolReader};
pub use record::{CutReason, OutputStream, RecordBody, SpoolRecord};
pub use writer::SpoolWriter;

use std::path::{Path, PathBuf};

/// The file in which the shim records the range that it has dropped to stay within the quota.
const CUT_FILE: &str = "cut";

fn segment_path(dir: &Path, start: u64) -> PathBuf {
    dir.join(format!("{start:020}.seg"))
}

fn segment_start(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(".seg")?;
    (digits.len() == 20).then(|| digits.parse().ok())?
}
