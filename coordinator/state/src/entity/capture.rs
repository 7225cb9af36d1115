//! Captured datasets: their settings, and the uploaded segments that have yet to become rows.

use std::collections::{BTreeMap, BTreeSet};

use runyard_types::{
    CaptureSettings, DeploymentName, Digest, DurationMs, ProjectName, TimestampMs,
};
use serde::{Deserialize, Serialize};

use super::Fingerprint;
use crate::compact_types::is_default;
use crate::error::CommandError;

/// What marks a dataset as captured. It is never removed, and exists before the first version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capture {
    pub project: ProjectName,
    /// The only deployment whose traffic the dataset holds.
    pub deployment: DeploymentName,
    /// The latest settings, which name the dataset. They still apply to the stored and pending rows
    /// after the recording has ended.
    pub settings: CaptureSettings,
    /// Whether gateways record for this dataset. True for at most one dataset of a deployment.
    pub is_recording: bool,
    /// When a change of the settings ended the recording. Gateways still upload what they have, until
    /// the deployment or all rows are removed, which clears this.
    pub ended_at: Option<TimestampMs>,
    /// The `drop` of the deployment's later settings, which name another dataset.
    pub later_drop: Vec<String>,
    /// The rows before this time have expired. It never goes back.
    pub expired_before: TimestampMs,
    /// The segments that have yet to become rows, in the order of their arrival. None has expired.
    pub pending: Vec<PendingSegment>,
    /// How far each gateway's spool has been received, by the spool's ID.
    pub spools: BTreeMap<String, SpoolCursor>,
    pub waiting_labels: Option<WaitingLabels>,
    /// The names in `drop` that have occurred in the traffic. Any other may be misspelled.
    pub matched_drop: BTreeSet<String>,
    /// Whether records have arrived since the settings last changed.
    pub has_traffic_since_change: bool,
    /// The number of `CommitCapture` commands applied so far, and of expiries of what they read.
    pub commits: u64,
    /// The rows ever added, including those that have expired or were removed.
    pub rows_added: u64,
    /// The labels ever set or corrected.
    pub labels_added: u64,
    pub skipped: CaptureSkips,
    /// The newest tables of predictions that were added, the oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tables: Vec<Fingerprint>,
    /// How many of the first pending segments must become rows to complete those tables.
    #[serde(default, skip_serializing_if = "is_default")]
    pub due_segments: usize,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label_delivery: Option<LabelDelivery>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub removal: RowRemoval,
}

/// What the last removal of all rows covers. Tables that are sent later may have rows of any time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowRemoval {
    /// Covers what gateways recorded before this time.
    pub before: TimestampMs,
    /// Covers the versions up to this number.
    pub last_version: u64,
}

impl Capture {
    /// The most segments that are pending. Gateways keep further ones in their spools.
    pub const PENDING_SEGMENTS_MAX: usize = 1_024;
    /// The size of the pending segments from which no more are accepted.
    pub const PENDING_BYTES_MAX: u64 = 256 << 20;

    /// Returns a capture that has just begun to record.
    pub fn new(
        project: ProjectName,
        deployment: DeploymentName,
        settings: CaptureSettings,
    ) -> Self {
        Self {
            project,
            deployment,
            settings,
            is_recording: true,
            ended_at: None,
            later_drop: Vec::new(),
            expired_before: TimestampMs(0),
            pending: Vec::new(),
            spools: BTreeMap::new(),
            waiting_labels: None,
            matched_drop: BTreeSet::new(),
            has_traffic_since_change: false,
            commits: 0,
            rows_added: 0,
            labels_added: 0,
            skipped: CaptureSkips::default(),
            tables: Vec::new(),
            due_segments: 0,
            label_delivery: None,
            removal: RowRemoval::default(),
        }
    }

    /// Returns whether gateways may upload segments for this dataset.
    pub fn takes_uploads(&self) -> bool {
        self.is_recording || self.ended_at.is_some()
    }

    /// Returns the names of the fields that new rows must not have.
    pub fn dropped_fields(&self) -> impl Iterator<Item = &String> {
        self.settings.drop.iter().chain(&self.later_drop)
    }

    /// Returns the time before which the records of gateways have expired or were removed.
    pub fn requests_gone_before(&self) -> TimestampMs {
        self.expired_before.max(self.removal.before)
    }

