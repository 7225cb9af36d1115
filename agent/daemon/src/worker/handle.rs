//! The in-memory state of one worker, shared by the tasks that act on it.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use runyard_agent_core::WorkerStatus;
use runyard_blobs::RelPath;
use runyard_blobs::cache::{SharedFiles, SnapshotCopy};
use runyard_blobs::client::FetchCounter;
use runyard_devices::WorkerDeviceUsage;
use runyard_devices::health::WorkloadImpact;
use runyard_proto::agent as wire;
use runyard_runtime::environment::EnvironmentPin;
use runyard_runtime::workspace::{Workspace, WorkspaceFingerprint};
use runyard_runtime::{ExitStatus, WorkerDir, WorkerError};
use runyard_types::{Digest, WorkerKey};
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;

use super::checkpointed_outputs;
use super::gpu_attribution::ShareState;
use super::ports::PortClaim;
use super::prepared::PreparedWorker;
use super::read_observer::ReadObserver;
use super::stall_timer::PreparationTimer;
use super::watcher::WorkerEvents;
use crate::checkpoints::{CheckpointWatcher, CheckpointedWorker};
use crate::fault::WorkerFailure;
use crate::host::DiskUsage;
use crate::metrics::{MergedMetrics, MetricMerger};
use crate::open_watch::OpenWatch;
use crate::outbox::ReportOutbox;
use crate::state_dir::AgentPaths;
use crate::track_rpc::UncommittedPoints;
use crate::worker_spec::SharedWorkerSpec;

/// Maximum concurrent MLflow requests of one worker. Others wait.
const MLFLOW_REQUESTS_MAX: usize = 32;

/// The state of one worker, for as long as the agent tracks it.
#[derive(Debug)]
pub(crate) struct WorkerHandle {
    pub(crate) key: WorkerKey,
    /// The worker's name on this host, which its directories, cgroups and container have.
    pub(crate) unique_name: String,
    /// The server of an evaluation. It has the same key, and the state machine does not know it.
    pub(crate) server: Option<Arc<WorkerHandle>>,
    /// Notices whether that server opens the model. Absent for an adopted worker.
    pub(super) model_watch: Mutex<Option<OpenWatch>>,
    pub(super) reads: ReadObserver,
    /// The workspace's code, if a later worker may reuse it. The lock is held while files are examined.
    snapshot_copy: Mutex<Option<Box<SnapshotCopy>>>,
    /// That copy's intact paths after the worker's end, which no search for written files has to visit.
    pub(super) intact_code: OnceLock<BTreeSet<String>>,
    /// Cancelled once the successor gains nothing by waiting for that copy.
    pub(crate) copy_wait: CancellationToken,
    pub(super) stall_timer: PreparationTimer,
    /// Cancels the preparation.
    pub(crate) cancel_prepare: CancellationToken,
    pub(crate) fetch_counter: Arc<FetchCounter>,
    /// Cancelled if the worker is asked to stop after it has ended. Publishing then skips slow
    /// steps that are not part of the result.
    pub(crate) skip_optional_steps: CancellationToken,
    pub(crate) events: Arc<WorkerEvents>,
    /// Whether the worker will write nothing more.
    finished: watch::Sender<bool>,
    /// Whether the worker's result is in the outbox.
    has_result: watch::Sender<bool>,
    /// Whether the upload of the worker's kept files has ended, or was not needed.
    has_kept_files: AtomicBool,
    /// The lease deadline of an exclusive worker, on the boot-time clock. 0 until a lease is
    /// granted.
    lease_deadline_ms: watch::Sender<u64>,
    /// The checkpoint state. The lock is held while checkpoints are saved.
    checkpoint_watcher: tokio::sync::Mutex<Option<CheckpointWatcher>>,
    pub(super) merged_metrics: MergedMetrics,
    /// Set when a client reads the worker's curves, until the task that ships them notices.
    pub(crate) is_curve_viewed: AtomicBool,
    /// Keeps one worker from taking all of the MLflow endpoint's capacity.
    pub(crate) mlflow_requests: Arc<Semaphore>,
    /// Counts the worker's MLflow requests that show progress.
    pub(crate) mlflow_writes: AtomicU64,
    /// The MLflow requests whose points the leader has acknowledged from memory.
    pub(crate) uncommitted_points: UncommittedPoints,
    /// The disk's usage when the worker started. Unset for an adopted worker.
    pub(super) disk_at_start: OnceLock<DiskUsage>,
    /// Set once the worker has left its devices, which may then belong to another.
    pub(crate) device_record: OnceLock<DeviceRecord>,
    state: Mutex<WorkerHandleState>,
}

