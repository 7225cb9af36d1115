//! Migrates a standalone coordinator's blobs to a shared directory while it keeps serving.
//!
//! Almost everything is copied first. The coordinator then records the new directory and restarts.
//! Startup copies the remainder while nothing is writing. If that fails for lack of space, the
//! blobs stay in the old directory.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use runyard_blobs::store::{CopyProgress, StoreCopyOptions};
use runyard_datadir::blob_dir::{is_same, prepare, remember};
use runyard_datadir::shared_blob_dir::{SharedDirSetup, coming, moved};
use runyard_proto::v1::MoveBlobsResponse;
use runyard_support::error_chain;
use runyard_transport::task;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::context::ClusterContext;
use crate::grpc_status;

/// Maximum number of bytes left to copy while the coordinator is down.
const REST_MAX: u64 = 256 << 20;
/// Maximum number of copy rounds. If more than `REST_MAX` is written during every round, the
/// remainder never shrinks.
const ROUNDS_MAX: usize = 8;
/// Interval between progress reports.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// The state of this coordinator's blob migration, if one is in progress.
#[derive(Debug)]
pub(crate) struct BlobMigration {
    home: PathBuf,
    /// The address on which the coordinator will listen for peers after the migration.
    peer_listen: SocketAddr,
    /// Cancelling this stops the coordinator.
    stop: CancellationToken,
    way: Mutex<Option<MigrationProgress>>,
    is_done: AtomicBool,
}

#[derive(Debug, Clone)]
struct MigrationProgress {
    to: PathBuf,
    copied: CopyProgress,
    /// The error that ended the migration; reported once.
    failed: Option<String>,
}

impl BlobMigration {
    pub(crate) fn new(home: PathBuf, peer_listen: SocketAddr, stop: CancellationToken) -> Self {
        Self { home, peer_listen, stop, way: Mutex::default(), is_done: AtomicBool::new(false) }
    }

    /// Records that startup failed to copy the remainder. `stayed` holds the target directory and
    /// the error, which the next migration request receives.
    pub(crate) fn after(self, stayed: Option<(PathBuf, String)>) -> Self {
        let way = stayed.map(|(to, why)| MigrationProgress {
            to,
            copied: CopyProgress::default(),
            failed: Some(why),
        });
        Self { way: Mutex::new(way), ..self }
    }

    /// Returns whether the coordinator stopped in order to restart with the new blob directory.
    pub(crate) fn is_done(&self) -> bool {
        self.is_done.load(Ordering::Acquire)
    }

    fn way(&self) -> MutexGuard<'_, Option<MigrationProgress>> {
        self.way.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Marks a migration as in progress. Returns `false` if one already was.
    fn begin(&self, to: &Path) -> bool {
        let mut way = self.way();
        let is_first = way.is_none();
        let (to, copied) = (to.to_owned(), CopyProgress::default());
        way.get_or_insert(MigrationProgress { to, copied, failed: None });
        is_first
    }

    /// Records progress. Returns whether copying should continue.
    fn note(&self, copied: CopyProgress) -> bool {
        if let Some(way) = self.way().as_mut() {
            way.copied = copied;
        }
        !self.stop.is_cancelled()
    }

    /// Copies until little is left, then triggers a restart of the coordinator.
    fn carry(&self, from: &Path, to: &Path) -> Result<(), String> {
        let copying = StoreCopyOptions { from, to, making: &coming(to), in_use: true };
        for _ in 0..ROUNDS_MAX {
            let copied =
                copying.run(|copied| self.note(copied)).map_err(|error| error_chain(&error))?;
            if copied < REST_MAX || self.stop.is_cancelled() {
                break;
            }
        }
        // If the coordinator is being stopped for another reason, abandon the migration.
        if !self.stop.is_cancelled() {
            remember(&self.home, to).map_err(|error| error_chain(&error))?;
            tracing::info!(to = %to.display(), "blobs copied; restarting with the new blob directory");
            self.is_done.store(true, Ordering::Release);
            self.stop.cancel();
        }
        Ok(())
    }
}

