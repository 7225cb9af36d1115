//! Lists the code snapshots that may have a result for a task's settings.
//!
//! The settings are the components of a cache key, which lack most files. A result is stored under its
//! settings and its snapshots, and its reads decide for which other snapshots it is valid.

use runyard_blobs::BlobStore;
use runyard_types::{Digest, ProjectName, decode, encode};

/// Maximum number of other snapshots that a lookup compares with a task's own.
const RECENT_MAX: usize = 16;

/// The code snapshots of a task's command and of its server.
pub type SnapshotRoots = [Option<Digest>; 2];

/// Returns the content key of a task with these `settings` and snapshots.
pub fn result_key(settings: Digest, roots: SnapshotRoots) -> Digest {
    Digest::of(&encode(&("result", settings, roots)))
}

/// Returns the snapshots in which a task with these `settings` ran, the most recently used first.
pub fn recent_snapshots(
    store: &BlobStore,
    project: &ProjectName,
    settings: Digest,
) -> Vec<SnapshotRoots> {
    let bytes = store.get_stage_cache_entry(project, &list_key(settings));
    bytes.and_then(|bytes| decode("the recent snapshots", &bytes).ok()).unwrap_or_default()
}

/// Records that the result for `settings` and `roots` is restored, or is about to be made.
pub fn record_snapshot(
    store: &BlobStore,
    project: &ProjectName,
    settings: Digest,
    roots: SnapshotRoots,
) {
    let mut recent = recent_snapshots(store, project, settings);
    if recent.first() != Some(&roots) {
        recent.retain(|it| *it != roots);
        recent.insert(0, roots);
        recent.truncate(RECENT_MAX);
        // If this fails, only the same snapshot finds the result.
        let _ = store.put_stage_cache_entry(project, &list_key(settings), &encode(&recent));
    }
}

fn list_key(settings: Digest) -> Digest {
    Digest::of(&encode(&("recent snapshots", settings)))
}
