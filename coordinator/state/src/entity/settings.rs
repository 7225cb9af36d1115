//! What an admin may set for the whole group, and what came of it.

use std::fmt;

use runyard_types::{DurationMs, TimestampMs};
use serde::{Deserialize, Serialize};

/// Settings of the group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ClusterSettings {
    /// Counts its changes, so that of two who change it at once one is told.
    pub revision: u64,
    pub backups: BackupSchedule,
    /// Agents of an older program get no new work; `None`: any does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oldest_agent: Option<ReleaseVersion>,
    /// Two coordinators may vote, though neither can be lost then; else the second one waits for a third.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allows_two: bool,
}

/// A version of the program: major, minor, patch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ReleaseVersion(pub u32, pub u32, pub u32);

impl ReleaseVersion {
    /// Reads `0.2.0`; what a build adds behind `-` or `+` counts for nothing. `None`: it is no version.
    pub fn parse(text: &str) -> Option<Self> {
        let numbers = text.split(['-', '+']).next()?;
        let mut numbers = numbers.split('.').map(|number| number.parse().ok());
        let version = Self(numbers.next()??, numbers.next()??, numbers.next()??);
        numbers.next().is_none().then_some(version)
    }
}

impl fmt::Display for ReleaseVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(major, minor, patch) = self;
        write!(f, "{major}.{minor}.{patch}")
    }
}

/// How often the group saves its state to the blob store, and for how long it keeps that.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSchedule {
    /// From one backup to the next; `None`: none is made.
    pub every: Option<DurationMs>,
    /// So many of the newest stay; 1 at least.
    pub keep: u32,
}

/// A state in which nobody has set anything goes by this: who changes it gates that by the state's version.
impl Default for BackupSchedule {
    fn default() -> Self {
        Self { every: Some(DurationMs(6 * 3_600_000)), keep: 28 }
    }
}

/// What became of the backups by schedule.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct BackupStatus {
    /// The newest.
    pub made: Option<CompletedBackup>,
    /// Why the one after it could not be made so far.
    pub trouble: Option<String>,
}

/// A backup by schedule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompletedBackup {
    /// When it was due; it may have been made much later.
    pub due: TimestampMs,
    /// The time of what it holds.
    pub saved: TimestampMs,
    /// Its name in the store's folder of backups.
    pub file: String,
    pub bytes: u64,
}
