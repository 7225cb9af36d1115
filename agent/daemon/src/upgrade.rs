//! Another program for this agent, as the group wants it.
//!
//! The agent fetches the program, and hands it to whoever has started it ([`Config::upgrades`](crate::AgentConfig::upgrades)):
//! that one puts it in place, has the agent go on as it, and notes in the agent's folder what came of it. Whoever tells the
//! group that may be another program by then.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use fs_err as fs;
use runyard_blobs::{Downloader, RelPath, TransferError};
use runyard_proto::agent::{UpgradeOrder, UpgradeReport};
use runyard_types::{Digest, ProjectName};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, watch};

use crate::client::CoordinatorClient;
use crate::fault::chain;
use crate::state_dir::{AgentPaths, replace};
use crate::tasks::TaskSpawner;

/// How often it is looked whether there is word of an order.
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// A program that the group wants here, fetched and verified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpgradeBinary {
    /// Tells the order from any other.
    pub order: u64,
    /// Where it lies; whoever takes it copies it.
    pub file: PathBuf,
    /// What it has to say that it is.
    pub version: String,
    /// How long it may take to be where the old one was; then that returns.
    pub within: Duration,
}

/// What has become of an order so far, as it is noted in the agent's folder.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpgradeRecord {
    /// Which one.
    pub order: u64,
    /// The agent works as the new program, and has a session if it had one before.
    pub done: bool,
    /// Why the old program stays; empty while nobody knows.
    pub failed: String,
}

impl UpgradeRecord {
    fn file(dir: &Path) -> PathBuf {
        dir.join("upgrade.json")
    }

    /// Notes it in the folder of an agent.
    ///
    /// # Errors
    /// The folder can't be written to. The group then waits until it gives the node up.
    pub fn note(&self, dir: &Path) -> std::io::Result<()> {
        replace(&Self::file(dir), &serde_json::to_vec(self).expect("plain data is JSON"))
    }

    fn read(dir: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(Self::file(dir)).ok()?).ok()
    }

    fn report(self) -> UpgradeReport {
        UpgradeReport { order: self.order, done: self.done, failed: self.failed }
    }
}

/// What is needed to download a new binary and to report the result of the upgrade.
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

/// What is known of the last order, as an agent begins.
pub(crate) fn load_status(paths: &AgentPaths) -> Option<UpgradeReport> {
    UpgradeRecord::read(&paths.root).map(UpgradeRecord::report)
}

/// Goes on waiting for word of an order that this agent began under.
pub(crate) fn resume(ctx: &Arc<UpgradeContext>) {
    let known = ctx.status.borrow().clone();
    if let Some(known) = known.filter(|known| !known.done && known.failed.is_empty()) {
        let one = ctx.clone();
        ctx.tasks.spawn("upgrade", async move { wait_for_result(&one, known.order).await });
    }
}

/// Does what the group wants, unless it was heard before.
pub(crate) fn handle_order(ctx: &Arc<UpgradeContext>, order: UpgradeOrder) {
    let Some(install) = ctx.installer.clone() else { return };
    let number = order.order;
    let is_new = ctx.status.send_if_modified(|known| {
        let is_new = known.as_ref().is_none_or(|known| known.order != number);
        if is_new {
            *known = Some(UpgradeReport { order: number, ..UpgradeReport::default() });
        }
        is_new
    });
    if !is_new {
        return;
    }
    tracing::info!(order = number, version = order.version, "the group wants another program here");
    let one = ctx.clone();
    ctx.tasks.spawn_io("upgrade", async move {
        match fetch(&one, &order).await {
            Ok(file) => {
                let (version, within) = (order.version, Duration::from_millis(order.within_ms));
                let program = UpgradeBinary { order: number, file, version, within };
                let _ = install.send(program).await;
                wait_for_result(&one, number).await;
            }
            Err(why) => {
                tracing::warn!(order = number, why, "the new program cannot be had");
                let failed = format!("the new program cannot be had: {why}");
                let word = UpgradeRecord { order: number, done: false, failed };
                // A later start of the agent is not to begin anew with it.
                let _ = word.note(&one.paths.root);
                publish_status(&one, word);
            }
        }
    });
}

/// Brings the program here: its bytes are verified on their way.
async fn fetch(ctx: &UpgradeContext, order: &UpgradeOrder) -> Result<PathBuf, String> {
    let root = Digest::parse(&order.root).map_err(|error| error.to_string())?;
    let project = ProjectName::new(&order.project).map_err(|error| error.to_string())?;
    let (dir, remote) = (ctx.paths.upgrade(), ctx.client.remote(&project));
    clear(&dir).map_err(|error| error.to_string())?;
    let to = dir.clone();
    let fetched = ctx.client.transfers.data(&ctx.tasks.stop, move || async move {
        let downloader = Downloader::new(remote);
        let tree = downloader.tree(root).await?;
        downloader.fetch_tree(&tree, &RelPath::default(), &to).await?;
        Ok::<_, TransferError>(tree.files.first().map(|file| to.join(file.path.as_str())))
    });
    let fetched = fetched.await.ok_or("fetching it was cut off")?;
    let file = fetched.map_err(|error| chain(&error))?;
    file.ok_or_else(|| "there is no file in it".to_owned())
}

/// Waits until it is known what came of an order, and tells that.
async fn wait_for_result(ctx: &UpgradeContext, order: u64) {
    let word = loop {
        let word = UpgradeRecord::read(&ctx.paths.root).filter(|word| word.order == order);
        match word.filter(|word| word.done || !word.failed.is_empty()) {
            Some(word) => break word,
            None => tokio::time::sleep(POLL_INTERVAL).await,
        }
    };
    if let Err(error) = clear(&ctx.paths.upgrade()) {
        tracing::warn!(%error, "the file of the new program stays in the agent's folder");
    }
    publish_status(ctx, word);
}

fn publish_status(ctx: &UpgradeContext, word: UpgradeRecord) {
    ctx.status.send_replace(Some(word.report()));
}

fn clear(dir: &Path) -> std::io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
