//! A cheap, owned reference to a worker's spec, and the spec of its private server.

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

/// Returns the devices that the worker's command sees: all but those that its server has for itself.
pub(crate) fn command_devices(spec: &wire::WorkerSpec) -> Vec<String> {
    let server = spec.server.as_ref().filter(|server| server.has_own_devices);
    let taken = server.and_then(|server| server.spec.as_ref()).map_or(&[][..], |it| &it.devices);
    spec.devices.iter().filter(|uuid| !taken.contains(uuid)).cloned().collect()
}

/// Returns the worker's private server as a worker with the same identity and trust.
pub(crate) fn private_server(worker: &wire::DesiredWorker) -> Option<wire::DesiredWorker> {
    /// Short, because the server has no requests left when it is stopped.
    const GRACE_MS: u64 = 3_000;

    let client = worker.spec.as_ref()?;
    let message = client.server.as_ref()?;
    let server = message.spec.as_deref()?;
    let devices = if message.has_own_devices { &server.devices } else { &client.devices };
    let spec = wire::WorkerSpec {
        task: client.task.clone(),
        attempt: client.attempt.clone(),
        nnodes: 1,
        devices: devices.clone(),
        gpu_share: if devices.is_empty() { None } else { client.gpu_share },
        cache_scope: client.cache_scope.clone(),
        started_by: client.started_by.clone(),
        allows_overlay: client.allows_overlay,
        uncached_roots: client.uncached_roots.clone(),
        log_quota_bytes: client.log_quota_bytes,
        grace_ms: GRACE_MS,
        timeout_ms: 0,
        ..server.clone()
    };
    Some(wire::DesiredWorker { spec: Some(spec), ..worker.clone() })
}
