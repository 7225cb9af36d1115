//! Lists the code snapshots that may have a result for a task's settings.
//!
//! The settings are the components of a cache key, which lack most files. A result is stored under its
//! settings and its snapshots, and its reads decide for which other snapshots it is valid.

use runyard_blobs::BlobStore;
use runyard_types::{Digest, ProjectName, decode, encode};
use serde::{Deserialize, Serialize};

/// Maximum number of other snapshots that a lookup compares with a task's own.
const RECENT_MAX: usize = 16;

/// The code snapshots of a task's command and of its server.
pub type SnapshotRoots = [Option<Digest>; 2];

/// Returns the content key of a task with these `settings` and snapshots.
pub fn result_key(settings: Digest, roots: SnapshotRoots) -> Digest {
    Digest::of(&encode(&("result", settings, roots)))
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct SnapshotList {
    /// The most recently used come first.
    recent: Vec<SnapshotRoots>,
    /// The last that a release used. It stays, however many experiments follow.
    released: Option<SnapshotRoots>,
}

impl SnapshotList {
    fn load(store: &BlobStore, project: &ProjectName, settings: Digest) -> Self {
        let bytes = store.get_stage_cache_entry(project, &list_key(settings));
        bytes.and_then(|bytes| decode("the recent snapshots", &bytes).ok()).unwrap_or_default()
    }
}

/// Returns the snapshots in which a task with these `settings` ran, the most recently used first.
pub fn recent_snapshots(
    store: &BlobStore,
    project: &ProjectName,
    settings: Digest,
) -> Vec<SnapshotRoots> {
    let SnapshotList { mut recent, released } = SnapshotList::load(store, project, settings);
    let released = released.filter(|roots| !recent.contains(roots));
    recent.extend(released);
    recent
}

/// Records that the result for `settings` and `roots` is restored, or is about to be made.
pub fn record_snapshot(
    store: &BlobStore,
    project: &ProjectName,
    settings: Digest,
    roots: SnapshotRoots,
    is_release: bool,
) {
    let stored = SnapshotList::load(store, project, settings);
    let others = stored.recent.iter().copied().filter(|it| *it != roots);
    let list = SnapshotList {
        recent: [roots].into_iter().chain(others).take(RECENT_MAX).collect(),
        released: if is_release { Some(roots) } else { stored.released },
    };
    if list != stored {
        // If this fails, only the same snapshot finds the result.
        let _ = store.put_stage_cache_entry(project, &list_key(settings), &encode(&list));
    }
}

fn list_key(settings: Digest) -> Digest {
    Digest::of(&encode(&("recent snapshots", settings)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_of_the_last_release_outlasts_many_experiments() {
        let dir = tempfile::tempdir().expect("a folder");
        let store = BlobStore::open(dir.path()).expect("a store");
        let (project, settings) = (ProjectName::default_project(), Digest::of(b"settings"));
        let roots = |number: u8| [Some(Digest::of(&[number])), None];
        for number in 0..40 {
            record_snapshot(&store, &project, settings, roots(number), number < 2);
        }
        let expected = Vec::from_iter((24..40).rev().chain([1]).map(roots));
        assert_eq!(recent_snapshots(&store, &project, settings), expected);
    }
}
