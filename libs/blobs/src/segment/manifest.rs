//! The manifest that lists a log's sealed segments.

use runyard_types::{DecodeError, Digest};
use serde::{Deserialize, Serialize};

/// A reference to a sealed log segment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SegmentRef {
    /// Start offset in the log (inclusive).
    pub from: u64,
    /// End offset in the log (exclusive).
    pub to: u64,
    pub digest: Digest,
    /// Number of newlines in the segment.
    pub lines: u64,
    /// Timestamp of the last record in milliseconds since the Unix epoch, or 0 if unknown.
    #[serde(default)]
    pub last_at_ms: u64,
}

/// Maximum segments per manifest. Each new segment writes a new version of the whole manifest.
const SEGMENTS_MAX: usize = 64;

/// A log's newest segments, in order and without gaps. Older ones are in the manifests that it
/// links to.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SegmentManifest {
    pub segments: Vec<SegmentRef>,
    /// Whether the worker's log is complete, so that no more segments follow.
    #[serde(default)]
    pub last: bool,
    /// The manifest of the preceding segments, or `None` if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before: Option<Digest>,
}

/// Why a segment cannot be appended to a manifest.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ManifestError {
    #[error(
        "the log is sealed up to offset {sealed_to}; cannot append a segment from {from} to {to}"
    )]
    Gap { sealed_to: u64, from: u64, to: u64 },
    #[error("cannot append a segment: the log is complete at offset {0}")]
    Complete(u64),
}

impl SegmentManifest {
    /// Returns the offset up to which the log is sealed.
    pub fn sealed_to(&self) -> u64 {
        self.segments.last().map_or(0, |segment| segment.to)
    }

    /// Appends a segment. Idempotent for the most recent segment, so that sealing can be retried.
    pub fn push(&mut self, segment: SegmentRef, is_last: bool) -> Result<(), ManifestError> {
        let is_repeat = self.segments.last() == Some(&segment);
        if !is_repeat {
            if self.last {
                return Err(ManifestError::Complete(self.sealed_to()));
            }
            if segment.from != self.sealed_to() || segment.to < segment.from {
                let (from, to) = (segment.from, segment.to);
                return Err(ManifestError::Gap { sealed_to: self.sealed_to(), from, to });
            }
            self.segments.push(segment);
        }

        self.last |= is_last;
        Ok(())
    }

    /// Appends a segment to a manifest that is stored under the digest `stored_digest`.
    ///
    /// If the manifest is full, starts a new one that links to it. The total manifest data written
    /// is therefore linear in the log's length, not quadratic.
    pub fn append_chained_segment(
        &mut self,
        stored_digest: Digest,
        segment: SegmentRef,
        is_last: bool,
    ) -> Result<(), ManifestError> {
        let previous_count = self.segments.len();
        self.push(segment, is_last)?;
        if previous_count >= SEGMENTS_MAX && self.segments.len() > previous_count {
            self.segments.drain(..previous_count);
            self.before = Some(stored_digest);
        }
        Ok(())
    }

    /// Encodes the manifest for storage as a blob.
    pub fn encode(&self) -> Vec<u8> {
        runyard_types::encode(self)
    }

    /// Decodes the output of [`Self::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        runyard_types::decode("a log manifest", bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manifest_segments_must_be_contiguous() {
        let part = |from, to| {
            let digest = Digest::of(&[from as u8]);
            SegmentRef { from, to, digest, lines: 1, last_at_ms: 0 }
        };
        let mut manifest = SegmentManifest::default();
        manifest.push(part(0, 10), false).expect("the first");
        manifest.push(part(0, 10), false).expect("the same again");
        assert!(matches!(manifest.push(part(11, 12), false), Err(ManifestError::Gap { .. })));
        assert!(matches!(manifest.push(part(0, 12), false), Err(ManifestError::Gap { .. })));
        manifest.push(part(10, 30), true).expect("the last");
        manifest.push(part(10, 30), true).expect("the last again");
        assert_eq!(manifest.push(part(30, 31), false), Err(ManifestError::Complete(30)));
        assert_eq!((manifest.sealed_to(), manifest.segments.len()), (30, 2));
        assert_eq!(SegmentManifest::decode(&manifest.encode()).expect("decodes"), manifest);
    }
}
