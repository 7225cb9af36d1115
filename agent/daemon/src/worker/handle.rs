//! The in-memory state of one worker, shared by the tasks that act on it.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock, Mutex, PoisonError};

use runyard_agent_core::WorkerStatus;
use runyard_devices::WorkerDeviceUsage;
use runyard_proto::agent as wire;
use runyard_runtime::environment::EnvironmentPin;
use runyard_runtime::workspace::{Workspace, WorkspaceFingerprint};
use runyard_runtime::{ExitStatus, WorkerDir, WorkerError};
use runyard_types::{Digest, WorkerKey};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::checkpoints::CheckpointDir;
use super::prepare::PreparedWorker;
use super::watcher::WorkerEvents;
use crate::state_dir::AgentPaths;

/// One worker, while it is of interest.
#[derive(Debug)]
pub(crate) struct WorkerHandle {
    pub(crate) key: WorkerKey,
    pub(crate) uid: String,
    /// What keeps the preparation going.
    pub(crate) cancel: CancellationToken,
    /// It has ended and is asked to stop: its result is taken without what may take long and is not part of it.
    pub(crate) skip_optional: CancellationToken,
    pub(crate) events: Arc<WorkerEvents>,
    /// Nothing more will be written by it.
    finished: watch::Sender<bool>,
    /// Of an exclusive worker: it may run until this time of the boot-time clock. 0: nothing was said yet.
    until_ms: watch::Sender<u64>,
    /// Its checkpoints. Whoever saves them holds it.
    pub(crate) checkpoint_dir: tokio::sync::Mutex<Option<CheckpointDir>>,
    inner: Mutex<WorkerHandleState>,
}

#[derive(Debug)]
struct WorkerHandleState {
    wanted: Arc<wire::DesiredWorker>,
    prepared: Option<PreparedWorker>,
    /// Its shim died without a status: why.
    lost: Option<String>,
    /// How it ended, once that was read.
    status: Option<ExitStatus>,
    /// What it left, and whether a power cut may still take it.
    durability: OutputDurability,
    sealed_to: u64,
    /// Of the grace that it has to stop: so much to save a checkpoint and leave.
    save_ms: u64,
    adopted: Option<AdoptedWorker>,
    /// Its Python environment, by its key, and what keeps that from eviction.
    environment: Option<(String, EnvironmentPin)>,
    /// Of its workspace, when it was a spare one.
    marks: Option<WorkspaceFingerprint>,
}

/// A worker that was here before this agent began.
#[derive(Debug, Clone)]
pub(crate) struct AdoptedWorker {
    /// It ran then.
    pub(crate) runs: bool,
    /// What it had made of its devices by then.
    pub(crate) uses: WorkerDeviceUsage,
}

/// What an ended worker left on the disk and nowhere else.
#[derive(Debug, Default)]
enum OutputDurability {
    /// Nothing, or it is durable.
    #[default]
    Safe,
    /// Output that may be in the page cache only.
    Unsynced,
    /// It is being made durable; then this is to be told.
    Syncing(WorkerStatus),
}

/// What is to be done with the news of a worker's end.
#[derive(Debug)]
pub(crate) enum CompletionAction {
    /// Told.
    Report(WorkerStatus),
    /// Kept, and told by who made what the worker left durable: the caller.
    Sync,
    /// Kept; somebody is at it.
    Wait,
}

/// What a worker runs, shared with what is wanted of it.
#[derive(Debug, Clone)]
pub(crate) struct SharedWorkerSpec(Arc<wire::DesiredWorker>);

impl std::ops::Deref for SharedWorkerSpec {
    type Target = wire::WorkerSpec;

    fn deref(&self) -> &wire::WorkerSpec {
        static NONE: LazyLock<wire::WorkerSpec> = LazyLock::new(wire::WorkerSpec::default);
        self.0.spec.as_ref().unwrap_or(&NONE)
    }
}

