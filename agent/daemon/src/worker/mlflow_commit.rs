//! Makes a worker's MLflow points durable before its result is reported, after which the leader
//! accepts none.

use super::{WorkerContext, WorkerHandle};
use crate::track_rpc::exchange;

/// Waits until the leader has committed the points that it acknowledged from memory.
pub(super) async fn commit_points(ctx: &WorkerContext, worker: &WorkerHandle) {
    worker.uncommitted_points.commit(&|head, body| exchange(&ctx.client, head, body)).await;
}
