//! The node's container engine (podman or docker): detection, image pulls and image usage.

mod digest_lookup;
mod image_usage;
mod pull;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::time::Duration;

use runyard_devices::DeviceManager;
use runyard_proto::v1::HostCheck;
use runyard_runtime::container::{
    ContainerEngine, EngineUnavailable, ImagePullError, LocalImageCache, VulnerableRuntime, cdi,
};
use runyard_types::ImageRef;
use tokio::sync::watch;

pub(crate) use digest_lookup::handle_digest_request;
pub(crate) use image_usage::{ImageTracker, ImageUsage};
pub(crate) use pull::PullRequester;

use crate::fault::{WorkerFailure, blocking, chain};

/// What the doctor calls its check.
const NAME: &str = "containers";

/// An engine may hang. The agent's start waits no longer for what it says.
pub(crate) const FIRST_PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// Between looks whether there is an engine by now.
const PROBE_INTERVAL: Duration = Duration::from_secs(30);

/// Says what a look has found.
type EngineProbe = mpsc::Receiver<Result<ContainerEngine, EngineUnavailable>>;

/// The podman or docker of this node.
#[derive(Debug)]
pub(crate) struct ContainerManager {
    /// What was found last. Whoever watches it is told when there is an engine at last.
    engine: watch::Sender<Result<ContainerEngine, EngineUnavailable>>,
    /// The look that began with the agent, until it is done.
    first: Mutex<Option<EngineProbe>>,
    /// Images that stages have asked for; true: it was here then. Who gets one holds its lock.
    images: Mutex<BTreeMap<ImageRef, Arc<tokio::sync::Mutex<bool>>>>,
    /// What names mean here.
    names: LocalImageCache,
}

impl ContainerManager {
    /// Looks what there is. Blocks.
    pub(crate) fn find() -> Self {
        Self::of(ContainerEngine::find(), None)
    }

    fn of(engine: Result<ContainerEngine, EngineUnavailable>, first: Option<EngineProbe>) -> Self {
        Self {
            engine: watch::Sender::new(engine),
            first: Mutex::new(first),
            images: Mutex::default(),
            names: LocalImageCache::default(),
        }
    }

    /// Has a thread look; [`Self::wait_for_first_probe`] takes what it finds.
    pub(crate) fn begin() -> Self {
        let (tell, found) = mpsc::channel();
        // Nobody may wait for it any more.
        std::thread::spawn(move || drop(tell.send(ContainerEngine::find())));
        let why = "it has not answered yet".to_owned();
        Self::of(
            Err(EngineUnavailable::Broken { program: "podman or docker".to_owned(), why }),
            Some(found),
        )
    }

    /// Waits for the look that began with the agent, if it is not done. Blocks.
    pub(crate) fn wait_for_first_probe(&self, within: Duration) {
        let mut first = self.first.lock().unwrap_or_else(PoisonError::into_inner);
        let found = first.as_ref().and_then(|found| found.recv_timeout(within).ok());
        if let Some(found) = found {
            *first = None;
            self.take(found);
        }
    }

    fn take(&self, found: Result<ContainerEngine, EngineUnavailable>) {
        match &found {
            found if *found == *self.engine.borrow() => {}
            Ok(engine) => tracing::info!(engine = engine.describe(), "containers"),
            Err(EngineUnavailable::Absent) => {}
            Err(error) => tracing::warn!(%error, "no containers"),
        }
        self.engine.send_if_modified(|known| {
            *known = found;
            known.is_ok()
        });
    }

    /// Changes when an engine was found that was not there before, or is known for something else.
    pub(crate) fn changes(&self) -> watch::Receiver<Result<ContainerEngine, EngineUnavailable>> {
        self.engine.subscribe()
    }

    /// What the scheduler is told; empty where there are no containers.
    pub(crate) fn name(&self) -> String {
        self.engine.borrow().as_ref().map(ContainerEngine::name).unwrap_or_default()
    }

    /// What people are told.
    pub(crate) fn describe(&self) -> String {
        match &*self.engine.borrow() {
            Ok(engine) => engine.describe(),
            Err(error) => format!("none: {error}"),
        }
    }

    pub(crate) fn engine(&self) -> Result<ContainerEngine, WorkerFailure> {
        let engine = self.engine.borrow().clone();
        engine.map_err(|error| WorkerFailure::error(format!("no containers here: {error}")))
    }

    /// The same for who can't do without: an agent that found workers has hardly waited for it. Blocks.
    fn awaited(&self) -> Result<ContainerEngine, WorkerFailure> {
        self.wait_for_first_probe(PROBE_INTERVAL);
        self.engine()
    }

