//! Ships workers' logs and metrics: as sealed segments to the blob store, and live to readers.

mod follow;
mod gpu_samples;
mod metric_series;
mod seal_schedule;
mod series_queue;
mod tail;
mod upload;

use std::sync::Arc;

use runyard_devices::DeviceManager;
use tokio_util::sync::CancellationToken;

pub(crate) use follow::{close, follow, resend};
pub(crate) use metric_series::follow as follow_metrics;
pub(crate) use seal_schedule::EarlySealLimit;
pub(crate) use tail::{TailContext, mark_curves_viewed, tail};

use crate::client::CoordinatorClient;
use crate::outbox::ReportOutbox;
use crate::state_dir::AgentPaths;

/// The parts of the agent needed to upload and seal segments.
#[derive(Debug)]
pub(crate) struct LogContext {
    pub(crate) paths: AgentPaths,
    pub(crate) outbox: Arc<ReportOutbox>,
    pub(crate) client: Arc<CoordinatorClient>,
    pub(crate) devices: Arc<DeviceManager>,
    pub(crate) early_seals: EarlySealLimit,
    /// Cancels uploads when the agent stops.
    pub(crate) stop: CancellationToken,
}
