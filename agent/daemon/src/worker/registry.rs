//! The set of workers on this node, and which of them hold devices.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use runyard_proto::agent as wire;
use runyard_types::WorkerKey;
use tokio_util::sync::CancellationToken;

use super::WorkerHandle;
use super::framework_caches::uses_framework_cache;
use super::handle::unique_worker_name;
use super::watcher::WorkerWatcher;
use crate::error::AgentError;
use crate::outbox::ReportOutbox;
use crate::state_dir::AgentPaths;
use crate::worker_layout::SERVER_SUFFIX;
use crate::worker_spec;

/// The workers on this node.
#[derive(Debug)]
pub(crate) struct WorkerRegistry {
    /// Makes worker names unique among the agents of a host; see
    /// [`crate::state_dir::PersistedAgentState`].
    pub(crate) agent_id: String,
    pub(crate) watcher: WorkerWatcher,
    /// The agent's stop token, and the parent of each worker's `cancel_prepare` token.
    stop: CancellationToken,
    handles: Mutex<BTreeMap<WorkerKey, Arc<WorkerHandle>>>,
    /// The UUIDs of the devices that each worker holds, whole or in part.
    devices_by_worker: Mutex<BTreeMap<WorkerKey, BTreeSet<String>>>,
}

impl crate::containers::NodeWorkers for WorkerRegistry {
    fn by_image(&self) -> BTreeMap<String, Vec<String>> {
        self.image_users()
    }
}

impl WorkerRegistry {
    /// Creates an empty registry that watches the shim directories in `paths`.
    pub(crate) fn new(
        agent_id: String,
        paths: &AgentPaths,
        stop: CancellationToken,
    ) -> Result<Self, AgentError> {
        let watcher = WorkerWatcher::new(&paths.shim_dirs())?;
        Ok(Self {
            agent_id,
            watcher,
            stop,
            handles: Mutex::default(),
            devices_by_worker: Mutex::default(),
        })
    }

    /// Returns a worker's handle, or `None` once it has been removed.
    pub(crate) fn get(&self, key: &WorkerKey) -> Option<Arc<WorkerHandle>> {
        self.lock().get(key).cloned()
    }

    /// Registers a worker, or updates its desired spec.
    pub(crate) fn upsert_worker(
        &self,
        key: &WorkerKey,
        desired: Arc<wire::DesiredWorker>,
    ) -> Arc<WorkerHandle> {
        let mut handles = self.lock();
        if let Some(worker) = handles.get(key) {
            worker.set_desired_spec(desired);
            return worker.clone();
        }

        let unique_name = unique_worker_name(&self.agent_id, key);
        let cancel_prepare = self.stop.child_token();
        let new_handle = |name: String, desired| {
            let events = self.watcher.subscribe(&name);
            WorkerHandle::new(key.clone(), name, desired, events, cancel_prepare.clone())
        };
        let server = worker_spec::private_server(&desired)
            .map(|server| new_handle(format!("{unique_name}{SERVER_SUFFIX}"), Arc::new(server)));
        let mut worker = new_handle(unique_name, desired);
        worker.server = server.map(Arc::new);

        let worker = Arc::new(worker);
        handles.insert(key.clone(), worker.clone());
        worker
    }

    /// Returns whether a worker with this unique name is registered.
    pub(crate) fn contains_unique_name(&self, unique_name: &str) -> bool {
        with_servers(&self.lock()).any(|worker| worker.unique_name == unique_name)
    }

    /// Returns the first worker whose unique name satisfies `predicate`.
    pub(crate) fn find_by_unique_name(
        &self,
        predicate: impl Fn(&str) -> bool,
    ) -> Option<Arc<WorkerHandle>> {
        self.lock().values().find(|worker| predicate(&worker.unique_name)).cloned()
    }

    /// Returns whether any worker remains that the cluster has not finished with.
    pub(crate) fn has_workers(&self) -> bool {
        !self.lock().is_empty()
    }

    /// Returns each worker's key, with its own directory and its shim's.
    pub(crate) fn directories(&self, paths: &AgentPaths) -> Vec<(String, [PathBuf; 2])> {
        let handles = self.lock();
        let folders = |worker: &WorkerHandle| [worker.folder(paths), worker.shim_path(paths)];
        with_servers(&handles).map(|worker| (worker.key.to_string(), folders(worker))).collect()
    }