    /// For the doctor, of a host with these devices, if they are known. What was upgraded since the last look counts. Blocks.
    pub(crate) fn check(&self, devices: Option<&DeviceManager>) -> HostCheck {
        let known = self.engine.borrow().clone();
        let now = known.map(ContainerEngine::looked_through);
        self.engine.send_if_modified(|known| {
            let is_news = now.is_ok() && *known != now;
            if is_news {
                known.clone_from(&now);
            }
            is_news
        });
        match now {
            Ok(engine) => {
                let mut all = devices.into_iter().flat_map(DeviceManager::inventory);
                check_engine(&engine, all.any(|device| !device.simulated), &cdi::FOLDERS)
            }
            Err(error @ EngineUnavailable::Absent) => {
                HostCheck::ok(NAME, format!("none: {error}; only stages with `image:` need one"))
            }
            Err(error @ EngineUnavailable::Broken { .. }) => HostCheck::warn(
                NAME,
                error.to_string(),
                "see that `podman info` works as the agent's user, where stages have `image:`",
            ),
        }
    }
}

/// What an engine that works still needs. Real GPUs it can give to containers only by a specification in one of `cdi_folders`.
fn check_engine(engine: &ContainerEngine, has_gpus: bool, cdi_folders: &[&str]) -> HostCheck {
    let mut found = engine.describe();
    let mut remedies: Vec<String> =
        engine.vulnerable_runtimes().iter().map(VulnerableRuntime::remedy).collect();
    if has_gpus && !cdi::describes_gpus(cdi_folders) {
        let (kind, folders) = (cdi::GPU_KIND, cdi_folders.join(" or "));
        found.push_str(&format!("; without GPUs: no CDI specification of {kind} is in {folders}"));
        let generate = "nvidia-ctk cdi generate --output=/etc/cdi/nvidia.yaml";
        remedies.push(format!("`{generate}` as root, where stages with `image:` have GPUs"));
    }
    match remedies.is_empty() {
        true => HostCheck::ok(NAME, found),
        false => HostCheck::warn(NAME, found, remedies.join("; ")),
    }
}

fn fault(error: &ImagePullError) -> WorkerFailure {
    match error.is_users() {
        true => WorkerFailure::failure(chain(error)),
        false => WorkerFailure::caused(error),
    }
}

/// Looks again while nothing runs containers here: an engine may be installed, repaired, or slow.
pub(crate) async fn poll_for_engine(containers: Arc<ContainerManager>) {
    let probing = containers.clone();
    // One that was too slow for the start may be here in a moment.
    let first = blocking(move || {
        probing.wait_for_first_probe(PROBE_INTERVAL);
        Ok(())
    });
    let _ = first.await;
    while containers.engine.borrow().is_err() {
        tokio::time::sleep(PROBE_INTERVAL).await;
        if let Ok(found) = blocking(|| Ok(ContainerEngine::find())).await {
            containers.take(found);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gpus_that_no_container_could_get_are_told_of_with_the_command_that_helps() {
        let engine =
            ContainerEngine::of_command(&["/usr/bin/podman".into()]).expect("it is named so");
        let dir = tempfile::tempdir().expect("a folder");
        let folder = dir.path().to_str().expect("text");
        let check = |has_gpus| check_engine(&engine, has_gpus, &[folder]);
        assert_eq!(check(false).state, "ok");
        let HostCheck { state, found, remedy, .. } = check(true);
        assert_eq!(state, "warn");
        assert!(found.contains("no CDI specification") && found.contains(folder), "{found}");
        assert!(
            remedy.contains("`nvidia-ctk cdi generate --output=/etc/cdi/nvidia.yaml`"),
            "{remedy}"
        );
        fs_err::write(dir.path().join("nvidia.yaml"), "kind: nvidia.com/gpu\n").expect("written");
        assert_eq!(check(true).state, "ok");
    }

    #[test]
    fn a_stage_that_needs_an_engine_waits_for_the_first_look_and_only_for_that() {
        let (tell, found) = mpsc::channel();
        let why = "it has not answered yet".to_owned();
        let unseen = EngineUnavailable::Broken { program: "podman".to_owned(), why };
        let containers = ContainerManager::of(Err(unseen), Some(found));
        let engine =
            ContainerEngine::of_command(&["/usr/bin/podman".into()]).expect("it is named so");
        containers.engine().expect_err("nobody has looked");
        let one = engine.clone();
        let slow = std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(50));
            tell.send(Ok(one)).is_ok()
        });
        assert_eq!(containers.awaited(), Ok(engine));
        assert!(slow.join().expect("no panic"), "it was waited for");
        let none = ContainerManager::of(Err(EngineUnavailable::Absent), None);
        none.awaited().expect_err("there is none, and nobody looks");
    }
}