#[derive(Debug)]
struct WorkerHandleState {
    desired: Arc<wire::DesiredWorker>,
    prepared: Option<PreparedWorker>,
    port_claims: Vec<PortClaim>,
    /// The reason, if the shim died without writing a status.
    lost: Option<String>,
    /// The exit status, cached after the first read.
    status: Option<ExitStatus>,
    /// Whether the worker's output could still be lost in a power failure.
    durability: OutputDurability,
    /// The offset up to which the log is in the blob store.
    sealed_to: u64,
    /// The part of the stop grace period that is allowed for saving a checkpoint and exiting.
    checkpoint_grace_ms: u64,
    adopted: Option<AdoptedWorker>,
    /// The key of the worker's Python environment, and the pin that protects it from eviction.
    environment: Option<(String, EnvironmentPin)>,
    /// Protects the shared inputs from eviction. Present once the worker's large inputs are on the
    /// disk, even if all are copies.
    shared_files: Option<Arc<SharedFiles>>,
    /// The workspace's fingerprint, if it came from the pool of reusable workspaces.
    fingerprint: Option<WorkspaceFingerprint>,
    gpu_share: ShareState,
}

/// The state of a worker that an earlier agent process left.
#[derive(Debug, Clone)]
pub(crate) struct AdoptedWorker {
    /// Whether the worker was running when it was adopted.
    pub(crate) was_running: bool,
    /// The worker's device usage up to its adoption.
    pub(crate) device_usage: WorkerDeviceUsage,
}

/// What happened on a worker's devices while it held them.
#[derive(Debug, Clone, serde::Serialize, serde::Deserialize)]
pub(crate) struct DeviceRecord {
    pub(super) usage: WorkerDeviceUsage,
    /// The most severe device fault, with its description.
    pub(super) fault: Option<(WorkloadImpact, String)>,
}

/// The durability of the output that a finished worker left only on the local disk.
#[derive(Debug, Default)]
enum OutputDurability {
    /// There is no such output, or it is durable.
    #[default]
    Safe,
    /// The output may be only in the page cache.
    Unsynced,
    /// A sync is in progress. The status is reported once it completes.
    Syncing(WorkerStatus),
}

/// How the caller must handle a worker's final status.
#[derive(Debug)]
pub(crate) enum CompletionAction {
    /// Report the status now.
    Report(WorkerStatus),
    /// The status is held back. The caller must sync the worker's output and then report it.
    Sync,
    /// The status is held back. Another task is syncing and will report it.
    Wait,
}

