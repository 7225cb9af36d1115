//! Continuous integration on the leader: polls repositories, starts their runs, and reports back.
//!
//! The loops wait for other hosts or for the store, so they run apart from the controllers.

mod context;
mod data_triggers;
pub mod hooks;
pub mod outbox;
mod poll;
pub mod repositories;

use runyard_transport::task;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub use self::context::{CiContext, CiHost};
pub use self::data_triggers::{template_refusal, template_webhooks};
pub use self::poll::manual::{RefPreview, RefRunOptions, RefTarget, preview_ref, start_at_ref};

/// Starts polling, data triggers and delivery. All end with `stop`.
pub fn start(ctx: &CiContext, tracker: &TaskTracker, stop: &CancellationToken) {
    drop(task::spawn("pollers", tracker.track_future(poll::run(ctx.clone(), stop.clone()))));
    let data_triggers = data_triggers::run(ctx.clone(), stop.clone());
    drop(task::spawn("data triggers", tracker.track_future(data_triggers)));
    drop(task::spawn("outbox", tracker.track_future(outbox::run(ctx.clone(), stop.clone()))));
}
