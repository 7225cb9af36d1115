//! What the leader last found out about a served model from its captured traffic.
//!
//! A *look* computes the model's live quality and the drift of its requests, once.

use std::collections::BTreeMap;

use runyard_types::{DatasetName, Digest, TimestampMs};
use serde::{Deserialize, Serialize};

use super::{Deployment, Revision, RevisionState};

/// The latest look at a deployment's serving model.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LiveLook {
    pub basis: LiveBasis,
    /// Counts the looks at this model, from 1. Each may spend less of the false-alarm rate.
    pub number: u64,
    /// The blob that holds the report.
    pub report: Digest,
    /// The time of the newest labelled row, around which the next look reads.
    pub labelled_until: Option<TimestampMs>,
    /// What has yet to raise an alarm.
    pub finding: Option<LiveFinding>,
}

/// What a look depends on. Another is due when this changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LiveBasis {
    pub revision: u32,
    pub dataset: DatasetName,
    pub version: u64,
    /// The capture's `key`.
    pub key: Option<String>,
    /// The capture's `columns`.
    pub columns: BTreeMap<String, String>,
    pub is_training_data_erased: bool,
}

/// A test of a look that crossed its threshold.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LiveFinding {
    /// The requests have drifted. Otherwise a metric has fallen.
    pub is_drift: bool,
    pub reason: String,
}

/// What raised an alarm. During its cool-down, only a cause that is later in this list raises another.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AlarmCause {
    Drift,
    /// Drift whose alarm started a run.
    DriftWithRun,
    Quality,
    #[default]
    Gateway,
}

impl LiveFinding {
    pub(crate) fn cause(&self) -> AlarmCause {
        if self.is_drift { AlarmCause::Drift } else { AlarmCause::Quality }
    }
}

impl Deployment {
    /// Returns the latest look, if it was at the model that serves now.
    pub fn look_at_serving_model(&self) -> Option<&LiveLook> {
        let look = self.live.as_deref().filter(|look| look.basis.revision > self.removed_up_to)?;
        let [seen, serving] = [self.revision(look.basis.revision)?, self.serving_revision()?];
        (seen.spec.model_root == serving.spec.model_root).then_some(look)
    }

    /// Returns the revisions whose rows count for a model. One that was rolled back or has failed is
    /// left out, because its code may have given the wrong answers.
    pub fn watched_revisions(&self, model_root: Digest) -> impl Iterator<Item = &Revision> {
        self.current_revisions().iter().filter(move |revision| {
            revision.spec.model_root == model_root
                && !matches!(revision.state, RevisionState::RolledBack | RevisionState::Failed)
        })
    }

    /// Returns the number of the next look at the serving model.
    pub fn next_look_number(&self) -> u64 {
        self.look_at_serving_model().map_or(0, |look| look.number).saturating_add(1)
    }

    /// Returns the finding that can raise an alarm for `revision` now. It waits for the cool-down, and
    /// for a rollout, which may well replace the model.
    pub fn finding_to_raise(&self, revision: &Revision) -> Option<&LiveFinding> {
        let look = self.live.as_deref().filter(|look| look.basis.revision == revision.number)?;
        let finding = look.finding.as_ref()?;
        let recorded = revision.progress.alarm.as_ref();
        let is_graver = recorded.is_none_or(|recorded| finding.cause() > recorded.cause);
        (is_graver && self.rolling_revision().is_none()).then_some(finding)
    }

    /// Returns the stored summary of the data on which the model of `revision` was trained.
    pub fn training_summary(&self, revision: &Revision) -> Option<Digest> {
        let revisions = self.current_revisions().iter();
        let mut same = revisions.filter(|other| other.spec.model_root == revision.spec.model_root);
        same.find_map(|other| other.progress.training_summary)
    }
}
