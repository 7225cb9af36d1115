//! The handles that the steps of a worker's life cycle use.

use std::sync::Arc;

use runyard_devices::DeviceManager;
use runyard_runtime::{Account, Isolation, Launcher, WorkerDirPool};

use super::directory_pool::SpareSpaces;
use super::{Job, WorkerRegistry};
use crate::client::CoordinatorClient;
use crate::config::Config;
use crate::inbox::ReconcilerInbox;
use crate::mounts::Surveys;
use crate::outbox::Board;
use crate::state_dir::Paths;
use crate::stores::LocalStores;
use crate::tasks::TaskSpawner;

/// What is needed to prepare, start, supervise and publish a worker.
#[derive(Debug)]
pub(crate) struct WorkerContext {
    pub(crate) config: Arc<Config>,
    pub(crate) paths: Paths,
    pub(crate) host: Arc<ProcessHost>,
    pub(crate) stores: Arc<LocalStores>,
    pub(crate) devices: Arc<DeviceManager>,
    pub(crate) mount_scanner: Arc<Surveys>,
    pub(crate) registry: Arc<WorkerRegistry>,
    pub(crate) outbox: Arc<Board>,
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
    pub(crate) workspace_pool: SpareSpaces,
}

impl WorkerContext {
    /// Returns the account that runs the worker's host processes; `None` for the agent's own user.
    pub(super) fn stage_user(&self, job: &Job) -> Option<&Account> {
        self.config.stage_users.of(job.key.attempt.task.project.as_str())
    }
}
