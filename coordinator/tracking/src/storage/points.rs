//! A run's files of points. Each commit adds one, and merges it with the newest files as a binary
//! counter carries, so a run has few files and each point is rewritten a logarithmic number of times.

use std::collections::BTreeSet;

use runyard_blobs::tree::{DirEntryKind, TreeItem};
use runyard_types::Digest;

use super::point_file::{PointsByMetric, encode_points, read_points};
use super::{ProjectBlobs, TreeEditor, TreePath};
use crate::entity::MetricPoint;
use crate::error::TrackingError;

/// A file with this many points is never rewritten, which bounds the duration of a commit.
const FULL_FILE_POINTS: usize = 1 << 17;

/// Sorts points by step, time and value, and drops exact duplicates, which retries cause.
pub(crate) fn normalize_points(points: &mut Vec<MetricPoint>) {
    points.sort_by(MetricPoint::cmp_by_step);
    points.dedup_by(|a, b| a.cmp_by_step(b).is_eq());
}

/// Adds points to the run whose directory is `run_dir`.
pub(crate) fn append_run_points(
    tree: &mut TreeEditor,
    run_dir: TreePath,
    mut points: PointsByMetric,
) -> Result<(), TrackingError> {
    let dir = run_dir.join("points");
    let files = tree.files(&dir)?;
    let newest_file = files.last().and_then(|(name, _)| parse_name(name));
    let sequence = newest_file.map_or(0, |(sequence, _)| sequence + 1);

    let mut merged_files = Vec::new();
    for (name, file) in files.iter().rev() {
        let merge_limit = FULL_FILE_POINTS.min(2 * count(&points));
        if parse_name(name).is_none_or(|(_, count)| count >= merge_limit) {
            break;
        }
        let all_metrics = |_: &String| true;
        match read_points(&tree.blobs, *file, all_metrics, &mut points) {
            Ok(()) => merged_files.push(dir.clone().join(name)),
            // A damaged file must not keep the run from logging.
            Err(TrackingError::Internal(_)) => break,
            Err(error) => return Err(error),
        }
    }

    points.values_mut().for_each(normalize_points);
    let name = format!("{sequence:010}-{}", count(&points));
    tree.put_bytes(&dir.join(&name), encode_points(&points)?)?;
    tree.remove(&merged_files)
}

/// Returns a run's stored points of the metrics `keys`. They may be unordered and repeated.
pub(crate) fn read_run_points(
    blobs: &ProjectBlobs,
    root: Option<Digest>,
    run_dir: &TreePath,
    keys: &BTreeSet<String>,
) -> Result<PointsByMetric, TrackingError> {
    let mut points = PointsByMetric::new();
    if let Some(TreeItem::Dir(node)) = blobs.find(root, &run_dir.clone().join("points"))? {
        for entry in blobs.entries(node)?.iter() {
            if let DirEntryKind::File { content, .. } = entry.kind {
                read_points(blobs, content, |key| keys.contains(key), &mut points)?;
            }
        }
    }
    Ok(points)
}

fn count(points: &PointsByMetric) -> usize {
    points.values().map(Vec::len).sum()
}

/// Returns a file's sequence number and its number of points.
fn parse_name(name: &str) -> Option<(u64, usize)> {
    let (sequence, count) = name.split_once('-')?;
    Some((sequence.parse().ok()?, count.parse().ok()?))
}
