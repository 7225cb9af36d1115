//! The files of a project's tree. Everything here blocks.
//!
//! ```text
//! header
//! experiments/A/B/P.page, documents/A/B/P.page      up to 16 records; B = P / 32, A = B / 32
//! models/A/B/P.page, models/A/B/P/ID/artifacts/…
//! runs/A/B/P.page,   runs/A/B/P/ID/artifacts/…, runs/A/B/P/ID/points/SEQUENCE-COUNT
//! ```

mod blobs;
mod editor;
mod point_file;
mod points;

use serde::Serialize;
use serde::de::DeserializeOwned;

pub(crate) use blobs::{ChunkCache, ProjectBlobs, TreePath};
pub(crate) use editor::TreeEditor;
pub(crate) use point_file::PointsByMetric;
pub(crate) use points::{append_run_points, normalize_points, read_run_points};

use crate::error::TrackingError;

/// The fastest zstd level, because commits wait for it.
const COMPRESSION_LEVEL: i32 = 1;

pub(crate) fn compress_record(record: &impl Serialize) -> Result<Vec<u8>, TrackingError> {
    zstd::bulk::compress(&runyard_types::encode(record), COMPRESSION_LEVEL)
        .map_err(compression_error)
}

pub(crate) fn decompress_record<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, TrackingError> {
    let decompressed = zstd::stream::decode_all(bytes).map_err(TrackingError::damaged)?;
    runyard_types::decode("a record", &decompressed)
        .map_err(|error| TrackingError::damaged(runyard_support::error_chain(&error)))
}

fn compression_error(error: std::io::Error) -> TrackingError {
    TrackingError::Unavailable(format!("failed to compress tracking data: {error}"))
}
