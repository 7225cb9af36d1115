//! Keeps a deployment closed after a restore has made the cluster forget its API keys.
//!
//! The keys last required are in `keys.json` in the gateway's state directory. Unlike the stored
//! routes, they outlive a reboot and the deployment's absence.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use runyard_types::{DeploymentName, ProjectName};
use serde::{Deserialize, Serialize};

use crate::route::{Route, RouteKey, qualified_name};

pub(crate) const FILE: &str = "keys.json";

/// The fields of a deployment's last route that required a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct RequiredKeys {
    keys: Vec<RouteKey>,
    generation: u64,
    keys_disabled_index: u64,
    /// A later route was open although no user had opened it.
    is_kept: bool,
}

/// The required keys by `NAME@PROJECT`.
type KeyFile = BTreeMap<String, RequiredKeys>;

#[derive(Debug)]
pub(crate) struct KeyStore {
    path: PathBuf,
    current: Mutex<KeyFile>,
    written: Mutex<KeyFile>,
}

impl KeyStore {
    /// Loads the file at `path`, which need not exist.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let contents = match fs_err::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => KeyFile::new(),
            bytes => serde_json::from_slice(&bytes?)?,
        };
        let written = Mutex::new(contents.clone());
        Ok(Self { path: path.to_owned(), current: Mutex::new(contents), written })
    }

    /// Records the keys that a route requires. Returns the route to serve, which has the earlier keys
    /// if it lost them without a user's decision.
    pub(crate) fn apply(&self, route: &Route) -> Route {
        let name = qualified_name(&route.project, &route.deployment);
        let Route { generation, keys_disabled_index, .. } = *route;
        let mut current = lock(&self.current);

        if route.requires_key && !route.is_open_on_loopback {
            let keys = route.keys.iter().filter(|key| !key.covers_project).cloned().collect();
            current.insert(
                name,
                RequiredKeys { keys, generation, keys_disabled_index, is_kept: false },
            );
        } else if let Some(last) = current.get_mut(&name) {
            // Within a generation, only a user can open a deployment.
            if generation != last.generation && keys_disabled_index <= last.keys_disabled_index {
                if !std::mem::replace(&mut last.is_kept, true) {
                    tracing::warn!(deployment = name, "keeping API keys that a restore has lost");
                }
                // Such a route has only the keys of its project and of runs.
                let keys = [&last.keys[..], &route.keys[..]].concat();
                return Route {
                    requires_key: true,
                    is_open_on_loopback: false,
                    keys,
                    ..route.clone()
                };
            }
            current.remove(&name);
        }
        route.clone()
    }

    pub(crate) fn keeps_keys(&self, project: &ProjectName, deployment: &DeploymentName) -> bool {
        lock(&self.current).get(&qualified_name(project, deployment)).is_some_and(|it| it.is_kept)
    }

    /// Writes pending changes durably. Blocks.
    pub(crate) fn write(&self) -> io::Result<()> {
        let mut written = lock(&self.written);
        let current = lock(&self.current).clone();
        if current != *written {
            let bytes = serde_json::to_vec(&current)?;
            let temporary = self.path.with_extension("json.new");
            runyard_support::write_atomically(&self.path, &temporary, 0o600, |file| {
                file.write_all(&bytes)
            })?;
            *written = current;
        }
        Ok(())
    }
}

fn lock(file: &Mutex<KeyFile>) -> MutexGuard<'_, KeyFile> {
    file.lock().unwrap_or_else(PoisonError::into_inner)
}
