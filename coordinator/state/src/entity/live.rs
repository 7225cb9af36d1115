//! What the leader last found out about a served model from its captured traffic.
//!
//! A *look* computes the model's live quality and the drift of its requests, once.

use std::collections::{BTreeMap, BTreeSet};

use runyard_types::{DatasetName, Digest, LabelSettings, TimestampMs};
use serde::{Deserialize, Serialize};

use super::{Deployment, Fingerprint, Revision};
use crate::compact_types::is_default;

/// The latest look at a deployment's serving model.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LiveLook {
    pub basis: LiveBasis,
    /// Counts the looks at this model, from 1. Each may spend less of the false-alarm rate.
    pub number: u64,
    /// The looks before this model's first. Live quality has one false-alarm rate for all models.
    #[serde(default, skip_serializing_if = "is_default")]
    pub earlier_looks: u64,
    /// The blob that holds the report.
    pub report: Digest,
    /// The time of the newest labelled row, around which the next look reads.
    pub labelled_until: Option<TimestampMs>,
    /// The request fields that this look or an earlier one, at any model, has found in use.
    pub used_fields: BTreeSet<Fingerprint>,
    /// The rows ever added to the dataset, up to the version that was read.
    pub rows_added: u64,
    /// The labels ever set or corrected, up to the version that was read.
    pub labels_added: u64,
    /// The gravest first.
    pub findings: Vec<LiveFinding>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaced_fall: Option<ReplacedFall>,
}

/// A fall in the quality of models that no longer serve. It notifies once, and changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplacedFall {
    /// The last revision that served each model.
    pub revisions: BTreeSet<u32>,
    pub reason: String,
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
    /// The capture's `labels`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub labels: Option<LabelSettings>,
    /// When labels last came, if there is a default label. They need not have made a version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub labels_sent_at: Option<TimestampMs>,
    pub is_training_data_erased: bool,
}

/// A test of a look that crossed its threshold.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LiveFinding {
    /// The requests have drifted. Otherwise a metric has fallen.
    pub is_drift: bool,
    pub reason: String,
    /// The metric that has fallen. Recorded from state version 7.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metric: Option<String>,
}

/// What the alarms that looks have raised for a revision leave behind after their cool-down.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PastLiveAlarms {
    /// Whether one of them was for a fall in quality.
    pub has_fall: bool,
    /// Whether a [`ReplacedFall`] has named the revision.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_replaced_fall: bool,
    /// [`LiveLook::rows_added`] at the last alarm, by dataset.
    pub rows_added: BTreeMap<DatasetName, u64>,
    /// [`LiveLook::labels_added`] at the last alarm for a fall, by dataset.
    pub labels_added: BTreeMap<DatasetName, u64>,
}

/// What raised an alarm. During its cool-down, only a cause that is later in this list raises another.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AlarmCause {
    /// A [`ReplacedFall`], which waits for no cool-down.
    ReplacedModel,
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

impl PastLiveAlarms {
    /// Returns whether a fall was reported, while the revision served or afterwards.
    pub fn has_any_fall(&self) -> bool {
        self.has_fall || self.has_replaced_fall
    }
}

impl Deployment {
    /// Returns the latest look, at whichever model.
    pub fn latest_look(&self) -> Option<&LiveLook> {
        self.live.as_deref().filter(|look| look.basis.revision > self.removed_up_to)
    }

    /// Returns the latest look, if it was at the model that serves now.
    pub fn look_at_serving_model(&self) -> Option<&LiveLook> {
        let look = self.latest_look()?;
        let [seen, serving] = [self.revision(look.basis.revision)?, self.serving_revision()?];
        (seen.spec.model_root == serving.spec.model_root).then_some(look)
    }

    /// Returns the revisions that have the model of `revision`, including itself.
    pub(crate) fn revisions_with_model_of(
        &self,
        revision: &Revision,
    ) -> impl Iterator<Item = &Revision> {
        let model_root = revision.spec.model_root;
        self.current_revisions().iter().filter(move |other| other.spec.model_root == model_root)
    }

    /// Returns the last revision of each model that `serving` or an earlier revision has replaced, the
    /// newest first. It goes back to the model that served at `since`.
    pub fn replaced_models(&self, serving: &Revision, since: TimestampMs) -> Vec<&Revision> {
        let served = self.current_revisions().iter().rev().filter(|it| it.state.has_served());
        // The last revision from before `since` may have been rolling out beside its predecessor.
        let count = served.clone().take_while(|it| it.created_at >= since).count() + 2;
        let mut seen = BTreeSet::from([serving.spec.model_root]);
        served.take(count).filter(|it| seen.insert(it.spec.model_root)).collect()
    }

    /// Returns the number of the next look at the serving model.
    pub fn next_look_number(&self) -> u64 {
        self.look_at_serving_model().map_or(0, |look| look.number).saturating_add(1)
    }

    /// Returns the finding that can raise an alarm for `revision` now. It waits for the cool-down, and
    /// for a rollout, which may well replace the model.
    pub fn finding_to_raise(&self, revision: &Revision) -> Option<&LiveFinding> {
        let look = self.live.as_deref().filter(|look| look.basis.revision == revision.number)?;
        let finding = look.findings.iter().find(|it| !self.is_repeat(revision, look, it))?;
        let recorded = revision.progress.alarm.as_ref();
        let is_graver = recorded.is_none_or(|recorded| finding.cause() > recorded.cause);
        (is_graver && self.rolling_revision().is_none()).then_some(finding)
    }

    /// Returns whether the model has had an alarm since the last new labels, for a fall, or since the
    /// last new rows, for drift. Another would tell nothing new, and retrain on the same data.
    fn is_repeat(&self, revision: &Revision, look: &LiveLook, finding: &LiveFinding) -> bool {
        self.revisions_with_model_of(revision).any(|other| {
            let past = &other.progress.past_live_alarms;
            let has_seen = |at_alarm: &BTreeMap<DatasetName, u64>, now: u64| {
                at_alarm.get(&look.basis.dataset).is_some_and(|at_alarm| *at_alarm >= now)
            };
            let has_seen_rows = has_seen(&past.rows_added, look.rows_added);
            if finding.is_drift {
                return has_seen_rows;
            }
            // With a delay, labels also become known as the dataset moves on.
            has_seen(&past.labels_added, look.labels_added)
                && (has_seen_rows || look.basis.labels.is_none())
        })
    }

    /// Returns the stored summary of the data on which the model of `revision` was trained.
    pub fn training_summary(&self, revision: &Revision) -> Option<Digest> {
        self.revisions_with_model_of(revision).find_map(|other| other.progress.training_summary)
    }
}
