//! Tells an agent which of its stages' metric points are committed. It keeps the others, and sends
//! them again if a new leader has not got them.

use std::time::Duration;

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use runyard_tracking::TrackingStore;

use crate::access::TunnelOrigin;
use crate::error::MlflowError;

/// How long a response waits for a commit that the agent asked for.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// What an agent sends with a request about the points that it keeps.
#[derive(Debug, Clone, Copy, Default)]
pub struct KeptPoints {
    /// The buffer that has them, or 0 if it keeps none.
    pub buffer_id: u64,
    /// Whether the leader should commit before it answers.
    pub wants_commit: bool,
}

/// Marks the response to a request whose points may have been acknowledged from memory.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BufferedPoints;

/// Marks each response to an agent.
#[derive(Debug, Clone, Copy, Default)]
pub struct PointReceipt {
    pub buffer_id: u64,
    /// The number of the commit that makes the request's points durable, or 0 if it has none.
    pub awaited_commit: u64,
    /// The number of the project's last successful commit.
    pub last_commit: u64,
}

/// The middleware of all calls. It does not execute a request that expects another buffer, because
/// the lost points must come first.
pub(crate) async fn add_receipt(
    State(store): State<TrackingStore>,
    request: Request,
    next: Next,
) -> Response {
    let Some(origin) = request.extensions().get::<TunnelOrigin>().cloned() else {
        return next.run(request).await;
    };
    let kept_points = request.extensions().get::<KeptPoints>().copied().unwrap_or_default();

    let mut receipt = PointReceipt { buffer_id: store.buffer_id(), ..PointReceipt::default() };
    let mut response = if [0, receipt.buffer_id].contains(&kept_points.buffer_id) {
        next.run(request).await
    } else {
        MlflowError::invalid("the leader has changed; send the uncommitted points again")
            .into_response()
    };

    // Only an authorized request may open the project.
    if response.status().is_success() {
        let tracking = store.project(&origin.worker.attempt.task.project);
        if response.extensions().get::<BufferedPoints>().is_some() {
            receipt.awaited_commit = tracking.next_commit();
        }
        if kept_points.wants_commit {
            // The receipt shows whether it has succeeded.
            let _ = tokio::time::timeout(COMMIT_TIMEOUT, tracking.commit_points()).await;
        }
        receipt.last_commit = tracking.last_commit();
    }
    response.extensions_mut().insert(receipt);
    response
}
