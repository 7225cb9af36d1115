//! Helpers for tests that keep requests in flight.

use runyard_testkit::wait_for_async;
use tokio::sync::watch;

use super::{Backend, SOON, with_status};

/// Starts a backend that responds with `says` only once the returned sender is dropped.
pub(crate) async fn blocked(says: &'static str) -> (Backend, watch::Sender<()>) {
    let (block, released) = watch::channel(());
    let backend = Backend::start(move |_, _| {
        let mut released = released.clone();
        async move {
            let _ = released.changed().await;
            with_status(200, says)
        }
    });
    (backend.await, block)
}

pub(crate) async fn wait_for(what: &str, condition: impl Fn() -> bool) {
    wait_for_async(what, SOON, async || condition().then_some(()).ok_or("not yet".into())).await;
}