impl WorkerHandle {
    pub(super) fn new(
        key: WorkerKey,
        unique_name: String,
        desired: Arc<wire::DesiredWorker>,
        events: Arc<WorkerEvents>,
        cancel_prepare: CancellationToken,
    ) -> Self {
        Self {
            key,
            events,
            unique_name,
            server: None,
            model_watch: Mutex::default(),
            reads: ReadObserver::default(),
            snapshot_copy: Mutex::default(),
            intact_code: OnceLock::new(),
            copy_wait: CancellationToken::new(),
            stall_timer: PreparationTimer::default(),
            cancel_prepare,
            fetch_counter: Arc::default(),
            // Not a child of the agent's stop token: after a stop, the next agent process collects
            // the result again.
            skip_optional_steps: CancellationToken::new(),
            finished: watch::Sender::new(false),
            has_result: watch::Sender::new(false),
            has_kept_files: AtomicBool::new(false),
            lease_deadline_ms: watch::Sender::new(0),
            checkpoint_watcher: tokio::sync::Mutex::default(),
            merged_metrics: MergedMetrics::default(),
            is_curve_viewed: AtomicBool::new(false),
            mlflow_requests: Arc::new(Semaphore::new(MLFLOW_REQUESTS_MAX)),
            mlflow_writes: AtomicU64::new(0),
            uncommitted_points: UncommittedPoints::default(),
            disk_at_start: OnceLock::new(),
            device_record: OnceLock::new(),
            state: Mutex::new(WorkerHandleState {
                desired,
                prepared: None,
                port_claims: Vec::new(),
                lost: None,
                status: None,
                durability: OutputDurability::Safe,
                sealed_to: 0,
                checkpoint_grace_ms: 0,
                adopted: None,
                environment: None,
                shared_files: None,
                fingerprint: None,
                gpu_share: ShareState::default(),
            }),
        }
    }

    /// Returns the worker, and then its evaluation server if it has one.
    pub(super) fn with_server(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(self.server.as_deref())
    }

    pub(super) fn is_private_server(&self) -> bool {
        self.unique_name.ends_with(crate::worker_layout::SERVER_SUFFIX)
    }

