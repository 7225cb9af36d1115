//! The handles that the steps of a worker's lifecycle use.

use std::sync::Arc;

use runyard_devices::DeviceManager;
use runyard_runtime::{Account, Isolation, Launcher, WorkerDirPool};

use super::directory_pool::WorkspacePool;
use super::{MlflowAccess, WorkerHandle, WorkerRegistry};
use crate::checkpoints::CheckpointContext;
use crate::client::CoordinatorClient;
use crate::config::AgentConfig;
use crate::inbox::ReconcilerInbox;
use crate::mounts::MountScanner;
use crate::outbox::ReportOutbox;
use crate::state_dir::AgentPaths;
use crate::stores::LocalStores;
use crate::tasks::TaskSpawner;
use crate::worker_blobs::WorkerBlobs;

/// The parts of the agent needed to prepare, start, supervise and publish a worker.
#[derive(Debug)]
pub(crate) struct WorkerContext {
    pub(crate) config: Arc<AgentConfig>,
    pub(crate) paths: AgentPaths,
    pub(crate) host: Arc<ProcessHost>,
    pub(crate) stores: Arc<LocalStores>,
    pub(crate) devices: Arc<DeviceManager>,
    pub(crate) mlflow: Arc<MlflowAccess>,
    pub(crate) mount_scanner: Arc<MountScanner>,
    pub(crate) registry: Arc<WorkerRegistry>,
    /// Reports on their way to the coordinator.
    pub(crate) outbox: Arc<ReportOutbox>,
    /// Events for the agent's own state machine.
    pub(crate) inbox: ReconcilerInbox,
    pub(crate) client: Arc<CoordinatorClient>,
    pub(crate) tasks: TaskSpawner,
}

/// The means to run isolated worker processes on this host.
#[derive(Debug)]
pub(crate) struct ProcessHost {
    pub(crate) launcher: Launcher,
    pub(crate) isolation: Isolation,
    /// Creates and recycles the directories of shims.
    pub(crate) shim_pool: WorkerDirPool,
    /// Creates and recycles the directories of workers.
    pub(crate) workspace_pool: WorkspacePool,
}

impl WorkerContext {
    /// Returns the account that runs the worker's host processes; `None` for the agent's own user.
    pub(super) fn stage_user(&self, job: &WorkerHandle) -> Option<&Account> {
        self.config.stage_users.for_project(job.key.attempt.task.project.as_str())
    }

    /// Returns the address at which the worker's clients, or its relay, reach this node.
    pub(super) fn address_for(&self, job: &WorkerHandle) -> String {
        let listens_on_loopback =
            job.spec().serve.as_ref().is_some_and(|it| it.listens_on_loopback);
        if listens_on_loopback || job.is_private_server() {
            "127.0.0.1".into()
        } else {
            self.client.node_address.borrow().clone()
        }
    }

    pub(super) fn blobs(&self, job: &WorkerHandle) -> WorkerBlobs {
        WorkerBlobs {
            key: job.key.clone(),
            client: self.client.clone(),
            cache: self.stores.files.clone(),
            // Whatever is made from captured rows may contain them.
            may_cache_uploads: job.spec().uncached_roots.is_empty(),
            fetch_counter: job.fetch_counter.clone(),
            stop: self.tasks.stop.clone(),
        }
    }

    pub(crate) fn checkpoint_context(&self, job: &Arc<WorkerHandle>) -> Arc<CheckpointContext> {
        Arc::new(CheckpointContext {
            key: job.key.clone(),
            worker: job.clone(),
            worker_dir: job.folder(&self.paths),
            work_dir: job.workspace(&self.paths).work_dir(),
            paths: self.paths.clone(),
            outbox: self.outbox.clone(),
            blobs: self.blobs(job),
        })
    }
}
