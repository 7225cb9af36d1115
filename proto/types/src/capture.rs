//! The settings with which a deployment records its traffic in a dataset.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::DatasetName;
use crate::units::DurationMs;

/// What a deployment's gateways record, and where. The settings belong to the deployment and not to
/// a revision, so that a rollback cannot start recording a field that has since been dropped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CaptureSettings {
    /// The dataset that gets the rows.
    pub to: DatasetName,
    /// The share of requests that is recorded, in millionths. At least 1.
    pub sample_ppm: u32,
    /// The period after which new rows become a version.
    pub every: DurationMs,
    /// The age at which rows expire.
    pub keep: DurationMs,
    /// The field of the request by which labels can be joined.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The fields that are never stored.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub drop: Vec<String>,
    /// Whether the rows that a model was made from outlive `keep`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keep_for_models: bool,
    /// The field of the answer that holds `y_pred` or `y_score`, by those names.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub columns: BTreeMap<String, String>,
    /// When a row's label is known. Without this, it is known once it has arrived.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub labels: Option<LabelSettings>,
    /// Without this, no uploaded file is kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files: Option<FileSettings>,
}

/// Which uploaded files a capture keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileSettings {
    /// The share of the recorded uploads whose files are kept, in millionths.
    pub sample_ppm: u32,
    /// The size of a version's files, beyond which the oldest are removed.
    pub max_size: crate::ByteSize,
}

/// How the labels of captured rows arrive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LabelSettings {
    /// The age from which a row counts, even if its label has arrived sooner.
    pub delay: DurationMs,
    /// The label of a row that has none by then, as a JSON scalar.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default: Option<String>,
    /// How much older than a label by key its rows may be. Without this, a table of labels is refused
    /// once it shows that the limit matters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub within: Option<DurationMs>,
}

impl LabelSettings {
    /// The value of `within: all`.
    pub const ALL: DurationMs = DurationMs(u64::MAX);

    /// Returns `within`, if it sets a limit.
    pub fn limit(&self) -> Option<DurationMs> {
        self.within.filter(|within| *within != Self::ALL)
    }
}

impl CaptureSettings {
    /// The value of `sample_ppm` that records every request.
    pub const SAMPLE_ALL: u32 = 1_000_000;
    pub const EVERY_DEFAULT: DurationMs = DurationMs(3_600_000);
    pub const EVERY_MIN: DurationMs = DurationMs(1_000);
    pub const KEEP_DEFAULT: DurationMs = DurationMs(90 * 86_400_000);

    /// Returns the default settings for the dataset `to`.
    pub fn new(to: DatasetName) -> Self {
        Self {
            to,
            sample_ppm: Self::SAMPLE_ALL,
            every: Self::EVERY_DEFAULT,
            keep: Self::KEEP_DEFAULT,
            key: None,
            drop: Vec::new(),
            keep_for_models: false,
            columns: BTreeMap::new(),
            labels: None,
            files: None,
        }
    }

    /// Returns `labels.within`.
    pub fn label_reach(&self) -> Option<DurationMs> {
        self.labels.as_ref()?.within
    }

    /// Returns whether `labels.default` is set.
    pub fn has_default_label(&self) -> bool {
        self.labels.as_ref().is_some_and(|labels| labels.default.is_some())
    }
}