    fn with_state<T>(&self, f: impl FnOnce(&mut WorkerHandleState) -> T) -> T {
        f(&mut self.state.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) fn desired(&self) -> Arc<wire::DesiredWorker> {
        self.with_state(|state| state.desired.clone())
    }

    pub(super) fn set_desired_spec(&self, desired: Arc<wire::DesiredWorker>) {
        self.with_state(|state| state.desired = desired);
    }

    /// Returns the key of the worker's Python environment, if it has one.
    pub(super) fn environment_key(&self) -> Option<String> {
        self.with_state(|state| {
            let prepared = state.prepared.as_ref().and_then(PreparedWorker::environment);
            let pinned = state.environment.as_ref().map(|(key, _)| key);
            prepared.map(|built| &built.key).or(pinned).cloned()
        })
    }

    /// Returns the worker's spec.
    pub(crate) fn spec(&self) -> SharedWorkerSpec {
        SharedWorkerSpec(self.desired())
    }

    /// Starts or continues the merge of the worker's metrics. Blocks.
    pub(super) fn open_merger(&self, paths: &AgentPaths) -> Result<MetricMerger, WorkerFailure> {
        let started = self
            .open_shim_dir(paths)
            .and_then(|shim| shim.map(|shim| shim.started_ms()).transpose());
        let started = started.map_err(|error| WorkerFailure::system_error_from(&error))?;
        // Event files older than the worker's start are ignored: all of them if it never started.
        let started_ms = started.flatten().unwrap_or(u64::MAX);
        MetricMerger::open(&self.folder(paths), started_ms, &self.spec())
            .map_err(|error| WorkerFailure::system_error_from(&error))
    }

    /// Sets the lease deadline, on the boot-time clock.
    pub(crate) fn set_lease_deadline(&self, lease_deadline_ms: u64) {
        self.lease_deadline_ms.send_replace(lease_deadline_ms);
    }

    /// Returns a receiver for the current and future lease deadlines.
    pub(crate) fn lease_deadline(&self) -> watch::Receiver<u64> {
        self.lease_deadline_ms.subscribe()
    }

    pub(crate) fn set_prepared(&self, prepared: PreparedWorker) {
        self.with_state(|state| state.prepared = Some(prepared));
    }

    pub(crate) fn take_prepared(&self) -> Option<PreparedWorker> {
        self.with_state(|state| state.prepared.take())
    }

    pub(super) fn keep_port_claim(&self, claim: PortClaim) {
        self.with_state(|state| state.port_claims.push(claim));
    }

    /// Returns whether it is a replica that other nodes' gateways reach through a relay.
    pub(super) fn has_relay(&self) -> bool {
        self.spec().serve.as_ref().is_some_and(|serve| serve.has_relay)
    }

    /// Claims a port that an earlier agent process chose, unless another worker has it by now.
    pub(super) fn claim_port(&self, port: u16) {
        self.with_state(|state| state.port_claims.extend(PortClaim::new(port).ok()));
    }

    pub(crate) fn set_environment_pin(&self, environment: Option<(String, EnvironmentPin)>) {
        self.with_state(|state| state.environment = environment);
    }

    pub(super) fn set_shared_files(&self, files: Arc<SharedFiles>) {
        self.with_state(|state| state.shared_files.replace(files));
    }

    pub(super) fn take_shared_files(&self) -> Option<Arc<SharedFiles>> {
        self.with_state(|state| state.shared_files.take())
    }

    pub(super) fn snapshot_copy(&self) -> MutexGuard<'_, Option<Box<SnapshotCopy>>> {
        self.snapshot_copy.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn has_large_inputs(&self) -> bool {
        self.with_state(|state| state.shared_files.is_some())
    }

    pub(crate) fn set_workspace_fingerprint(&self, fingerprint: Option<WorkspaceFingerprint>) {
        self.with_state(|state| state.fingerprint = fingerprint);
    }

    pub(crate) fn take_workspace_fingerprint(&self) -> Option<WorkspaceFingerprint> {
        self.with_state(|state| state.fingerprint.take())
    }

    /// Reads or changes the observed state of the worker's GPU share.
    pub(super) fn with_gpu_share<T>(&self, f: impl FnOnce(&mut ShareState) -> T) -> T {
        self.with_state(|state| f(&mut state.gpu_share))
    }

    pub(super) fn has_open_mlflow_request(&self) -> bool {
        self.mlflow_requests.available_permits() < MLFLOW_REQUESTS_MAX
    }

    pub(crate) fn set_adopted(&self, adopted: AdoptedWorker) {
        self.with_state(|state| state.adopted = Some(adopted));
    }

    pub(crate) fn is_adopted(&self) -> bool {
        self.with_state(|state| state.adopted.is_some())
    }

    pub(crate) fn adopted(&self) -> Option<AdoptedWorker> {
        self.with_state(|state| state.adopted.clone())
    }

    pub(crate) fn set_shim_lost(&self, reason: String) {
        self.with_state(|state| state.lost = Some(reason));
    }

    pub(crate) fn shim_lost_reason(&self) -> Option<String> {
        self.with_state(|state| state.lost.clone())
    }

    pub(crate) fn set_log_sealed_to(&self, offset: u64) {
        self.with_state(|state| state.sealed_to = offset);
    }

    pub(crate) fn set_checkpoint_grace_ms(&self, ms: u64) {
        self.with_state(|state| state.checkpoint_grace_ms = ms);
    }

    pub(crate) fn checkpoint_grace_ms(&self) -> u64 {
        self.with_state(|state| state.checkpoint_grace_ms)
    }

    pub(crate) fn log_sealed_to(&self) -> u64 {
        self.with_state(|state| state.sealed_to)
    }

    /// Returns the path of the shim's directory.
    pub(crate) fn shim_path(&self, paths: &AgentPaths) -> PathBuf {
        paths.shim_dirs().join(&self.unique_name)
    }

    /// Opens the shim's directory. Returns `None` only if it certainly does not exist. After a
    /// transient error (out of descriptors, a disk glitch), it may still hold a live shim.
    pub(crate) fn open_shim_dir(
        &self,
        paths: &AgentPaths,
    ) -> Result<Option<WorkerDir>, WorkerError> {
        open_shim_dir(&self.shim_path(paths))
    }

    /// Records that the worker will certainly write nothing more. Called by the supervising task.
    pub(crate) fn set_finished(&self) {
        self.finished.send_replace(true);
        // Wakes the tasks that wait for a change of the worker's state.
        self.events.state.send_modify(|n| *n = n.wrapping_add(1));
    }

    pub(crate) fn is_finished(&self) -> bool {
        *self.finished.borrow()
    }

    /// Waits until the worker will write nothing more.
    ///
    /// # Cancel safety
    /// Cancel-safe: it only observes a value.
    pub(crate) async fn wait_until_finished(&self) {
        // Cannot fail, since `self` owns the sender.
        let _ = self.finished.subscribe().wait_for(|finished| *finished).await;
    }

    /// Records that the worker's result is in the outbox.
    pub(crate) fn set_has_result(&self) {
        self.has_result.send_replace(true);
    }

    /// Waits until the worker's result is in the outbox.
    pub(super) async fn wait_for_result(&self) {
        // Cannot fail, since `self` owns the sender.
        let _ = self.has_result.subscribe().wait_for(|has_result| *has_result).await;
    }

    /// Records that no kept files remain to be uploaded.
    pub(super) fn set_has_kept_files(&self) {
        self.has_kept_files.store(true, Ordering::Release);
    }

    /// Returns whether the worker is released, and its directory has no files left to upload. An
    /// earlier agent process may have announced those of an adopted worker.
    pub(super) fn may_expire(&self, report: &wire::WorkerReport) -> bool {
        let may_have_files = report.has_files_to_keep || self.is_adopted();
        report.phase == wire::Phase::Released as i32
            && (!may_have_files || self.has_kept_files.load(Ordering::Acquire))
    }

    /// Returns the exit status that the shim recorded, or `None` if the worker has not ended or the
    /// shim recorded none.
    pub(crate) fn read_exit_status(
        &self,
        paths: &AgentPaths,
    ) -> Result<Option<ExitStatus>, WorkerError> {
        if let Some(cached) = self.with_state(|state| state.status.clone()) {
            return Ok(Some(cached));
        }
        let Some(shim) = self.open_shim_dir(paths)? else { return Ok(None) };
        let status = shim.status()?;
        self.with_state(|state| state.status.clone_from(&status));
        Ok(status)
    }

    /// Records that the worker left output that exists only in its directory and is not yet
    /// durable.
    pub(crate) fn set_unsynced(&self) {
        self.with_state(|state| state.durability = OutputDurability::Unsynced);
    }

    /// Decides how to handle the worker's final status, which must not be reported before its
    /// output is durable.
    pub(crate) fn completion_action(&self, status: WorkerStatus) -> CompletionAction {
        self.with_state(|state| match &mut state.durability {
            OutputDurability::Safe => CompletionAction::Report(status),
            OutputDurability::Syncing(latest) => {
                *latest = status;
                CompletionAction::Wait
            }
            OutputDurability::Unsynced => {
                state.durability = OutputDurability::Syncing(status);
                CompletionAction::Sync
            }
        })
    }

    /// Marks the output as durable and returns the status that was held back.
    pub(crate) fn set_synced(&self) -> Option<WorkerStatus> {
        match self.with_state(|state| std::mem::take(&mut state.durability)) {
            OutputDurability::Syncing(status) => Some(status),
            OutputDurability::Safe | OutputDurability::Unsynced => None,
        }
    }

    /// Returns the path of the agent's directory for this worker.
    pub(crate) fn folder(&self, paths: &AgentPaths) -> PathBuf {
        paths.worker_dirs().join(&self.unique_name)
    }

    pub(crate) fn workspace(&self, paths: &AgentPaths) -> Workspace {
        Workspace::open(&self.folder(paths).join(crate::worker_layout::WORKSPACE_DIR))
    }
}

impl CheckpointedWorker for WorkerHandle {
    fn current_spec(&self) -> SharedWorkerSpec {
        self.spec()
    }