/// Migrates the blobs to `dir` and streams progress. The migration continues if the client
/// disconnects. Repeating the request resumes an interrupted migration.
pub(crate) async fn follow(
    ctx: ClusterContext,
    dir: String,
) -> Result<mpsc::Receiver<Result<MoveBlobsResponse, Status>>, Status> {
    let (send, receive) = mpsc::channel(1);
    let mut next = Ok(ask(&ctx, &dir).await?);
    drop(task::spawn("blobs-told", async move {
        loop {
            let is_last = next.as_ref().map_or(true, |told| told.is_done);
            if send.send(next).await.is_err() || is_last {
                return;
            }
            tokio::select! {
                // Both branches are cancel-safe. The client retries, and the restarted coordinator
                // responds.
                () = ctx.blob_migration.stop.cancelled() => return,
                () = tokio::time::sleep(PROGRESS_INTERVAL) => next = ask(&ctx, &dir).await,
            }
        }
    }));
    Ok(receive)
}

async fn ask(ctx: &ClusterContext, dir: &str) -> Result<MoveBlobsResponse, Status> {
    let to = PathBuf::from(dir);
    if !to.is_absolute() {
        return Err(Status::invalid_argument(format!(
            "`{dir}` is not an absolute path; specify a directory on the coordinator's host"
        )));
    }
    let (moving, from) = (&ctx.blob_migration, ctx.store.dir().to_owned());
    if ctx.store.is_shared() {
        if !is_same(&from, &to) {
            return Err(Status::failed_precondition(format!(
                "the blobs are already in the shared directory {}; to move them elsewhere, see \
                 docs/guide/recover.md, under `A disk is full`",
                from.display()
            )));
        }
        let left = Some(moved(&moving.home)).filter(|left| left.exists());
        let left = left.map_or_else(String::new, |left| left.display().to_string());
        return Ok(MoveBlobsResponse { is_done: true, left, ..Default::default() });
    }
    if to.starts_with(&from) {
        return Err(Status::invalid_argument(format!(
            "`{dir}` is inside the current blob directory; specify a directory outside it"
        )));
    }
    let known = moving.way().clone();
    match known {
        Some(MigrationProgress { failed: Some(why), .. }) => {
            moving.way().take();
            return Err(Status::failed_precondition(format!(
                "failed to move the blobs: {why}; they remain in place, and repeating the command resumes \
                 the move"
            )));
        }
        Some(way) if way.to != to => {
            return Err(Status::failed_precondition(format!(
                "the blobs are already being moved to {}",
                way.to.display()
            )));
        }
        Some(MigrationProgress { copied: CopyProgress { there, all }, .. }) => {
            return Ok(MoveBlobsResponse {
                copied_bytes: there,
                all_bytes: all,
                ..Default::default()
            });
        }
        None => {}
    }
    check(ctx, &to).await?;
    // Of two concurrent requests, only one starts the migration.
    if moving.begin(&to) {
        drop(task::spawn("move-blobs", carry(Arc::clone(moving), from, to)));
    }
    Ok(MoveBlobsResponse::default())
}

async fn carry(moving: Arc<BlobMigration>, from: PathBuf, to: PathBuf) {
    let carrying = Arc::clone(&moving);
    let carried = spawn_blocking(move || carrying.carry(&from, &to)).await;
    let carried =
        carried.unwrap_or_else(|error| Err(grpc_status::task_failure("copy the blobs", &error)));
    if let Err(why) = carried {
        tracing::warn!(%why, "failed to move blobs");
        if let Some(way) = moving.way().as_mut() {
            way.failed = Some(why);
        }
    }
}

