//! Continuous integration on the leader: polls repositories, starts their runs, and reports back.
//!
//! Both loops wait for other hosts, so they run apart from the controllers.

mod outbox;
mod poll;

use runyard_transport::task;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::context::ServerContext;

/// Starts polling and delivery. Both end with `stop`.
pub(crate) fn start(ctx: &ServerContext, tracker: &TaskTracker, stop: &CancellationToken) {
    drop(task::spawn("pollers", tracker.track_future(poll::run(ctx.clone(), stop.clone()))));
    drop(task::spawn("outbox", tracker.track_future(outbox::run(ctx.clone(), stop.clone()))));
}