    fn watcher(&self) -> &tokio::sync::Mutex<Option<CheckpointWatcher>> {
        &self.checkpoint_watcher
    }

    fn report_metrics(&self, paths: &AgentPaths, outbox: &ReportOutbox) {
        if !self.spec().merges_metrics {
            return;
        }

        match self.merged_metrics.current_metrics(|| self.open_merger(paths)) {
            Ok(Some(current)) => outbox.update_later(&self.key, |report| {
                (report.metrics, report.objective) = (current.metrics, current.objective);
            }),
            // The task that ships the metrics has reported those of the ended worker.
            Ok(None) => {}
            Err(fault) => {
                tracing::warn!(worker = %self.key, reason = fault.reason, "failed to read metrics for a checkpoint");
            }
        }
    }

    fn output_files(&self, paths: &AgentPaths) -> Vec<RelPath> {
        checkpointed_outputs::list(&self.spec(), &self.workspace(paths).work_dir())
    }

    fn open_shim(&self, paths: &AgentPaths) -> Result<Option<WorkerDir>, WorkerError> {
        self.open_shim_dir(paths)
    }

    fn exit_status(&self, paths: &AgentPaths) -> Result<Option<ExitStatus>, WorkerError> {
        self.read_exit_status(paths)
    }

    fn is_shim_lost(&self) -> bool {
        self.shim_lost_reason().is_some()
    }

