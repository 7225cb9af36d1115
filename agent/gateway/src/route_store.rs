//! Keeps the routes across restarts, in `routes.json` in the gateway's state directory.
//!
//! A port does not identify a replica, so stored routes are used only while no other process is
//! likely to have taken a port: in the same boot, and soon after the previous gateway ran. The
//! file's modification time says when that was.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use fs_err as fs;
use runyard_types::{DeploymentName, ProjectName};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::key_store;
use crate::route::{Replica, Route, qualified_name};

const FILE: &str = "routes.json";
/// Interval at which a running gateway renews the file's modification time.
pub(crate) const RENEWAL_INTERVAL: Duration = Duration::from_secs(15);
const AGE_MAX: Duration = Duration::from_secs(300);
/// Limits on the number of a deployment's gRPC targets and on their length, because clients choose
/// them.
const GRPC_TARGETS_MAX: usize = 256;
const GRPC_TARGET_BYTES_MAX: usize = 512;

#[derive(Debug, Default, Serialize, Deserialize)]
struct RouteFile {
    boot_id: String,
    /// `None` until the gateway has routes.
    routes: Option<Vec<Route>>,
    /// The routed attempts that have passed their warm-up.
    warm: BTreeSet<Replica>,
    /// For each routed `NAME@PROJECT`, the `HOST/SERVICE` of the gRPC calls that it has answered
    /// although they named no deployment. Unlike the routes, these targets do not expire.
    #[serde(default)]
    grpc_targets: BTreeMap<String, BTreeSet<String>>,
}

#[derive(Debug)]
pub(crate) struct RouteStore {
    path: PathBuf,
    state: Mutex<RouteStoreState>,
    pub(crate) wake_writer: Notify,
}

#[derive(Debug)]
struct RouteStoreState {
    contents: RouteFile,
    is_written: bool,
}

/// Removes the routes and API keys that a gateway has stored in `state_dir`, if there are any.
///
/// # Errors
/// Fails if a file cannot be removed.
pub fn remove_stored_routes(state_dir: &Path) -> io::Result<()> {
    [FILE, key_store::FILE].into_iter().try_for_each(|file| {
        match fs::remove_file(state_dir.join(file)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    })
}

impl RouteStore {
    /// Loads the file. If it is unreadable, it is ignored: a coordinator sends the routes again.
    pub(crate) fn open(folder: &Path, boot_id: &str) -> Self {
        let path = folder.join(FILE);
        let mut contents = read(&path, boot_id).unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(%error, "failed to read stored routes; waiting for a coordinator");
            }
            RouteFile::default()
        });

        boot_id.clone_into(&mut contents.boot_id);
        let state = Mutex::new(RouteStoreState { contents, is_written: true });
        Self { path, state, wake_writer: Notify::new() }
    }

    pub(crate) fn routes(&self) -> Option<Vec<Route>> {
        self.lock().contents.routes.clone()
    }

    pub(crate) fn set_routes(&self, routes: &[Route]) {
        let mut state = self.lock();
        if state.contents.routes.as_deref() == Some(routes) {
            return;
        }

        let revisions = routes.iter().flat_map(|route| &route.revisions);
        let routed: BTreeSet<&Replica> = revisions.flat_map(|spec| &spec.replicas).collect();
        state.contents.warm.retain(|replica| routed.contains(replica));
        state.contents.grpc_targets.retain(|name, _| {
            routes.iter().any(|route| *name == qualified_name(&route.project, &route.deployment))
        });

        state.contents.routes = Some(routes.to_vec());
        state.is_written = false;
        self.wake_writer.notify_one();
    }

    /// Keeps the next gateway from starting with the current routes.
    pub(crate) fn forget_routes(&self) {
        let mut state = self.lock();
        state.contents.routes = None;
        state.is_written = false;
        self.wake_writer.notify_one();
    }

    pub(crate) fn is_warm(&self, replica: &Replica) -> bool {
        self.lock().contents.warm.contains(replica)
    }

    pub(crate) fn set_warm(&self, replica: &Replica) {
        let mut state = self.lock();
        if state.contents.warm.insert(replica.clone()) {
            state.is_written = false;
            self.wake_writer.notify_one();
        }
    }

    pub(crate) fn has_grpc_target(
        &self,
        project: &ProjectName,
        deployment: &DeploymentName,
        target: &str,
    ) -> bool {
        let name = qualified_name(project, deployment);
        self.lock().contents.grpc_targets.get(&name).is_some_and(|known| known.contains(target))
    }

    /// Records that a deployment has answered a call to `HOST/SERVICE` that named no deployment.
    pub(crate) fn add_grpc_target(
        &self,
        project: &ProjectName,
        deployment: &DeploymentName,
        target: String,
    ) {
        let name = qualified_name(project, deployment);
        let mut state = self.lock();
        let targets = state.contents.grpc_targets.entry(name).or_default();

        let fits = targets.len() < GRPC_TARGETS_MAX && target.len() <= GRPC_TARGET_BYTES_MAX;
        if fits && targets.insert(target) {
            state.is_written = false;
            self.wake_writer.notify_one();
        }
    }

    /// Writes pending changes, or else renews the file. It needs no fsync, because no route
    /// outlives a reboot.
    pub(crate) fn write(&self) -> io::Result<()> {
        let changed = {
            let mut state = self.lock();
            if state.contents.routes.is_none() && state.is_written {
                return Ok(());
            }
            let was_written = std::mem::replace(&mut state.is_written, true);
            (!was_written).then(|| serde_json::to_vec(&state.contents))
        };

        let result = match changed {
            Some(Ok(bytes)) => runyard_support::replace_file(&self.path, 0o600, &bytes),
            Some(Err(error)) => Err(error.into()),
            None => fs::File::open(&self.path)
                .and_then(|file| file.file().set_modified(SystemTime::now())),
        };
        if result.is_err() {
            self.lock().is_written = false;
            // The old contents may accept a key that has been removed since.
            let _ = fs::remove_file(&self.path);
        }
        result
    }

    fn lock(&self) -> MutexGuard<'_, RouteStoreState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Reads the file, without its routes if they may be outdated.
fn read(path: &Path, boot_id: &str) -> io::Result<RouteFile> {
    let mut contents: RouteFile = serde_json::from_slice(&fs::read(path)?)?;
    // The time lies in the future if the clock has been put back.
    let age = fs::metadata(path)?.modified()?.elapsed().unwrap_or_else(|ahead| ahead.duration());

    if boot_id.is_empty() || contents.boot_id != boot_id || age > AGE_MAX {
        tracing::info!("stored routes are from an earlier boot or too old; waiting for new ones");
        contents.routes = None;
    }
    Ok(contents)
}