impl WorkerHandle {
    pub(super) fn new(
        key: WorkerKey,
        uid: String,
        wanted: Arc<wire::DesiredWorker>,
        events: Arc<WorkerEvents>,
        cancel: CancellationToken,
    ) -> Self {
        Self {
            key,
            events,
            uid,
            cancel,
            // None of the agent's own stop: who begins next takes the result anew.
            skip_optional: CancellationToken::new(),
            finished: watch::Sender::new(false),
            until_ms: watch::Sender::new(0),
            checkpoint_dir: tokio::sync::Mutex::default(),
            inner: Mutex::new(WorkerHandleState {
                wanted,
                prepared: None,
                lost: None,
                status: None,
                durability: OutputDurability::Safe,
                sealed_to: 0,
                save_ms: 0,
                adopted: None,
                environment: None,
                marks: None,
            }),
        }
    }
    fn with<T>(&self, f: impl FnOnce(&mut WorkerHandleState) -> T) -> T {
        f(&mut self.inner.lock().unwrap_or_else(PoisonError::into_inner))
    }
    pub(crate) fn wanted(&self) -> Arc<wire::DesiredWorker> {
        self.with(|inner| inner.wanted.clone())
    }
    pub(super) fn set_wanted(&self, wanted: Arc<wire::DesiredWorker>) {
        self.with(|inner| inner.wanted = wanted);
    }
    /// Returns the key of the worker's Python environment, if it has one.
    pub(super) fn environment_key(&self) -> Option<String> {
        self.with(|inner| {
            let prepared = inner.prepared.as_ref().and_then(PreparedWorker::environment);
            let own = inner.environment.as_ref().map(|(key, _)| key);
            prepared.map(|built| &built.key).or(own).cloned()
        })
    }
    /// What the worker runs.
    pub(crate) fn spec(&self) -> SharedWorkerSpec {
        SharedWorkerSpec(self.wanted())
    }
    /// Notes until when it may run.
    pub(crate) fn set_lease_deadline(&self, until_ms: u64) {
        self.until_ms.send_replace(until_ms);
    }
    /// Until when it may run; later values follow.
    pub(crate) fn lease_deadline(&self) -> watch::Receiver<u64> {
        self.until_ms.subscribe()
    }
    pub(crate) fn set_prepared(&self, prepared: PreparedWorker) {
        self.with(|inner| inner.prepared = Some(prepared));
    }
    pub(crate) fn take_prepared(&self) -> Option<PreparedWorker> {
        self.with(|inner| inner.prepared.take())
    }
    pub(crate) fn keep_environment(&self, environment: Option<(String, EnvironmentPin)>) {
        self.with(|inner| inner.environment = environment);
    }
    pub(crate) fn set_marks(&self, marks: Option<WorkspaceFingerprint>) {
        self.with(|inner| inner.marks = marks);
    }
    pub(crate) fn take_marks(&self) -> Option<WorkspaceFingerprint> {
        self.with(|inner| inner.marks.take())
    }
    pub(crate) fn set_adopted(&self, adopted: AdoptedWorker) {
        self.with(|inner| inner.adopted = Some(adopted));
    }
    pub(crate) fn is_adopted(&self) -> bool {
        self.with(|inner| inner.adopted.is_some())
    }
    pub(crate) fn adopted(&self) -> Option<AdoptedWorker> {
        self.with(|inner| inner.adopted.clone())
    }
    pub(crate) fn set_lost(&self, why: String) {
        self.with(|inner| inner.lost = Some(why));
    }
    pub(crate) fn lost(&self) -> Option<String> {
        self.with(|inner| inner.lost.clone())
    }
    pub(crate) fn set_sealed_to(&self, to: u64) {
        self.with(|inner| inner.sealed_to = to);
    }
    pub(crate) fn set_save_ms(&self, ms: u64) {
        self.with(|inner| inner.save_ms = ms);
    }
    pub(crate) fn save_ms(&self) -> u64 {
        self.with(|inner| inner.save_ms)
    }
    pub(crate) fn sealed_to(&self) -> u64 {
        self.with(|inner| inner.sealed_to)
    }
    /// The shim's folder.
    pub(crate) fn shim_path(&self, paths: &AgentPaths) -> PathBuf {
        paths.workers().join(&self.uid)
    }
    /// The shim's folder; `None` only when there is certainly none. What can't be looked at now
    /// (no descriptor left, a disk that stumbles) may hold a shim that lives.
    pub(crate) fn shim(&self, paths: &AgentPaths) -> Result<Option<WorkerDir>, WorkerError> {
        shim_at(&self.shim_path(paths))
    }
    /// Nothing more will be written by it, and that is certain: said by who supervises it.
    pub(crate) fn set_finished(&self) {
        self.finished.send_replace(true);
        self.events.state.send_modify(|n| *n = n.wrapping_add(1));
    }
    pub(crate) fn is_finished(&self) -> bool {
        *self.finished.borrow()
    }
    /// Until nothing more will be written by it.
    ///
    /// # Cancel safety
    /// It observes a value.
    pub(crate) async fn ended(&self) {
        // Its sender is ours.
        let _ = self.finished.subscribe().wait_for(|finished| *finished).await;
    }
    /// How it ended, by its shim's word; `None` while it has not, or when its shim left no word.
    pub(crate) fn status(&self, paths: &AgentPaths) -> Result<Option<ExitStatus>, WorkerError> {
        if let Some(known) = self.with(|inner| inner.status.clone()) {
            return Ok(Some(known));
        }
        let Some(shim) = self.shim(paths)? else { return Ok(None) };
        let status = shim.status()?;
        self.with(|inner| inner.status.clone_from(&status));
        Ok(status)
    }
    /// It left output that only its folder holds.
    pub(crate) fn set_unsynced(&self) {
        self.with(|inner| inner.durability = OutputDurability::Unsynced);
    }
    /// What to do with the news of its end: nobody is told before what it left is durable.
    pub(crate) fn end(&self, status: WorkerStatus) -> CompletionAction {
        self.with(|inner| match &mut inner.durability {
            OutputDurability::Safe => CompletionAction::Report(status),
            OutputDurability::Syncing(latest) => {
                *latest = status;
                CompletionAction::Wait
            }
            OutputDurability::Unsynced => {
                inner.durability = OutputDurability::Syncing(status);
                CompletionAction::Sync
            }
        })
    }
    /// What it left is durable; the news that waited for it.
    pub(crate) fn set_synced(&self) -> Option<WorkerStatus> {
        match self.with(|inner| std::mem::take(&mut inner.durability)) {
            OutputDurability::Syncing(status) => Some(status),
            OutputDurability::Safe | OutputDurability::Unsynced => None,
        }
    }
    /// What the agent keeps of the worker.
    pub(crate) fn folder(&self, paths: &AgentPaths) -> PathBuf {
        paths.spaces().join(&self.uid)
    }
    pub(crate) fn workspace(&self, paths: &AgentPaths) -> Workspace {
        Workspace::open(&self.folder(paths).join("space"))
    }
}

