//! Tracks the open client connections, including the tunnels that they have become.

use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio_util::task::TaskTracker;

#[derive(Debug, Default)]
pub(crate) struct OpenConnections {
    pub(crate) all: TaskTracker,
    recent: ArcSwap<TaskTracker>,
}

impl OpenConnections {
    pub(crate) fn track<F: Future>(
        &self,
        connection: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        self.all.track_future(self.recent.load().track_future(connection))
    }

    pub(crate) fn has_recent(&self) -> bool {
        !self.recent.load().is_empty()
    }

    /// Returns the connections that were opened since the last call, so that they can be awaited.
    pub(crate) fn take_recent(&self) -> Arc<TaskTracker> {
        let recent = self.recent.swap(Arc::default());
        recent.close();
        recent
    }
}
