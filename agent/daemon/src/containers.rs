//! The node's container engine (podman or docker): detection, image pulls and image usage.

mod digest_lookup;
mod image_usage;
mod pull;
mod retention;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::time::Duration;

use runyard_devices::{DeviceManager, HealthStatus};
use runyard_proto::v1::HostCheck;
use runyard_runtime::container::{
    ContainerEngine, ContainerStartCheck, EngineUnavailable, ImagePullError, LocalImageCache,
};
use runyard_support::error_chain;
use runyard_transport::task::blocking;
use runyard_types::ImageRef;
use tokio::sync::watch;

pub(crate) use digest_lookup::handle_digest_request;
pub(crate) use image_usage::{ImageTracker, ImageUsage};
pub(crate) use pull::{NodeWorkers, PullRequester};
pub(crate) use retention::hold_kept_images;

use crate::fault::WorkerFailure;

/// The name of this check in `runyard doctor`.
const NAME: &str = "containers";

/// How long agent startup waits for the engine probe, since an engine may hang.
pub(crate) const FIRST_PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between probes while no engine is available.
const PROBE_INTERVAL: Duration = Duration::from_secs(30);

/// Receives the result of an engine probe.
type EngineProbe = mpsc::Receiver<Result<ContainerEngine, EngineUnavailable>>;

/// Manages this node's container engine (podman or docker).
#[derive(Debug)]
pub(crate) struct ContainerManager {
    /// The result of the latest probe. Watchers are notified when an engine becomes available or breaks.
    engine: watch::Sender<Result<ContainerEngine, EngineUnavailable>>,
    /// The startup probe, until its result has been received.
    first_probe: Mutex<Option<EngineProbe>>,
    /// Held during [`Self::find_fault`], because concurrent checks could remove each other's image.
    fault_check: Mutex<()>,
    /// The images that stages have requested, each with whether it was present then. A task holds
    /// an image's lock while pulling it.
    images: Mutex<BTreeMap<ImageRef, Arc<tokio::sync::Mutex<bool>>>>,
    /// Resolves image names to digests on this node.
    digests: LocalImageCache,
}

impl ContainerManager {
    /// Probes for an engine. Blocks.
    pub(crate) fn probe() -> Self {
        let first_probe = None;
        Self::new(ContainerEngine::find(), first_probe)
    }

    fn new(
        engine: Result<ContainerEngine, EngineUnavailable>,
        first_probe: Option<EngineProbe>,
    ) -> Self {
        Self {
            engine: watch::Sender::new(engine),
            first_probe: Mutex::new(first_probe),
            fault_check: Mutex::default(),
            images: Mutex::default(),
            digests: LocalImageCache::default(),
        }
    }

    /// Starts probing on a background thread. [`Self::wait_for_first_probe`] collects the result.
    pub(crate) fn start_probe() -> Self {
        let (sender, receiver) = mpsc::channel();
        // The receiver may have been dropped.
        std::thread::spawn(move || drop(sender.send(ContainerEngine::find())));

        let reason = "no response yet".to_owned();
        Self::new(
            Err(EngineUnavailable::Broken { program: "podman or docker".to_owned(), reason }),
            Some(receiver),
        )
    }

    /// Waits up to `timeout` for the startup probe, if it is still pending. Blocks.
    pub(crate) fn wait_for_first_probe(&self, timeout: Duration) {
        let mut first_probe = self.first_probe.lock().unwrap_or_else(PoisonError::into_inner);
        let result = first_probe.as_ref().and_then(|probe| probe.recv_timeout(timeout).ok());
        if let Some(result) = result {
            *first_probe = None;
            self.record_probe(result);
        }
    }

    fn record_probe(&self, result: Result<ContainerEngine, EngineUnavailable>) {
        match &result {
            result if *result == *self.engine.borrow() => {}
            Ok(engine) => tracing::info!(engine = engine.describe(), "containers"),
            Err(EngineUnavailable::Absent | EngineUnavailable::Disabled) => {}
            Err(error) => tracing::warn!(%error, "container engine unavailable"),
        }

        self.engine.send_if_modified(|current| {
            let previous = std::mem::replace(current, result);
            previous.is_ok() || current.is_ok()
        });
    }

    /// Checks the engine after a container did not start, and describes its fault if it has one. The
    /// node then offers no engine until [`poll_for_engine`] finds it repaired. Blocks.
    pub(crate) fn find_fault(&self) -> Option<String> {
        let _guard = self.fault_check.lock().unwrap_or_else(PoisonError::into_inner);
        let engine = self.engine.borrow().clone();
        match engine.and_then(|engine| engine.check_without_image()) {
            Err(fault @ EngineUnavailable::StartsNoContainer(_)) => {
                self.record_probe(Err(fault.clone()));
                Some(fault.to_string())
            }
            _ => None,
        }
    }

    /// Probes again if there is no working engine. Blocks.
    fn probe_if_unavailable(&self) {
        let current = self.engine.borrow().clone();
        match current {
            Ok(_) => {}
            // Such an engine may well answer queries, so it must pass the check that it failed.
            Err(EngineUnavailable::StartsNoContainer(_)) => {
                if let Ok(engine) = ContainerEngine::find() {
                    self.record_probe(engine.check_without_image().map(|()| engine));
                }
            }
            Err(_) => self.record_probe(ContainerEngine::find()),
        }
    }

