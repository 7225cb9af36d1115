//! What checkpointing needs from a worker and from the agent.

use std::fmt::Debug;
use std::path::PathBuf;
use std::sync::Arc;

use runyard_blobs::RelPath;
use runyard_runtime::{ExitStatus, WorkerDir, WorkerError};
use runyard_transport::task::blocking;
use runyard_types::WorkerKey;
use tokio::sync::{Mutex, watch};

use super::CheckpointWatcher;
use crate::outbox::ReportOutbox;
use crate::state_dir::AgentPaths;
use crate::worker_blobs::WorkerBlobs;
use crate::worker_spec::SharedWorkerSpec;

/// The changing state of a worker whose checkpoints are saved.
pub(crate) trait CheckpointedWorker: Debug + Send + Sync {
    fn current_spec(&self) -> SharedWorkerSpec;

    /// Returns the checkpoint state. The lock is held while checkpoints are saved.
    fn watcher(&self) -> &Mutex<Option<CheckpointWatcher>>;

    /// Opens the shim's directory, if it exists.
    fn open_shim(&self, paths: &AgentPaths) -> Result<Option<WorkerDir>, WorkerError>;

    /// Returns the exit status, once the shim has recorded one.
    fn exit_status(&self, paths: &AgentPaths) -> Result<Option<ExitStatus>, WorkerError>;

    /// Brings the metrics in the worker's report up to date. Blocks.
    fn report_metrics(&self, paths: &AgentPaths, outbox: &ReportOutbox);

    /// Lists the files of the outputs that are outside the checkpoint directory. Blocks.
    fn output_files(&self, paths: &AgentPaths) -> Vec<RelPath>;

    /// Returns whether the shim died without recording a status.
    fn is_shim_lost(&self) -> bool;

    /// Returns a value that becomes `true` once the worker will write nothing more.
    fn finished(&self) -> watch::Receiver<bool>;
}

/// One worker, and the parts of the agent needed to save and restore its checkpoints.
#[derive(Debug)]
pub(crate) struct CheckpointContext {
    pub(crate) key: WorkerKey,
    pub(crate) worker: Arc<dyn CheckpointedWorker>,
    /// The agent's directory for the worker.
    pub(crate) worker_dir: PathBuf,
    /// The stage's working directory.
    pub(crate) work_dir: PathBuf,
    pub(crate) paths: AgentPaths,
    pub(crate) outbox: Arc<ReportOutbox>,
    pub(crate) blobs: WorkerBlobs,
}

impl CheckpointContext {
    pub(super) fn spec(&self) -> SharedWorkerSpec {
        self.worker.current_spec()
    }

    /// Reports the current metrics, which the leader stores with the checkpoint that is reported next.
    pub(super) async fn report_metrics(&self) {
        let (worker, paths, outbox) =
            (self.worker.clone(), self.paths.clone(), self.outbox.clone());
        // A checkpoint with older metrics is better than none.
        let _ = blocking(move || worker.report_metrics(&paths, &outbox)).await;
    }

    pub(super) fn is_finished(&self) -> bool {
        *self.worker.finished().borrow()
    }

    /// Waits until the worker will write nothing more. Cancel-safe.
    pub(super) async fn wait_until_finished(&self) {
        // Cannot fail, since the worker owns the sender.
        let _ = self.worker.finished().wait_for(|finished| *finished).await;
    }
}
