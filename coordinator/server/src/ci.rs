//! Continuous integration on the leader: polls repositories, starts their runs, and reports back.
//!
//! The loops wait for other hosts or for the store, so they run apart from the controllers.

mod data_triggers;
mod outbox;
mod poll;

use runyard_transport::task;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::context::ServerContext;

/// Starts polling, data triggers and delivery. All end with `stop`.
pub(crate) fn start(ctx: &ServerContext, tracker: &TaskTracker, stop: &CancellationToken) {
    drop(task::spawn("pollers", tracker.track_future(poll::run(ctx.clone(), stop.clone()))));
    let data_triggers = data_triggers::run(ctx.clone(), stop.clone());
    drop(task::spawn("data triggers", tracker.track_future(data_triggers)));
    drop(task::spawn("outbox", tracker.track_future(outbox::run(ctx.clone(), stop.clone()))));
}