    /// Maps each Python environment key to the workers that use it.
    pub(crate) fn environment_users(&self) -> BTreeMap<String, Vec<String>> {
        let mut users: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for worker in with_servers(&self.lock()) {
            if let Some(environment) = worker.environment_key() {
                users.entry(environment).or_default().push(worker.key.to_string());
            }
        }
        users
    }

    /// Returns the workers whose large inputs are on the disk, and all adopted ones.
    pub(crate) fn workers_with_large_inputs(&self) -> Vec<WorkerKey> {
        let handles = self.lock();
        let workers = handles
            .values()
            .filter(|worker| worker.with_server().any(WorkerHandle::has_large_inputs));
        workers.map(|worker| worker.key.clone()).collect()
    }

    /// Returns the replicas that other nodes' gateways reach through a relay.
    pub(super) fn relayed_replicas(&self) -> Vec<Arc<WorkerHandle>> {
        self.lock().values().filter(|worker| worker.has_relay()).cloned().collect()
    }

    /// Returns the workers that host a shell.
    pub(super) fn shells(&self) -> Vec<Arc<WorkerHandle>> {
        self.lock().values().filter(|worker| worker.spec().shell_host.is_some()).cloned().collect()
    }

    /// Maps each container image to the workers that use it.
    pub(crate) fn image_users(&self) -> BTreeMap<String, Vec<String>> {
        let mut users: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for worker in with_servers(&self.lock()) {
            let spec = worker.spec();
            if !spec.image.is_empty() {
                users.entry(spec.image.clone()).or_default().push(worker.key.to_string());
            }
        }
        users
    }

    /// Returns the workers that use a project's framework cache.
    pub(crate) fn framework_cache_users(&self, project: &str) -> Vec<String> {
        let handles = self.lock();
        let in_project =
            handles.values().filter(|worker| worker.key.attempt.task.project.as_str() == project);
        in_project
            .filter(|worker| worker.with_server().any(|part| uses_framework_cache(&part.spec())))
            .map(|worker| worker.key.to_string())
            .collect()
    }

    /// Returns the key and unique name of each released worker that has no files left to upload.
    pub(crate) fn expirable(&self, outbox: &ReportOutbox) -> Vec<(WorkerKey, String)> {
        let mut workers: Vec<_> = self.lock().values().cloned().collect();
        workers.retain(|worker| {
            outbox.get(&worker.key).is_some_and(|report| worker.may_expire(&report))
        });
        workers.iter().map(|worker| (worker.key.clone(), worker.unique_name.clone())).collect()
    }

    /// Unregisters a worker.
    pub(crate) fn remove(&self, key: &WorkerKey) {
        if let Some(worker) = self.lock().remove(key) {
            worker.with_server().for_each(|part| self.watcher.forget(&part.unique_name));
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<WorkerKey, Arc<WorkerHandle>>> {
        self.handles.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that a worker holds a device.
    pub(crate) fn hold_device(&self, uuid: String, key: &WorkerKey) {
        let mut devices_by_worker =
            self.devices_by_worker.lock().unwrap_or_else(PoisonError::into_inner);
        devices_by_worker.entry(key.clone()).or_default().insert(uuid);
    }

    /// Returns the workers that hold devices.
    pub(crate) fn device_holders(&self) -> BTreeSet<WorkerKey> {
        let devices_by_worker =
            self.devices_by_worker.lock().unwrap_or_else(PoisonError::into_inner);
        devices_by_worker.keys().cloned().collect()
    }

    /// Removes the worker's hold on its devices and returns their UUIDs.
    pub(crate) fn release_devices(&self, key: &WorkerKey) -> BTreeSet<String> {
        let mut devices_by_worker =
            self.devices_by_worker.lock().unwrap_or_else(PoisonError::into_inner);
        devices_by_worker.remove(key).unwrap_or_default()
    }
}

/// Returns all workers and their evaluation servers.
fn with_servers(
    handles: &BTreeMap<WorkerKey, Arc<WorkerHandle>>,
) -> impl Iterator<Item = &WorkerHandle> {
    handles.values().flat_map(|worker| worker.with_server())
}
