//! Datasets, their immutable versions and aliases.
//!
//! The data of an *in-place* version stays in its bucket or mount. Only a manifest is stored.

use std::collections::BTreeMap;
use std::fmt;

use rpds::VectorSync;
use runyard_types::{AliasName, DatasetName, Digest, ProjectName, TaskKey, TimestampMs};
use serde::{Deserialize, Serialize};

use super::version_numbers::position_of;
use super::{Ancestor, CapturedVersion};
use crate::compact_types::is_default;

/// A named sequence of versions. It stays in the state after its last version is removed, so that
/// lineage can show the versions and their numbers are never reused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dataset {
    pub project: ProjectName,
    pub name: DatasetName,
    /// The versions, sorted by number, including the removed ones. The numbers can have gaps. A captured
    /// dataset drops the superseded versions that nothing refers to.
    pub versions: VectorSync<DatasetVersion>,
    pub aliases: BTreeMap<AliasName, DatasetAlias>,
}

impl Dataset {
    /// Returns the version with this number, even if it was removed.
    pub fn version(&self, number: u64) -> Option<&DatasetVersion> {
        self.versions.get(position_of(&self.versions, number, |version| version.number)?)
    }

    /// Returns the number that the next version gets.
    pub fn next_version_number(&self) -> u64 {
        self.versions.last().map_or(0, |version| version.number) + 1
    }

    pub(crate) fn version_mut(&mut self, number: u64) -> Option<&mut DatasetVersion> {
        let position = position_of(&self.versions, number, |version| version.number)?;
        self.versions.get_mut(position)
    }

    /// Returns the versions that have not been removed, oldest first.
    pub fn live_versions(&self) -> impl DoubleEndedIterator<Item = &DatasetVersion> {
        self.versions.iter().filter(|version| version.removed.is_none())
    }

    /// Returns the newest version that has not been removed, and an outdated one only if no other is left.
    pub fn latest(&self) -> Option<&DatasetVersion> {
        let current = self.live_versions().rfind(|version| !version.outdated);
        current.or_else(|| self.live_versions().next_back())
    }
}

/// The content of a dataset at one time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatasetVersion {
    pub number: u64,
    /// The tree of the data. For an in-place version, a tree whose only file is the manifest.
    pub root: Digest,
    /// Where the data of an in-place version lies: `s3://…` or `mount:/…`.
    pub in_place: Option<String>,
    /// The size of the data, also for an in-place version.
    pub bytes: u64,
    pub files: u64,
    pub message: String,
    pub created_at: TimestampMs,
    /// The user who added the version, or the owner of the run that registered it.
    pub principal: String,
    /// The task whose output it is. `None` if a user added it.
    pub task: Option<TaskKey>,
    pub made_from: Vec<Ancestor>,
    /// Set once the version is removed. The store may then have deleted its content.
    pub removed: Option<VersionRemoval>,
    /// Whether a newer run had already registered a version. This one then does not become the latest.
    #[serde(default, skip_serializing_if = "is_default")]
    pub outdated: bool,
    /// Set if the version holds a deployment's captured traffic.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub captured: Option<CapturedVersion>,
}

impl DatasetVersion {
    /// Returns whether an admin has erased the version.
    pub fn is_erased(&self) -> bool {
        self.removed.as_ref().is_some_and(|removal| removal.erased)
    }

    /// Returns whether the version is of a captured dataset, and has expired with its oldest row.
    pub fn is_expired(&self) -> bool {
        self.removed.as_ref().is_some_and(|removal| removal.expired)
    }

    /// Returns a version of stored data that has no number yet.
    pub(crate) fn new(
        root: Digest,
        bytes: u64,
        files: u64,
        created_at: TimestampMs,
        principal: String,
    ) -> Self {
        Self {
            number: 0,
            root,
            in_place: None,
            bytes,
            files,
            message: String::new(),
            created_at,
            principal,
            task: None,
            made_from: Vec::new(),
            removed: None,
            outdated: false,
            captured: None,
        }
    }
}

/// Who removed a version, and when.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionRemoval {
    pub at: TimestampMs,
    pub principal: String,
    /// Whether an admin erased the dataset version, so that no run keeps it for what was made from it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub erased: bool,
    /// Whether the version of a captured dataset expired, so that no user removed it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub expired: bool,
}

impl VersionRemoval {
    pub(crate) fn by_user(at: TimestampMs, principal: &str) -> Self {
        Self { at, principal: principal.to_owned(), erased: false, expired: false }
    }

    pub(crate) fn by_expiry(at: TimestampMs) -> Self {
        Self { expired: true, ..Self::by_user(at, "retention") }
    }
}

/// Formats as words that follow "was", such as `removed by ann` or `erased by ann`.
impl fmt::Display for VersionRemoval {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.expired {
            return f.write_str("removed because its oldest rows expired");
        }
        write!(f, "{} by {}", if self.erased { "erased" } else { "removed" }, self.principal)
    }
}

/// A movable name for a dataset version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatasetAlias {
    pub version: u64,
    pub moved_at: TimestampMs,
    pub principal: String,
}
