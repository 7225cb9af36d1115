//! Upgrades the agent's binary when the cluster orders it.
//!
//! The agent downloads the binary and passes it to the code that started the agent
//! ([`Config::upgrades`](crate::AgentConfig::upgrades)). That code installs it, restarts the agent
//! with it, and records the outcome in the state directory. The outcome may therefore be reported
//! by a different binary.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use fs_err as fs;
use runyard_blobs::{Downloader, RelPath, TransferError};
use runyard_proto::agent::{UpgradeOrder, UpgradeReport};
use runyard_support::error_chain;
use runyard_types::{Digest, ProjectName};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, watch};

use crate::client::CoordinatorClient;
use crate::state_dir::{AgentPaths, replace_file};
use crate::tasks::TaskSpawner;

/// Interval between checks for the outcome of an upgrade order.
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// A downloaded and verified binary that the cluster wants this agent to run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpgradeBinary {
    /// The unique number of the upgrade order.
    pub order: u64,
    /// The path of the binary. The installer copies it from there.
    pub file: PathBuf,
    /// The version that the binary must report.
    pub version: String,
    /// Time allowed for the new binary to reach the state that the old one was in. After that, the
    /// upgrade is rolled back.
    pub timeout: Duration,
}

/// The outcome of an upgrade order so far, as recorded in the state directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpgradeRecord {
    /// The number of the upgrade order.
    pub order: u64,
    /// Whether the agent runs the new binary, and has a session if it had one before.
    pub done: bool,
    /// Why the upgrade failed and the old binary remains. Empty unless it is known to have failed.
    pub failed: String,
}

impl UpgradeRecord {
    fn file(dir: &Path) -> PathBuf {
        dir.join("upgrade.json")
    }

    /// Writes the record to the state directory `dir`.
    ///
    /// # Errors
    /// Fails if the directory is not writable. The cluster then waits until it gives up on the
    /// node.
    pub fn save(&self, dir: &Path) -> std::io::Result<()> {
        replace_file(
            &Self::file(dir),
            &serde_json::to_vec(self).expect("plain data serializes to JSON"),
        )
    }

    fn read(dir: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(Self::file(dir)).ok()?).ok()
    }

    fn into_report(self) -> UpgradeReport {
        UpgradeReport { order: self.order, done: self.done, failed: self.failed }
    }
}

/// The parts of the agent needed to download a new binary and report the result of the upgrade.
#[derive(Debug)]
pub(crate) struct UpgradeContext {
    pub(crate) paths: AgentPaths,
    /// Receives downloaded binaries; see [`crate::AgentConfig::upgrades`].
    pub(crate) installer: Option<mpsc::Sender<UpgradeBinary>>,
    /// The state of the latest upgrade order. The session reports its changes.
    pub(crate) status: watch::Sender<Option<UpgradeReport>>,
    pub(crate) client: Arc<CoordinatorClient>,
    pub(crate) tasks: TaskSpawner,
}

/// Loads the status of the latest upgrade order at startup.
pub(crate) fn load_status(paths: &AgentPaths) -> Option<UpgradeReport> {
    UpgradeRecord::read(&paths.root).map(UpgradeRecord::into_report)
}

/// Resumes waiting for the outcome of an order that was in progress when the agent started.
pub(crate) fn resume(ctx: &Arc<UpgradeContext>) {
    let status = ctx.status.borrow().clone();
    if let Some(status) = status.filter(|status| !status.done && status.failed.is_empty()) {
        let task_ctx = ctx.clone();
        ctx.tasks.spawn("upgrade", async move { wait_for_result(&task_ctx, status.order).await });
    }
}

/// Starts an upgrade, unless this order was received before.
pub(crate) fn handle_order(ctx: &Arc<UpgradeContext>, order: UpgradeOrder) {
    let Some(installer) = ctx.installer.clone() else { return };
    let number = order.order;
    let is_new = ctx.status.send_if_modified(|status| {
        let is_new = status.as_ref().is_none_or(|status| status.order != number);
        if is_new {
            *status = Some(UpgradeReport { order: number, ..UpgradeReport::default() });
        }
        is_new
    });
    if !is_new {
        return;
    }

    tracing::info!(order = number, version = order.version, "cluster requested an agent upgrade");
    let task_ctx = ctx.clone();
    ctx.tasks.spawn_io("upgrade", async move {
        match fetch(&task_ctx, &order).await {
            Ok(file) => {
                let timeout = Duration::from_millis(order.within_ms);
                let binary = UpgradeBinary { order: number, file, version: order.version, timeout };
                let _ = installer.send(binary).await;
                wait_for_result(&task_ctx, number).await;
            }
            Err(reason) => {
                tracing::warn!(order = number, why = reason, "failed to fetch new binary");
                let failed = format!("failed to fetch the new binary: {reason}");
                let record = UpgradeRecord { order: number, done: false, failed };
                // Record the failure so that a restarted agent does not retry this order.
                let _ = record.save(&task_ctx.paths.root);
                publish_status(&task_ctx, record);
            }
        }
    });
}

/// Downloads the binary, verifying its contents during the transfer.
async fn fetch(ctx: &UpgradeContext, order: &UpgradeOrder) -> Result<PathBuf, String> {
    let root = Digest::parse(&order.root).map_err(|error| error.to_string())?;
    let project = ProjectName::new(&order.project).map_err(|error| error.to_string())?;
    let dir = ctx.paths.upgrade_dir();
    let remote = ctx.client.remote_store(&project);
    remove_dir_if_present(&dir).map_err(|error| error.to_string())?;

    let destination = dir.clone();
    let fetched = ctx.client.transfers.run_data_transfer(&ctx.tasks.stop, move || async move {
        let downloader = Downloader::new(remote);
        let tree = downloader.tree(root).await?;
        downloader.fetch_tree(&tree, &RelPath::default(), &destination).await?;
        Ok::<_, TransferError>(tree.files.first().map(|file| destination.join(file.path.as_str())))
    });

    let fetched =
        fetched.await.map_err(|error| format!("failed to download the binary: {error}"))?;
    let file = fetched.map_err(|error| error_chain(&error))?;
    file.ok_or_else(|| "the download contains no file".to_owned())
}

/// Waits for the outcome of an order and publishes it.
async fn wait_for_result(ctx: &UpgradeContext, order: u64) {
    let record = loop {
        let record = UpgradeRecord::read(&ctx.paths.root).filter(|record| record.order == order);
        match record.filter(|record| record.done || !record.failed.is_empty()) {
            Some(record) => break record,
            None => tokio::time::sleep(POLL_INTERVAL).await,
        }
    };

    if let Err(error) = remove_dir_if_present(&ctx.paths.upgrade_dir()) {
        tracing::warn!(%error, "failed to remove downloaded binary from the state directory");
    }
    publish_status(ctx, record);
}

fn publish_status(ctx: &UpgradeContext, record: UpgradeRecord) {
    ctx.status.send_replace(Some(record.into_report()));
}

fn remove_dir_if_present(dir: &Path) -> std::io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
