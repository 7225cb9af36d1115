//! Checkpoints, which an attempt saves so that the next attempt can resume from them.

use std::collections::BTreeMap;
use std::sync::Arc;

use runyard_types::{Digest, DurationMs, TimestampMs};
use serde::{Deserialize, Serialize};

use super::MetricSummary;

/// Maximum number of partial checkpoints, which still lack some worker's part, per attempt. This
/// limits how far apart a gang's workers may drift.
const PARTIAL_MAX: usize = 20;

/// The checkpoint state of an attempt whose stage saves checkpoints.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointProgress {
    /// The checkpoint that the attempt resumed from, or `None` if it started from scratch.
    #[serde(rename = "from", default, skip_serializing_if = "Option::is_none")]
    pub resumed_from: Option<CheckpointRef>,
    /// The attempt's retained checkpoints, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub saved: Vec<Checkpoint>,
    /// The attempt's newest complete checkpoint, even if it is no longer retained.
    #[serde(rename = "last", default, skip_serializing_if = "Option::is_none")]
    pub newest_complete: Option<CheckpointRef>,
    /// The working time lost when the attempt ended, counted from its last checkpoint or its start.
    /// `None` if it is live or succeeded.
    #[serde(rename = "lost", default, skip_serializing_if = "Option::is_none")]
    pub lost_work: Option<DurationMs>,
    /// The metrics of the checkpoint that the attempt resumed from, which may be pruned meanwhile.
    /// `None` once the attempt has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inherited_metrics: Option<Arc<MetricSummary>>,
}

impl CheckpointProgress {
    /// Returns whether the limit on partial checkpoints is reached and none of them is older than
    /// `saved_at`.
    pub fn is_too_old_for_partial_limit(&self, saved_at: TimestampMs) -> bool {
        let partial = || self.saved.iter().filter(|checkpoint| !checkpoint.is_complete);
        let oldest = partial().map(|checkpoint| checkpoint.saved_at).min();
        partial().count() >= PARTIAL_MAX && oldest.is_some_and(|oldest| saved_at <= oldest)
    }

    /// Drops the oldest partial checkpoint if there are too many.
    pub(crate) fn drop_excess_partial(&mut self) {
        let partial =
            || self.saved.iter().enumerate().filter(|(_, checkpoint)| !checkpoint.is_complete);
        let oldest =
            partial().min_by_key(|(_, checkpoint)| checkpoint.saved_at).map(|(index, _)| index);
        if let Some(index) = oldest
            && partial().count() > PARTIAL_MAX
        {
            self.saved.remove(index);
        }
    }
}

/// Identifies a checkpoint of a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointRef {
    /// The number of the attempt that saved it, or [`Self::INHERITED`].
    pub attempt: u32,
    /// The checkpoint's name within the stage's checkpoint directory.
    pub step: String,
    /// When the checkpoint was completed, by the node's clock. For a gang, the time of the last
    /// part.
    pub saved_at: TimestampMs,
}

impl CheckpointRef {
    /// The `attempt` of a checkpoint from an earlier run. Real attempts are numbered from 1.
    pub const INHERITED: u32 = 0;

    /// Returns whether an earlier run saved the checkpoint. `Run::inherited_checkpoint` names it.
    pub fn is_inherited(&self) -> bool {
        self.attempt == Self::INHERITED
    }
}

/// A checkpoint, which may still be missing parts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    pub step: String,
    pub saved_at: TimestampMs,
    /// The parts, by the rank of the worker that wrote each.
    pub parts: BTreeMap<u32, CheckpointPart>,
    /// Whether all parts have arrived, so that an attempt can resume from the checkpoint.
    #[serde(rename = "whole")]
    pub is_complete: bool,
    /// What the task had reported when the checkpoint was recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metrics: Option<Arc<MetricSummary>>,
}

/// One worker's part of a checkpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointPart {
    /// The tree that contains the part under the checkpoint's name.
    pub root: Digest,
    pub bytes: u64,
}