/// The shim's folder at a path; `None` only when nothing is there.
pub(crate) fn shim_at(path: &Path) -> Result<Option<WorkerDir>, WorkerError> {
    match WorkerDir::adopt(path) {
        Ok(worker) => Ok(Some(worker)),
        Err(WorkerError::Io(error)) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// The name of a worker on this host: readable, and no other agent's worker has it.
pub(crate) fn uid(agent: &str, key: &WorkerKey) -> String {
    let project = &key.attempt.task.project;
    let hash = Digest::of(format!("{agent}/{project}/{key}").as_bytes()).short();
    let plain = |c: char| {
        if c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-') { c } else { '-' }
    };
    let text: String = key.to_string().chars().take(96).map(plain).collect();
    format!("{text}-{hash}")
}

#[cfg(test)]
mod tests {
    use runyard_types::ProjectName;

    use super::*;

    #[test]
    fn names_of_workers_differ_between_agents_and_projects_and_fit() {
        let project = ProjectName::default_project();
        let key = WorkerKey::parse(&project, "digits-42/train[3].2:0").expect("a key");
        let name = uid("a", &key);
        assert!(name.starts_with("digits-42-train-3-.2-0-"), "{name}");
        assert_ne!(name, uid("b", &key));
        let other = ProjectName::new("other").expect("a name");
        let same = WorkerKey::parse(&other, "digits-42/train[3].2:0").expect("a key");
        assert_ne!(name, uid("a", &same));
        let long = format!("{}-1/{}.1:0", "p".repeat(63), "s".repeat(63));
        let long = WorkerKey::parse(&project, &long).expect("a key");
        assert!(uid("a", &long).len() <= 128);
    }
}
