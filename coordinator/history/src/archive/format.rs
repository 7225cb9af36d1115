//! What lies in the archive's log, and the lists of its segments.

use std::sync::Arc;

use runyard_blobs::StoreError;
use runyard_blobs::segment::{ManifestChainError, SegmentError, SegmentRef};
use runyard_types::{DecodeError, Digest};
use serde::{Deserialize, Serialize};

/// The newest segments. It reads as the manifest of a log does, so that whoever checks a store understands it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct ArchiveManifest {
    pub(super) segments: Vec<SegmentRef>,
    /// The list of those before.
    pub(super) before: Option<Digest>,
}

/// Why a part of the archive was not written, or not read.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    #[error("cannot use the archive's blobs")]
    Store(#[from] Arc<StoreError>),
    #[error("cannot use a segment of the archive")]
    Segment(#[from] SegmentError),
    #[error("cannot read the archive")]
    Decode(#[from] DecodeError),
    #[error("the archive is damaged: {0}")]
    Damaged(String),
}

impl ArchiveError {
    /// Whether a blob is damaged or lost, rather than all of them out of reach for now.
    pub(crate) fn is_damage(&self) -> bool {
        match self {
            Self::Store(error) => {
                matches!(**error, StoreError::NotFound(_) | StoreError::Corrupt(_))
            }
            Self::Segment(_) | Self::Decode(_) | Self::Damaged(_) => true,
        }
    }
}

impl From<ManifestChainError> for ArchiveError {
    fn from(error: ManifestChainError) -> Self {
        match error {
            ManifestChainError::Store(error) => error.into(),
            ManifestChainError::Decode(error) => error.into(),
        }
    }
}

impl From<StoreError> for ArchiveError {
    fn from(error: StoreError) -> Self {
        Self::Store(Arc::new(error))
    }
}