    /// Returns a receiver that is notified when an engine becomes available, breaks or changes.
    pub(crate) fn changes(&self) -> watch::Receiver<Result<ContainerEngine, EngineUnavailable>> {
        self.engine.subscribe()
    }

    /// Returns the engine name reported to the scheduler, or an empty string if there is no engine.
    pub(crate) fn engine_name(&self) -> String {
        self.engine.borrow().as_ref().map(ContainerEngine::name_and_version).unwrap_or_default()
    }

    /// Returns a description of the engine for users.
    pub(crate) fn describe(&self) -> String {
        match &*self.engine.borrow() {
            Ok(engine) => engine.describe(),
            Err(error) => format!("none: {error}"),
        }
    }

    pub(crate) fn engine(&self) -> Result<ContainerEngine, WorkerFailure> {
        let engine = self.engine.borrow().clone();
        engine.map_err(|error| {
            WorkerFailure::system_error(format!("containers are unavailable on this node: {error}"))
        })
    }

    /// Like `engine`, but first waits for the startup probe, which an agent that adopted workers
    /// has barely waited for. Blocks.
    fn wait_for_engine(&self) -> Result<ContainerEngine, WorkerFailure> {
        self.wait_for_first_probe(PROBE_INTERVAL);
        self.engine()
    }

    /// Runs the `containers` check of `runyard doctor`, for a host with `devices` if they are
    /// known. Blocks.
    pub(crate) fn check(&self, devices: Option<&DeviceManager>) -> HostCheck {
        let current = self.engine.borrow().clone();
        match current {
            Ok(engine) => {
                let inventory = devices.into_iter().flat_map(DeviceManager::inventory);
                let usable = inventory.filter(|device| {
                    !device.simulated
                        && !device.is_mig_enabled
                        && !matches!(device.health, HealthStatus::Faulty(_))
                });
                let gpus: Vec<String> = usable.map(|device| device.uuid).collect();
                summarize_check(&engine, engine.check_start(&gpus), gpus.len())
            }
            Err(error @ (EngineUnavailable::Absent | EngineUnavailable::Disabled)) => {
                HostCheck::ok(NAME, format!("none: {error}; only stages with `image:` need one"))
            }
            Err(error @ EngineUnavailable::StartsNoContainer(_)) => HostCheck::warn(
                NAME,
                error.to_string(),
                "make the engine's `run` work as the agent's user; the agent tests it every 30 s",
            ),
            Err(error @ EngineUnavailable::Broken { .. }) => HostCheck::warn(
                NAME,
                error.to_string(),
                "if stages use `image:`, check that `podman info` works as the agent's user",
            ),
        }
    }
}

/// Reports what a working engine still lacks, given the attempt to start a container with `gpus`
/// GPUs.
fn summarize_check(engine: &ContainerEngine, start: ContainerStartCheck, gpus: usize) -> HostCheck {
    let mut summary = engine.describe();
    let mut remedies = Vec::new();

    match (start.started, gpus) {
        (true, 0) => summary.push_str("; a test container started"),
        (true, _) => summary.push_str(&format!("; a test container started with {gpus} GPU(s)")),
        (false, _) if start.problems.is_empty() => summary.push_str("; no image to test it with"),
        (false, _) => {}
    }

    for finding in start.problems {
        // The engine's description already has the problems that need no container to find.
        if !summary.contains(&finding.problem) {
            summary.push_str(&format!("; {}", finding.problem));
        }
        remedies.push(finding.remedy);
    }

    if remedies.is_empty() {
        HostCheck::ok(NAME, summary)
    } else {
        HostCheck::warn(NAME, summary, remedies.join("; "))
    }
}

fn pull_failure(error: &ImagePullError) -> WorkerFailure {
    if error.is_user_error() {
        WorkerFailure::user_failure(error_chain(error))
    } else {
        WorkerFailure::system_error_from(error)
    }
}

/// Probes repeatedly while no engine is available: it may be installed or repaired later, or be
/// slow to respond.
pub(crate) async fn poll_for_engine(containers: Arc<ContainerManager>) {
    let manager = containers.clone();
    // A probe that was too slow for startup may finish shortly.
    let _ = blocking(move || manager.wait_for_first_probe(PROBE_INTERVAL)).await;

    loop {
        tokio::time::sleep(PROBE_INTERVAL).await;
        let manager = containers.clone();
        let _ = blocking(move || manager.probe_if_unavailable()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn container_stage_waits_only_for_first_engine_probe() {
        // Without capacity, the result is sent only while the receiver waits for it.
        let (tell, found) = mpsc::sync_channel(0);
        let why = "no response yet".to_owned();
        let unseen = EngineUnavailable::Broken { program: "podman".to_owned(), reason: why };
        let containers = ContainerManager::new(Err(unseen), Some(found));
        let engine =
            ContainerEngine::from_command(&["/usr/bin/podman".into()]).expect("it is named so");
        containers.engine().expect_err("nobody has looked");
        let probed_engine = engine.clone();
        let slow = std::thread::spawn(move || {
            runyard_testkit::wait_for("the stage to wait", PROBE_INTERVAL, || {
                tell.try_send(Ok(probed_engine.clone())).map_err(|error| error.to_string())
            });
        });
        assert_eq!(containers.wait_for_engine(), Ok(engine));
        slow.join().expect("it was waited for");
        let none = ContainerManager::new(Err(EngineUnavailable::Absent), None);
        none.wait_for_engine().expect_err("there is none, and nobody looks");
    }
}