    /// Returns whether adding a table again would change nothing. One that replaces rows may undo a
    /// later table.
    pub fn has_table(&self, table: Fingerprint, replaces: bool) -> bool {
        if replaces { self.tables.last() == Some(&table) } else { self.tables.contains(&table) }
    }

    /// Returns whether a table of predictions is pending. It does not wait for the end of a period.
    pub fn has_pending_table(&self) -> bool {
        self.due_segments > 0 && !self.pending.is_empty()
    }

    /// Returns the size of the pending segments.
    pub fn pending_bytes(&self) -> u64 {
        self.pending.iter().map(|segment| segment.bytes).fold(0, u64::saturating_add)
    }

    /// Checks that another segment may become pending.
    ///
    /// # Errors
    /// Fails if some must first become rows.
    pub fn check_not_full(&self) -> Result<(), CommandError> {
        let (segments, bytes) = (self.pending.len(), self.pending_bytes());
        if segments < Self::PENDING_SEGMENTS_MAX && bytes < Self::PENDING_BYTES_MAX {
            return Ok(());
        }

        let message = format!(
            "{segments} segments of {bytes} bytes have yet to become rows of dataset `{}`, so \
             gateways keep further ones in their spools",
            self.settings.to
        );
        Err(CommandError::Exhausted { what: message })
    }

    /// Returns whether the segment `sequence` of `spool` has been received.
    pub fn has_received(&self, spool: &str, sequence: u64) -> bool {
        self.spools.get(spool).is_some_and(|cursor| sequence <= cursor.sequence)
    }
}

/// A stored segment of a gateway's records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingSegment {
    pub blob: Digest,
    pub bytes: u64,
    /// The number of requests and labels in it.
    pub records: u64,
    /// The time of its newest record, with which it expires.
    pub newest: TimestampMs,
    /// When it arrived, on the elapsed clock.
    pub received_at: DurationMs,
    /// Whether it is part of a table that replaces earlier rows.
    #[serde(default, skip_serializing_if = "is_default")]
    pub replaces: bool,
    /// Whether that table also withdraws rows, with records that an agent before 0.6.0 would add.
    #[serde(default, skip_serializing_if = "is_default")]
    pub prunes: bool,
}

/// The newest segment that has been received from a spool.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpoolCursor {
    pub sequence: u64,
    /// When it arrived, on the elapsed clock.
    pub received_at: DurationMs,
}

/// The feedback labels whose rows may still arrive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitingLabels {
    pub blob: Digest,
    /// When the last of them stops waiting.
    pub until: TimestampMs,
    /// When a gateway got the newest of them, with which they expire.
    pub newest: TimestampMs,
    /// How many of them have found no row.
    pub unmatched: u64,
}

/// The last time that labels came. The default covers no row.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LabelDelivery {
    pub at: TimestampMs,
    /// The files that were stored afterwards, but have rows from before `at`, as after a backfill.
    pub late_files: BTreeSet<String>,
}

impl LabelDelivery {
    /// Returns whether the labels came after a row was stored in `file`, and after its delay ended.
    /// Only then does the lack of a label say anything about its outcome.
    pub fn covers(&self, file: &str, time: TimestampMs, delay: DurationMs) -> bool {
        time.0.saturating_add(delay.0) <= self.at.0 && !self.late_files.contains(file)
    }
}

/// The numbers of requests, answers and labels that are not in the dataset, by reason.
pub type CaptureSkips = BTreeMap<String, u64>;

/// The rows in a version of a captured dataset.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CapturedRows {
    pub rows: u64,
    /// The rows that have a label.
    pub labelled: u64,
    /// The time of the oldest row. `None` without rows, like the other times.
    pub oldest: Option<TimestampMs>,
    pub newest: Option<TimestampMs>,
    /// The time of the newest row in the file that expires first.
    pub first_file_end: Option<TimestampMs>,
}

/// What the state knows about a version of a captured dataset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CapturedVersion {
    pub current: CapturedRows,
    /// [`Capture::rows_added`] when the version was made.
    pub rows_added: u64,
    /// [`Capture::labels_added`] when the version was made.
    pub labels_added: u64,
    /// Whether the version has neither new rows nor new labels, as when it only leaves out expired
    /// rows. It then fires no trigger.
    #[serde(default, skip_serializing_if = "is_default")]
    pub adds_nothing: bool,
    /// When the last labels came before the next version, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub labels_sent_at: Option<TimestampMs>,
}
