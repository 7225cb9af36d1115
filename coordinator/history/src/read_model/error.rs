//! Why the read model has no answer.

use runyard_state::EventNumber;
use runyard_types::DecodeError;

use crate::archive::format::ArchiveError;

/// Why the read model has no answer.
#[derive(Debug, thiserror::Error)]
pub enum ReadModelError {
    /// It is behind, or being built anew; the truth is not touched.
    #[error("the read model is being built from the state; try again in a moment")]
    NotReady,
    /// The events asked for are no longer held anywhere.
    #[error("events up to {}.{} are no longer kept; list again and go on from there", floor.0, floor.1)]
    Compacted { floor: EventNumber },
    #[error("there is no run `{0}` to go on from; begin the list again")]
    Cursor(String),
    #[error("cannot use the read model's files")]
    Sled(#[source] sled::Error),
    /// What came last could not be written. The rows of before are whole.
    #[error(
        "the disk of the coordinator's log has no room for what came last of lists and searches; make some, and they go on by themselves"
    )]
    Full,
    #[error(transparent)]
    Decode(#[from] DecodeError),
    #[error("a page of events cannot be packed or unpacked")]
    Zstd(#[source] std::io::Error),
    /// What left the state can't be read: the read model is not to blame.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// Its parts contradict each other.
    #[error("the read model is damaged: {0}")]
    Damaged(String),
    /// sled gave up on files that it did not understand.
    #[error("reading the read model's files failed: {0}")]
    Panicked(String),
}

impl ReadModelError {
    /// Whether the files are to blame.
    pub(super) fn is_damage(&self) -> bool {
        match self {
            Self::NotReady
            | Self::Compacted { .. }
            | Self::Cursor(_)
            | Self::Full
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
            sled::Error::Io(io) if matches!(io.kind(), StorageFull | QuotaExceeded) => Self::Full,
            _ => Self::Sled(error),
        }
    }
}
