//! What runs containers on this node, and the images that it has.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::time::{Duration, Instant};

use runyard_devices::Devices;
use runyard_proto::agent::agent_client::AgentClient;
use runyard_proto::agent::{Phase, SurveyReport, SurveyRequest};
use runyard_proto::v1::HostCheck;
use runyard_runtime::State;
use runyard_runtime::container::{Engine, ImageError, Leak, Names, NoEngine, Program, cdi};
use runyard_types::ImageRef;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::shared::{Job, Shared, shim_at};
use crate::worker::{Fault, blocking, chain};

/// What the doctor calls its check.
const NAME: &str = "containers";

/// A pull says so many times a second, at most, how far it is.
const TELL_EVERY: Duration = Duration::from_millis(300);
/// How often the coordinator is told that a registry has not answered yet.
const WAIT_TOLD_EVERY: Duration = Duration::from_secs(2);

/// An engine may hang. The agent's start waits no longer for what it says.
pub(crate) const FIRST_LOOK_WITHIN: Duration = Duration::from_secs(5);
/// Between looks whether there is an engine by now.
const LOOK_AGAIN: Duration = Duration::from_secs(30);

/// Says what a look has found.
type Looking = mpsc::Receiver<Result<Engine, NoEngine>>;

/// The podman or docker of this node.
#[derive(Debug)]
pub(crate) struct Containers {
    /// What was found last. Whoever watches it is told when there is an engine at last.
    engine: watch::Sender<Result<Engine, NoEngine>>,
    /// The look that began with the agent, until it is done.
    first: Mutex<Option<Looking>>,
    /// Images that stages have asked for; true: it was here then. Who gets one holds its lock.
    images: Mutex<BTreeMap<ImageRef, Arc<tokio::sync::Mutex<bool>>>>,
    /// What names mean here.
    names: Names,
}

impl Containers {
    /// Looks what there is. Blocks.
    pub(crate) fn find() -> Self {
        Self::of(Engine::find(), None)
    }

    fn of(engine: Result<Engine, NoEngine>, first: Option<Looking>) -> Self {
        Self {
            engine: watch::Sender::new(engine),
            first: Mutex::new(first),
            images: Mutex::default(),
            names: Names::default(),
        }
    }

    /// Has a thread look; [`Self::first_look`] takes what it finds.
    pub(crate) fn begin() -> Self {
        let (tell, found) = mpsc::channel();
        // Nobody may wait for it any more.
        std::thread::spawn(move || drop(tell.send(Engine::find())));
        let why = "it has not answered yet".to_owned();
        Self::of(Err(NoEngine::Broken { program: "podman or docker".to_owned(), why }), Some(found))
    }

    /// Waits for the look that began with the agent, if it is not done. Blocks.
    pub(crate) fn first_look(&self, within: Duration) {
        let mut first = self.first.lock().unwrap_or_else(PoisonError::into_inner);
        let found = first.as_ref().and_then(|found| found.recv_timeout(within).ok());
        if let Some(found) = found {
            *first = None;
            self.take(found);
        }
    }

    fn take(&self, found: Result<Engine, NoEngine>) {
        match &found {
            found if *found == *self.engine.borrow() => {}
            Ok(engine) => tracing::info!(engine = engine.describe(), "containers"),
            Err(NoEngine::Absent) => {}
            Err(error) => tracing::warn!(%error, "no containers"),
        }
        self.engine.send_if_modified(|known| {
            *known = found;
            known.is_ok()
        });
    }

    /// Changes when an engine was found that was not there before, or is known for something else.
    pub(crate) fn changes(&self) -> watch::Receiver<Result<Engine, NoEngine>> {
        self.engine.subscribe()
    }

    /// What the scheduler is told; empty where there are no containers.
    pub(crate) fn name(&self) -> String {
        self.engine.borrow().as_ref().map(Engine::name).unwrap_or_default()
    }

    /// What people are told.
    pub(crate) fn describe(&self) -> String {
        match &*self.engine.borrow() {
            Ok(engine) => engine.describe(),
            Err(error) => format!("none: {error}"),
        }
    }

    pub(crate) fn engine(&self) -> Result<Engine, Fault> {
        let engine = self.engine.borrow().clone();
        engine.map_err(|error| Fault::error(format!("no containers here: {error}")))
    }

    /// The same for who can't do without: an agent that found workers has hardly waited for it. Blocks.
    fn awaited(&self) -> Result<Engine, Fault> {
        self.first_look(LOOK_AGAIN);
        self.engine()
    }

