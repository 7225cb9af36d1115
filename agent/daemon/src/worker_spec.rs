//! A cheap, owned reference to a worker's spec.

use std::sync::{Arc, LazyLock};

use runyard_proto::agent as wire;

/// A worker's spec, sharing the allocation of its `DesiredWorker`.
#[derive(Debug, Clone)]
pub(crate) struct SharedWorkerSpec(pub(crate) Arc<wire::DesiredWorker>);

impl std::ops::Deref for SharedWorkerSpec {
    type Target = wire::WorkerSpec;

    fn deref(&self) -> &wire::WorkerSpec {
        static NONE: LazyLock<wire::WorkerSpec> = LazyLock::new(wire::WorkerSpec::default);
        self.0.spec.as_ref().unwrap_or(&NONE)
    }
}
