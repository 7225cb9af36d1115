//! The archive's manifest format and error type.

use std::sync::Arc;

use runyard_blobs::StoreError;
use runyard_blobs::manifest_chain::ManifestChainError;
use runyard_blobs::segment::{SegmentError, SegmentRef};
use runyard_types::{DecodeError, Digest};
use serde::{Deserialize, Serialize};

/// A list of archive segments. It decodes as a log manifest, so that tools that check a blob store
/// can read it too.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct ArchiveManifest {
    pub(super) segments: Vec<SegmentRef>,
    /// Digest of the manifest that lists the older segments.
    pub(super) before: Option<Digest>,
}

/// An error from reading or writing the archive.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    #[error("failed to access the archive's blobs")]
    Store(#[from] Arc<StoreError>),
    #[error("failed to read or write an archive segment")]
    Segment(#[from] SegmentError),
    #[error("failed to decode the archive")]
    Decode(#[from] DecodeError),
    #[error("the archive is corrupt: {0}")]
    Damaged(String),
}

impl ArchiveError {
    /// Returns whether a blob is corrupt or lost, as opposed to the whole store being temporarily
    /// unavailable.
    pub fn is_damage(&self) -> bool {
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