    /// For the doctor, of a host with these devices, if they are known. What was upgraded since the last look counts. Blocks.
    pub(crate) fn check(&self, devices: Option<&Devices>) -> HostCheck {
        let known = self.engine.borrow().clone();
        let now = known.map(Engine::looked_through);
        self.engine.send_if_modified(|known| {
            let is_news = now.is_ok() && *known != now;
            if is_news {
                known.clone_from(&now);
            }
            is_news
        });
        match now {
            Ok(engine) => {
                let mut all = devices.into_iter().flat_map(Devices::inventory);
                check_engine(&engine, all.any(|device| !device.simulated), &cdi::FOLDERS)
            }
            Err(error @ NoEngine::Absent) => {
                HostCheck::ok(NAME, format!("none: {error}; only stages with `image:` need one"))
            }
            Err(error @ NoEngine::Broken { .. }) => HostCheck::warn(
                NAME,
                error.to_string(),
                "see that `podman info` works as the agent's user, where stages have `image:`",
            ),
        }
    }

    /// Sees to it that an image is here. Stages that want the same one wait for one pull.
    pub(crate) async fn get(
        &self,
        shared: &Arc<Shared>,
        job: &Arc<Job>,
        image: &ImageRef,
    ) -> Result<(), Fault> {
        let engine = match self.engine() {
            Ok(engine) => engine,
            Err(_) => {
                let agent = shared.clone();
                blocking(move || agent.containers.awaited()).await?
            }
        };
        let place = {
            let mut images = self.images.lock().unwrap_or_else(PoisonError::into_inner);
            images.entry(image.clone()).or_default().clone()
        };
        let mut is_here = match place.clone().try_lock_owned() {
            Ok(free) => free,
            Err(_) => {
                tell(shared, job, format!("waits for the image {image}, which another stage gets"));
                place.lock_owned().await
            }
        };
        shared.images.note(image);
        // One that was removed since is fetched by the start of the container.
        if *is_here {
            return Ok(());
        }
        let (agent, one, image) = (shared.clone(), job.clone(), image.clone());
        // The lock goes with the pull: it may outlast who waits for it.
        blocking(move || {
            if !engine.has_image(&image) {
                pull(&engine, &agent, &one, &image)?;
            }
            *is_here = true;
            // Again: who looked meanwhile has heard that it is not here.
            agent.images.note(&image);
            Ok(())
        })
        .await
    }
}

