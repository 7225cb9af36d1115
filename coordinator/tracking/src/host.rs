//! What the MLflow tracking store needs from the replicated state.

use futures::future::BoxFuture;
use runyard_types::{AttemptKey, Digest, ProjectName, RunName};

use crate::entity::TrackedRunStatus;
use crate::error::TrackingError;

/// How an attempt ended, for the MLflow runs that it left running.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AttemptEnd {
    pub status: TrackedRunStatus,
    /// Milliseconds since the Unix epoch, if still known.
    pub at_ms: Option<i64>,
    /// When its processes exited, by the clock of their node, if known.
    pub exited_ms: Option<i64>,
}

/// The replicated state, as the store sees it. Only [`Self::commit`] may wait.
pub trait TrackingHost: std::fmt::Debug + Send + Sync + 'static {
    /// Returns the root of the project's tracking tree. It reflects every successful `commit`.
    fn root(&self, project: &ProjectName) -> Option<Digest>;

    /// Replaces the project's root with `to`, if it still is `from`.
    fn commit(
        &self,
        project: &ProjectName,
        from: Option<Digest>,
        to: Digest,
    ) -> BoxFuture<'_, Result<(), TrackingError>>;

    /// Checks that the project may be written now, and with `within_quota`, that it may grow.
    fn admit(&self, project: &ProjectName, within_quota: bool) -> Result<(), TrackingError>;

    /// Returns how much memory one project's metadata may take.
    fn memory_bytes_max(&self) -> u64;

    /// Returns a number that changes whenever an attempt may have ended.
    fn state_index(&self) -> u64;

    /// Returns how the attempt ended, or `None` while it is live.
    fn attempt_end(&self, attempt: &AttemptKey) -> Option<AttemptEnd>;

    /// Returns whether the pipeline run has been deleted.
    fn is_run_deleted(&self, project: &ProjectName, run: &RunName) -> bool;
}
