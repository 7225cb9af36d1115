//! The read model's error type.

use runyard_state::EventNumber;
use runyard_types::DecodeError;

use crate::archive::format::ArchiveError;

/// The reason why a read model operation failed.
#[derive(Debug, thiserror::Error)]
pub enum ReadModelError {
    /// The read model is lagging or being rebuilt. The replicated state is unaffected.
    #[error("the read model is being built from the state; try again in a moment")]
    NotReady,
    /// The requested events are no longer stored anywhere.
    #[error("events up to {}.{} are no longer retained; list again and resume from there", floor.0, floor.1)]
    Compacted { floor: EventNumber },
    #[error("cannot continue the list from run `{0}`: run not found; restart the list")]
    UnknownCursor(String),
    #[error("failed to access the read model's files")]
    Sled(#[source] sled::Error),
    /// The latest batch could not be written because the disk is full. Existing rows are intact.
    #[error(
        "the coordinator's WAL disk is full, so lists and searches cannot be updated; free some disk space \
         and they resume automatically"
    )]
    DiskFull,
    #[error(transparent)]
    Decode(#[from] DecodeError),
    #[error("failed to compress or decompress an event page")]
    Zstd(#[source] std::io::Error),
    /// The archive is unreadable. The read model itself is not at fault.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// The read model's rows are inconsistent with each other.
    #[error("the read model is corrupt: {0}")]
    Damaged(String),
    /// sled panicked on files that it could not parse.
    #[error("failed to read the read model's files: {0}")]
    Panicked(String),
}

impl ReadModelError {
    /// Returns whether the error indicates a fault in the read model's files.
    pub(super) fn is_damage(&self) -> bool {
        match self {
            Self::NotReady
            | Self::Compacted { .. }
            | Self::UnknownCursor(_)
            | Self::DiskFull
            | Self::Archive(_) => false,
            Self::Sled(_)
            | Self::Decode(_)
            | Self::Zstd(_)
            | Self::Damaged(_)
            | Self::Panicked(_) => true,
        }
    }
}

impl From<sled::Error> for ReadModelError {
    fn from(error: sled::Error) -> Self {
        use std::io::ErrorKind::{QuotaExceeded, StorageFull};
        match &error {
            sled::Error::Io(io) if matches!(io.kind(), StorageFull | QuotaExceeded) => {
                Self::DiskFull
            }
            _ => Self::Sled(error),
        }
    }
}
