//! The names of a captured dataset's files.

use std::fmt;

use crate::value::{parse_time_ms, timestamp};

/// A file without rows. pyarrow takes a folder's schema from the file that sorts first.
pub const SCHEMA_FILE: &str = "0-schema.parquet";
/// The last requests, as records. Loaders pass over names that start with `_`.
pub const RECENT_FILE: &str = "_recent-requests";
/// The folder of uploaded files, which has one for each day.
pub const UPLOADS_FOLDER: &str = "_files";

/// The times of the first and the last of some rows, in milliseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeSpan {
    pub first_ms: u64,
    pub last_ms: u64,
}

impl TimeSpan {
    pub(crate) fn of(times_ms: impl Iterator<Item = u64> + Clone) -> Option<Self> {
        Some(Self { first_ms: times_ms.clone().min()?, last_ms: times_ms.max()? })
    }
}

impl fmt::Display for TimeSpan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} to {}", timestamp(self.first_ms), timestamp(self.last_ms))
    }
}

/// Names a new file of rows. The hash tells apart files that have the same times.
pub(crate) fn file_name(span: TimeSpan, bytes: &[u8]) -> String {
    let [first, last] = [span.first_ms, span.last_ms]
        .map(|time_ms| timestamp(time_ms).strftime("%Y%m%dT%H%M%S%.3fZ").to_string());
    format!("{first}-{last}-{}.parquet", &blake3::hash(bytes).to_hex()[..8])
}

/// Returns the times in the name of a file of rows, and `None` for any other file.
pub fn file_span(name: &str) -> Option<TimeSpan> {
    let mut parts = name.strip_suffix(".parquet")?.split('-');
    let mut next_time = || parse_time_ms(parts.next()?.strip_suffix('Z')?);
    Some(TimeSpan { first_ms: next_time()?, last_ms: next_time()? })
}

/// Names a file that was uploaded at `time_ms`, without its extension. Such paths sort by time.
pub(crate) fn upload_stem(time_ms: u64, bytes: &[u8]) -> String {
    let time = timestamp(time_ms).strftime("%Y-%m-%d/%H%M%S%.3f");
    format!("{UPLOADS_FOLDER}/{time}-{}", &blake3::hash(bytes).to_hex()[..16])
}

/// Returns the time in the path of an uploaded file, and `None` for any other file.
pub fn upload_time_ms(path: &str) -> Option<u64> {
    let (date, name) = path.strip_prefix(UPLOADS_FOLDER)?.strip_prefix('/')?.split_once('/')?;
    parse_time_ms(&format!("{}T{}", date.replace('-', ""), name.split_once('-')?.0))
}
