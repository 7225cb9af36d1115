//! The encoding of a file of points, in which one metric can be read without the others.
//!
//! ```text
//! file  = index_length:u32 index block*
//! index = a compressed record: each metric's name, number of points and block length
//! block = zstd(step deltas, time deltas, values), 8 little-endian bytes each
//! ```

use std::collections::BTreeMap;

use runyard_blobs::tree::{ContentReader, ContentRef};

use super::{
    COMPRESSION_LEVEL, ProjectBlobs, compress_record, compression_error, decompress_record,
};
use crate::entity::MetricPoint;
use crate::error::TrackingError;

const POINT_BYTES: usize = 24;

/// Points by the name of their metric.
pub(crate) type PointsByMetric = BTreeMap<String, Vec<MetricPoint>>;

pub(super) fn encode_points(points_by_metric: &PointsByMetric) -> Result<Vec<u8>, TrackingError> {
    let mut compressor =
        zstd::bulk::Compressor::new(COMPRESSION_LEVEL).map_err(compression_error)?;
    let mut index = Vec::new();
    let mut blocks = Vec::new();
    for (key, points) in points_by_metric {
        let mut columns = Vec::with_capacity(points.len() * POINT_BYTES);
        push_deltas(&mut columns, points.iter().map(|point| point.step));
        push_deltas(&mut columns, points.iter().map(|point| point.timestamp_ms));
        points.iter().for_each(|point| columns.extend_from_slice(&point.value.to_le_bytes()));

        let block = compressor.compress(&columns).map_err(compression_error)?;
        index.push((key, points.len(), block.len()));
        blocks.extend_from_slice(&block);
    }

    let index = compress_record(&index)?;
    Ok([&(index.len() as u32).to_le_bytes()[..], &index[..], &blocks[..]].concat())
}

fn push_deltas(out: &mut Vec<u8>, values: impl Iterator<Item = i64>) {
    let mut previous = 0_i64;
    for value in values {
        out.extend_from_slice(&value.wrapping_sub(previous).to_le_bytes());
        previous = value;
    }
}

/// Appends the file's points of the metrics for which `is_selected` holds to `out`.
pub(super) fn read_points(
    blobs: &ProjectBlobs,
    file: ContentRef,
    is_selected: impl Fn(&String) -> bool,
    out: &mut PointsByMetric,
) -> Result<(), TrackingError> {
    let truncated = || TrackingError::damaged("a file of points is truncated");
    let mut reader = ContentReader::new(file);
    let index_length = <[u8; 4]>::try_from(reader.read(blobs, 0, 4)?).map_err(|_| truncated())?;
    let index_length = u64::from(u32::from_le_bytes(index_length));
    let index: Vec<(String, u32, u32)> =
        decompress_record(&reader.read(blobs, 4, index_length)?)?;

    let mut decompressor = zstd::bulk::Decompressor::new().map_err(compression_error)?;
    let mut offset = 4 + index_length;
    for (key, count, length) in index {
        if is_selected(&key) {
            let block = reader.read(blobs, offset, length.into())?;
            let bytes = count as usize * POINT_BYTES;
            let columns = decompressor.decompress(&block, bytes).map_err(TrackingError::damaged)?;
            if columns.len() != bytes {
                return Err(truncated());
            }
            decode_columns(columns.as_chunks().0, out.entry(key).or_default());
        }
        offset += u64::from(length);
    }
    Ok(())
}

fn decode_columns(words: &[[u8; 8]], out: &mut Vec<MetricPoint>) {
    let count = words.len() / 3;
    let mut point = MetricPoint::default();
    out.reserve(count);
    for i in 0..count {
        point.step = point.step.wrapping_add(i64::from_le_bytes(words[i]));
        point.timestamp_ms = point.timestamp_ms.wrapping_add(i64::from_le_bytes(words[count + i]));
        point.value = f64::from_le_bytes(words[2 * count + i]);
        out.push(point);
    }
}