/// What an engine that works still needs. Real GPUs it can give to containers only by a specification in one of `cdi_folders`.
fn check_engine(engine: &Engine, has_gpus: bool, cdi_folders: &[&str]) -> HostCheck {
    let mut found = engine.describe();
    let mut remedies: Vec<String> = engine.leaks().iter().map(Leak::remedy).collect();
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

/// What an image runs by itself, which [`Containers::get`] has seen to.
pub(crate) async fn program(
    shared: &Arc<Shared>,
    job: &Arc<Job>,
    image: &ImageRef,
) -> Result<Program, Fault> {
    let engine = shared.containers.engine()?;
    let (agent, one, image) = (shared.clone(), job.clone(), image.clone());
    blocking(move || {
        // It may have been removed since it was got.
        if !engine.has_image(&image) {
            pull(&engine, &agent, &one, &image)?;
        }
        let program = engine.program_of(&image).map_err(|error| fault(&error))?;
        match program.argv.is_empty() {
            true => Err(Fault::failure(format!(
                "the image {image} has no command of its own; say by `run:` how its server starts"
            ))),
            false => Ok(program),
        }
    })
    .await
}

fn pull(engine: &Engine, shared: &Shared, job: &Job, image: &ImageRef) -> Result<(), Fault> {
    let mut told: Option<Instant> = None;
    tell(shared, job, format!("getting the image {image}"));
    let pulled = engine.pull(image, |line| {
        if !line.trim().is_empty() && told.is_none_or(|at| at.elapsed() >= TELL_EVERY) {
            told = Some(Instant::now());
            let line: String = line.chars().take(200).collect();
            tell(shared, job, format!("getting the image {image}: {line}"));
        }
        match job.cancel.is_cancelled() {
            true => ControlFlow::Break(()),
            false => ControlFlow::Continue(()),
        }
    });
    pulled.map_err(|error| fault(&error))
}

fn fault(error: &ImageError) -> Fault {
    match error.is_users() {
        true => Fault::failure(chain(error)),
        false => Fault::caused(error),
    }
}

fn tell(shared: &Shared, job: &Job, detail: String) {
    shared.board.now(&job.key, |report| {
        report.phase = Phase::Preparing as i32;
        report.detail = detail;
    });
}

/// Tells the coordinator which image a name means now.
pub(crate) async fn answer(shared: &Arc<Shared>, request: SurveyRequest) {
    let (agent, name) = (shared.clone(), request.image.clone());
    // Cancelled when this ends, whatever way: docker may be getting the whole image for it.
    let over = CancellationToken::new();
    let _ends = over.clone().drop_guard();
    let looked = blocking(move || {
        let image = ImageRef::parse(&name).map_err(|error| Fault::failure(error.to_string()))?;
        let log = |_: &str| match over.is_cancelled() {
            true => ControlFlow::Break(()),
            false => ControlFlow::Continue(()),
        };
        let containers = &agent.containers;
        Ok(containers.names.digest(&containers.engine()?, &image, log))
    });
    // Every node finds the same in a registry; what was built on a node is its own.
    let is_shared =
        ImageRef::parse(&request.image).is_ok_and(|image| image.registry() != "localhost");
    let mut looked = std::pin::pin!(looked);
    let mut client = AgentClient::new(shared.channels.calls());
    loop {
        let answer = tokio::time::timeout(WAIT_TOLD_EVERY, &mut looked).await.ok();
        let is_over = answer.is_some();
        let mut report = SurveyReport {
            ticket: request.ticket.clone(),
            shared: is_shared,
            ..SurveyReport::default()
        };
        match answer {
            None => {}
            Some(Ok(Ok(digest))) => report.digest = digest.to_string(),
            Some(Ok(Err(error))) => {
                (report.refused, report.passing) = (fault(&error).reason, !error.is_final());
            }
            Some(Err(fault)) => (report.refused, report.passing) = (fault.reason, true),
        }
        match client.surveyed(report).await {
            Ok(done) if !is_over && !done.get_ref().unwanted => {}
            Ok(_) => return,
            Err(status) => {
                // Whoever leads next asks anew.
                tracing::debug!(%status, "nobody took which image a name means");
                return;
            }
        }
    }
}

/// Looks again while nothing runs containers here: an engine may be installed, repaired, or slow.
pub(crate) async fn keep_looking(shared: Arc<Shared>) {
    let agent = shared.clone();
    // One that was too slow for the start may be here in a moment.
    let first = blocking(move || {
        agent.containers.first_look(LOOK_AGAIN);
        Ok(())
    });
    let _ = first.await;
    while shared.containers.engine.borrow().is_err() {
        tokio::time::sleep(LOOK_AGAIN).await;
        if let Ok(found) = blocking(|| Ok(Engine::find())).await {
            shared.containers.take(found);
        }
    }
}

/// Removes containers of this agent whose worker is gone: a client or an agent was killed at the wrong moment. Whoever
/// watches a worker removes its own.
pub(crate) async fn remove_strays(shared: Arc<Shared>) {
    // Another than the one in use may have been so before.
    for engine in Engine::all() {
        let agent = shared.clone();
        let removed = blocking(move || {
            let all = engine.containers_of(&agent.agent).map_err(|error| Fault::caused(&error))?;
            for uid in all.into_iter().filter(|uid| !agent.watches(uid) && !may_live(&agent, uid)) {
                tracing::info!(uid, "a container that no worker has; removed");
                engine.remove(&uid).map_err(|error| Fault::caused(&error))?;
            }
            Ok(())
        });
        if let Err(fault) = removed.await {
            tracing::warn!(reason = fault.reason, "containers that no worker has may be left");
        }
    }
}

/// Whether a worker of this name is here, or can't be looked at.
fn may_live(shared: &Shared, uid: &str) -> bool {
    let shim = shim_at(&shared.paths.workers().join(uid));
    match shim.and_then(|shim| shim.map(|one| one.state()).transpose()) {
        Ok(None | Some(State::Released)) => false,
        Ok(Some(_)) | Err(_) => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gpus_that_no_container_could_get_are_told_of_with_the_command_that_helps() {
        let engine = Engine::of_command(&["/usr/bin/podman".into()]).expect("it is named so");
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
        let unseen = NoEngine::Broken { program: "podman".to_owned(), why };
        let containers = Containers::of(Err(unseen), Some(found));
        let engine = Engine::of_command(&["/usr/bin/podman".into()]).expect("it is named so");
        containers.engine().expect_err("nobody has looked");
        let one = engine.clone();
        let slow = std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(50));
            tell.send(Ok(one)).is_ok()
        });
        assert_eq!(containers.awaited(), Ok(engine));
        assert!(slow.join().expect("no panic"), "it was waited for");
        let none = Containers::of(Err(NoEngine::Absent), None);
        none.awaited().expect_err("there is none, and nobody looks");
    }
}