/// Checks, while the coordinator is still serving, that it will be able to restart with its blobs
/// in `to`.
async fn check(ctx: &ClusterContext, to: &Path) -> Result<(), Status> {
    let (to, group) = (to.to_owned(), ctx.group.id.clone());
    let moving = Arc::clone(&ctx.blob_migration);
    let checked = spawn_blocking(move || {
        // Otherwise a typo or an unmounted file server would result in a directory on a local disk.
        if let Some(above) = to.parent().filter(|above| !above.is_dir()) {
            return Err(format!(
                "directory {} does not exist on the coordinator's host; mount or create it first",
                above.display()
            ));
        }
        std::net::TcpListener::bind(moving.peer_listen).map_err(|error| {
            format!(
                "cannot listen for other coordinators on {}: {error}; start this one with a different \
                 --peer-listen",
                moving.peer_listen
            )
        })?;
        let (home, is_alone, has_blobs) = (&moving.home, true, true);
        let sharer = SharedDirSetup { home, group: &group, is_alone, has_blobs };
        // The local disk may be full now, or by the time everything is copied.
        prepare(home, &to).map_err(|error| error_chain(&error))?;
        sharer.claim(&to).map_err(|error| error_chain(&error))
    });
    let checked = checked.await.map_err(|error| {
        Status::aborted(grpc_status::task_failure("check the new blob directory", &error))
    })?;
    checked.map_err(Status::failed_precondition)
}

#[cfg(test)]
mod tests {
    use runyard_blobs::BlobStore;
    use runyard_datadir::blob_dir::remembered;
    use runyard_datadir::directory::{load, store_dir};
    use runyard_datadir::init::init;
    use runyard_types::ProjectName;

    use super::*;
    use crate::config::ServerConfig;
    use crate::startup::{ShutdownReason, start};

    #[tokio::test(flavor = "multi_thread")]
    async fn f8_blob_migration_to_full_disk_keeps_blobs_and_reports_failure() {
        let dir = tempfile::tempdir().expect("a folder");
        let (home, shared) = (dir.path().join("home"), dir.path().join("shared"));
        init(&home).expect("a group");
        let own = BlobStore::open(store_dir(&home)).expect("a store");
        own.put_blob(&ProjectName::default_project(), "from before").expect("written");
        drop(own);
        // Recreate the state just before the restart. The obstructing file simulates a full disk.
        let (identity, _) = load(&home).expect("it is there");
        let sharer =
            SharedDirSetup { home: &home, group: &identity.group, is_alone: true, has_blobs: true };
        sharer.claim(&shared).expect("it is empty");
        remember(&home, &shared).expect("written");
        let in_the_way = shared.join("projects");
        fs_err::write(&in_the_way, "no folder").expect("written");

        let any: SocketAddr = "127.0.0.1:0".parse().expect("an address");
        let config = ServerConfig {
            dir: home.clone(),
            listen: any,
            hosts: vec!["127.0.0.1".into()],
            program: "/bin/false".into(),
            memory_bytes: None,
            blobs: None,
            peer_listen: any,
            node_timeouts: Default::default(),
        };
        let started = start(config, CancellationToken::new()).await.expect("it serves");
        let ctx = started.ctx();
        assert!(!ctx.store.is_shared(), "it has them to itself");
        assert_eq!(remembered(&home).expect("read"), None, "nor does the next start try it");

        let to = shared.display().to_string();
        let told = ask(&ctx.cluster_context(), &to).await.expect_err("they are not there");
        let parts = ["failed to move the blobs", "they remain in place", &to];
        assert!(parts.iter().all(|part| told.message().contains(part)), "{told}");
        // Nothing is copied either if the local disk has no space to record the new directory.
        let own = home.join("blobs.tmp");
        fs_err::create_dir(&own).expect("made");
        let told = ask(&ctx.cluster_context(), &to).await.expect_err("nothing can be written");
        assert!(told.message().contains("blobs.new"), "{told}");
        // Once there is space, the migration resumes.
        fs_err::remove_dir(own).expect("removed");
        fs_err::remove_file(in_the_way).expect("removed");
        ask(&ctx.cluster_context(), &to).await.expect("it begins");
        drop(ctx);
        assert_eq!(started.wait().await.expect("it stops"), ShutdownReason::BeginsAnew);
        assert_eq!(remembered(&home).expect("read"), Some(shared));
    }
}
