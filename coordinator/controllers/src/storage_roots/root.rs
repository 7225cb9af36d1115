//! One garbage collection root of the blob store, and what keeps it.

use std::fmt;

use runyard_state::{BlobLifetime, BlobRef, BlobShape, StorageKind};
use runyard_types::Digest;

/// An object that must stay in the store, with everything below it.
#[derive(Debug, Clone, Copy)]
pub struct StorageRoot<'a> {
    pub digest: Digest,
    /// How the object is stored: as a tree, a single blob or a manifest.
    pub shape: BlobShape,
    /// The category of the data, such as logs or models.
    pub kind: StorageKind,
    pub keeper: RootKeeper<'a>,
    /// Whether the store must have all of it. Cache entries and backups may name data that is gone.
    pub(crate) is_required: bool,
}

impl<'a> From<BlobRef<'a>> for StorageRoot<'a> {
    fn from(reference: BlobRef<'a>) -> Self {
        let BlobRef { digest, shape, kind, .. } = reference;
        Self { digest, shape, kind, keeper: RootKeeper::Reference(reference), is_required: true }
    }
}

impl<'a> StorageRoot<'a> {
    pub(super) fn of_backup(digest: Digest, shape: BlobShape, file: &'a str) -> Self {
        let keeper = RootKeeper::Backup(file);
        Self { digest, shape, kind: StorageKind::Backups, keeper, is_required: false }
    }
}

/// Why an object is a root.
#[derive(Debug, Clone, Copy)]
pub enum RootKeeper<'a> {
    /// The state or the archive references it.
    Reference(BlobRef<'a>),
    /// The most recent agent upgrade, to this version, installs it.
    AgentUpgrade(&'a str),
    /// The cached result of `attempt` has it as an output.
    CacheEntry { attempt: &'a str, lifetime: BlobLifetime<'static> },
    /// The backup with this file name references it.
    Backup(&'a str),
}

impl fmt::Display for RootKeeper<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Reference(reference) => reference.fmt(f),
            Self::AgentUpgrade(version) => write!(f, "the upgrade of agents to {version}"),
            Self::CacheEntry { attempt, .. } => write!(f, "cached result of {attempt}"),
            Self::Backup(file) => write!(f, "backup {file}"),
        }
    }
}
