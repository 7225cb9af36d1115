//! The tracked entities. They are stored with their field names, so a new field needs a default.
//!
//! Times are milliseconds since the Unix epoch, signed as in MLflow's protocol.

mod experiment;
mod metric;
mod model;
mod run;

pub use experiment::{Experiment, LifecycleView};
pub use metric::{LoggedMetric, MetricPoint};
pub use model::{LoggedModel, LoggedModelStatus, ModelMetric};
pub use run::{
    DatasetInput, MODEL_HISTORY_TAG, ModelOutput, PARENT_RUN_TAG, RUN_NAME_TAG, StageOrigin,
    TrackedRun, TrackedRunStatus,
};

/// Returns the current time.
pub(crate) fn now_ms() -> i64 {
    i64::try_from(runyard_support::wall_ms()).unwrap_or(i64::MAX)
}