    fn finished(&self) -> watch::Receiver<bool> {
        self.finished.subscribe()
    }
}

/// Opens the shim directory at `path`. Returns `None` only if it does not exist.
pub(crate) fn open_shim_dir(path: &Path) -> Result<Option<WorkerDir>, WorkerError> {
    match WorkerDir::adopt(path) {
        Ok(worker) => Ok(Some(worker)),
        Err(WorkerError::Io(error)) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns a worker's name on this host, which is human-readable and unique across agents.
pub(crate) fn unique_worker_name(agent: &str, key: &WorkerKey) -> String {
    let project = &key.attempt.task.project;
    let hash = Digest::of(format!("{agent}/{project}/{key}").as_bytes()).short();
    let sanitize = |c: char| {
        if c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-') { c } else { '-' }
    };
    let text: String = key.to_string().chars().take(96).map(sanitize).collect();
    format!("{text}-{hash}")
}

#[cfg(test)]
mod tests {
    use runyard_types::ProjectName;

    use super::*;

    #[test]
    fn worker_uid_is_unique_per_agent_and_project_and_length_bounded() {
        let project = ProjectName::default_project();
        let key = WorkerKey::parse(&project, "digits-42/train[3].2:0").expect("a key");
        let name = unique_worker_name("a", &key);
        assert!(name.starts_with("digits-42-train-3-.2-0-"), "{name}");
        assert_ne!(name, unique_worker_name("b", &key));
        let other = ProjectName::new("other").expect("a name");
        let same = WorkerKey::parse(&other, "digits-42/train[3].2:0").expect("a key");
        assert_ne!(name, unique_worker_name("a", &same));
        let long = format!("{}-1/{}.1:0", "p".repeat(63), "s".repeat(63));
        let long = WorkerKey::parse(&project, &long).expect("a key");
        assert!(
            unique_worker_name("a", &long).len() + crate::worker_layout::SERVER_SUFFIX.len() <= 128
        );
    }

    #[test]
    fn released_worker_expires_only_after_its_files_are_kept() {
        let key = WorkerKey::parse(&ProjectName::default_project(), "a-1/b.1:0").expect("a key");
        let events =
            Arc::new(WorkerEvents { output: watch::Sender::new(0), state: watch::Sender::new(0) });
        let worker =
            WorkerHandle::new(key, "b".into(), Arc::default(), events, CancellationToken::new());
        let mut report =
            wire::WorkerReport { phase: wire::Phase::Released as i32, ..Default::default() };
        assert!(worker.may_expire(&report));

        report.has_files_to_keep = true;
        assert!(!worker.may_expire(&report));
        worker.set_has_kept_files();
        assert!(worker.may_expire(&report));
    }
}
