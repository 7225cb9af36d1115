//! Stores what MLflow clients log: experiments, runs, metric points, models and artifacts.
//!
//! Each project's data is one tree in the blob store, whose root is in the replicated state. See
//! `docs/design/tracking.md`.
//!
//! Invariant: apart from buffered metric points, a reader sees only what is committed, and a write
//! is acknowledged only once it is. The crate knows no HTTP and does not authorize.

mod api;
mod commit;
mod entity;
mod error;
mod host;
pub mod limits;
pub mod search;
mod snapshot;
mod storage;
#[cfg(test)]
mod tests;

pub use api::{
    ArtifactDownload, ArtifactEntry, ArtifactOwner, ArtifactUpload, NewLoggedModel, NewRun,
    ProjectTracking, RunBatch, RunUpdate, TrackingStore,
};
pub use entity::{
    DatasetInput, Experiment, LifecycleView, LoggedMetric, LoggedModel, LoggedModelStatus,
    MODEL_HISTORY_TAG, MetricPoint, ModelMetric, ModelOutput, PARENT_RUN_TAG, RUN_NAME_TAG,
    StageOrigin, TrackedRun, TrackedRunStatus,
};
pub use error::TrackingError;
pub use host::{AttemptEnd, TrackingHost};
pub use snapshot::TrackingSnapshot;
