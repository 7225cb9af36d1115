//! MLflow 3's logged models.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{MetricPoint, StageOrigin};

/// A model that a client has logged, registered or not.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LoggedModel {
    /// `m-` and 32 hexadecimal digits.
    pub id: String,
    pub experiment_id: String,
    pub name: String,
    pub model_type: Option<String>,
    pub source_run_id: Option<String>,
    /// The attempt that created it, or `None` if a user did.
    pub origin: Option<StageOrigin>,
    pub status: LoggedModelStatus,
    pub artifact_uri: String,
    pub created_ms: i64,
    pub updated_ms: i64,
    pub deleted_ms: Option<i64>,
    pub params: BTreeMap<String, String>,
    pub tags: BTreeMap<String, String>,
    /// The last value for each metric, run and dataset, sorted by those. The runs have the history.
    pub metrics: Vec<ModelMetric>,
}

impl LoggedModel {
    pub fn is_deleted(&self) -> bool {
        self.deleted_ms.is_some()
    }
}

/// A metric's last value for a logged model.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ModelMetric {
    pub key: String,
    pub point: MetricPoint,
    pub run_id: String,
    pub dataset_name: Option<String>,
    pub dataset_digest: Option<String>,
}

impl ModelMetric {
    /// Returns where the series of `metric` is in the sorted list `metrics`, or where it belongs.
    pub(crate) fn find(metrics: &[Self], metric: &Self) -> Result<usize, usize> {
        metrics.binary_search_by(|entry| entry.series().cmp(&metric.series()))
    }

    /// Updates the last value of the series of `metric` in the sorted list `metrics`.
    pub(crate) fn record(metrics: &mut Vec<Self>, metric: &Self) {
        match Self::find(metrics, metric) {
            Ok(index) if metric.point.supersedes(&metrics[index].point) => {
                metrics[index].point = metric.point
            }
            Ok(_) => {}
            Err(index) => metrics.insert(index, metric.clone()),
        }
    }

    fn series(&self) -> (&str, &str, Option<&str>, Option<&str>) {
        (&self.key, &self.run_id, self.dataset_name.as_deref(), self.dataset_digest.as_deref())
    }
}

/// Whether a logged model's files are complete.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LoggedModelStatus {
    Pending,
    Ready,
    UploadFailed,
}

impl LoggedModelStatus {
    /// Returns the name in MLflow's protocol, such as `LOGGED_MODEL_READY`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Pending => "LOGGED_MODEL_PENDING",
            Self::Ready => "LOGGED_MODEL_READY",
            Self::UploadFailed => "LOGGED_MODEL_UPLOAD_FAILED",
        }
    }

    /// Parses the result of [`Self::as_str`].
    pub fn parse(text: &str) -> Option<Self> {
        [Self::Pending, Self::Ready, Self::UploadFailed]
            .into_iter()
            .find(|status| status.as_str() == text)
    }
}
