//! Lists a log's segments by following its chain of manifests, each of which links to its
//! predecessor.

use runyard_types::{DecodeError, Digest, ProjectName};

use crate::segment::{SegmentManifest, SegmentRef};
use crate::{BlobStore, StoreError};

/// An error reading a log's manifests.
#[derive(Debug, thiserror::Error)]
pub enum ManifestChainError {
    #[error("cannot read a log manifest")]
    Store(#[from] StoreError),
    #[error(transparent)]
    Decode(#[from] DecodeError),
}

/// Iterates over a log's segments, newest first. Manifests are read lazily, and iteration ends
/// after an error.
pub fn newest_first<'a>(
    store: &'a BlobStore,
    project: &'a ProjectName,
    newest: Option<Digest>,
) -> impl Iterator<Item = Result<SegmentRef, ManifestChainError>> + 'a {
    let mut segments = Vec::new();
    let mut next_manifest = newest;
    std::iter::from_fn(move || {
        while segments.is_empty() {
            match read_manifest(store, project, &next_manifest.take()?) {
                Ok(SegmentManifest { segments: listed, before: older_manifest, .. }) => {
                    (segments, next_manifest) = (listed, older_manifest)
                }
                Err(error) => return Some(Err(error)),
            }
        }
        segments.pop().map(Ok)
    })
}

/// Returns the segments that cover the log from `offset` onward, in order.
///
/// # Errors
/// Fails if a required manifest is corrupt or missing. Older manifests are not read.
pub fn segments_from(
    store: &BlobStore,
    project: &ProjectName,
    newest: Option<Digest>,
    offset: u64,
) -> Result<Vec<SegmentRef>, ManifestChainError> {
    let mut segments = Vec::new();
    for segment in newest_first(store, project, newest) {
        let segment = segment?;
        if segment.to <= offset {
            break;
        }
        let is_first = segment.from <= offset;
        segments.push(segment);
        if is_first {
            break;
        }
    }

    segments.reverse();
    Ok(segments)
}

fn read_manifest(
    store: &BlobStore,
    project: &ProjectName,
    digest: &Digest,
) -> Result<SegmentManifest, ManifestChainError> {
    Ok(SegmentManifest::decode(&store.get_blob(project, digest)?)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a segment that covers ten bytes.
    fn segment(number: u64) -> SegmentRef {
        let digest = Digest::of(&number.to_le_bytes());
        SegmentRef { from: 10 * number, to: 10 * number + 10, digest, lines: 1, last_at_ms: 7 }
    }

    #[test]
    fn long_log_is_readable_from_any_offset_and_manifests_grow_linearly() {
        let dir = tempfile::tempdir().expect("a folder");
        let store = BlobStore::open(dir.path()).expect("a store");
        let project = ProjectName::default_project();
        let (mut stored, mut written) = (None, Vec::new());
        for number in 0..200 {
            let mut list = match &stored {
                Some(digest) => read_manifest(&store, &project, digest).expect("it reads"),
                None => SegmentManifest::default(),
            };
            match stored {
                Some(digest) => list.append_chained_segment(digest, segment(number), number == 199),
                None => list.push(segment(number), false),
            }
            .expect("it follows");
            let bytes = list.encode();
            written.push(bytes.len());
            stored = Some(store.put_blob(&project, bytes).expect("written"));
        }
        let newest = stored.expect("a list");
        assert!(read_manifest(&store, &project, &newest).expect("it reads").last);
        let from = |offset| segments_from(&store, &project, stored, offset).expect("they read");
        let numbered = |numbers: std::ops::Range<u64>| numbers.map(segment).collect::<Vec<_>>();
        for first in [0, 1, 63, 64, 65, 127, 128, 199] {
            assert_eq!(from(10 * first), numbered(first..200), "from its first byte");
            assert_eq!(from(10 * first + 9), numbered(first..200), "from its last byte");
        }
        assert_eq!(from(2_000), [], "nothing follows");
        let (first, second) = (&written[..64], &written[128..192]);
        let bytes = |lists: &[usize]| lists.iter().sum::<usize>();
        assert!(bytes(second) < 2 * bytes(first), "{written:?}");
    }

    #[test]
    fn manifest_chain_is_read_only_back_to_requested_offset() {
        let dir = tempfile::tempdir().expect("a folder");
        let store = BlobStore::open(dir.path()).expect("a store");
        let project = ProjectName::default_project();
        let lost = Some(Digest::of(b"lost"));
        let list =
            SegmentManifest { segments: vec![segment(7), segment(8)], last: false, before: lost };
        let newest = Some(store.put_blob(&project, list.encode()).expect("written"));
        let from = |offset| segments_from(&store, &project, newest, offset);
        assert_eq!(from(70).expect("the newest list has it").len(), 2);
        assert_eq!(newest_first(&store, &project, newest).take(2).filter(Result::is_ok).count(), 2);
        assert!(matches!(from(69), Err(ManifestChainError::Store(StoreError::NotFound(_)))));
        assert_eq!(newest_first(&store, &project, newest).count(), 3, "an error is the last");
    }
}
