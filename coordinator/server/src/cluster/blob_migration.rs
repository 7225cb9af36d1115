//! Moves the blobs to another directory or bucket while the coordinators keep serving.
//!
//! Almost everything is copied first, with collection paused. Then:
//!
//! * A standalone coordinator records the new store and restarts. Startup copies the remainder while
//!   nothing is writing. If that fails, the blobs stay in the old directory.
//! * The leader of a shared store stops writing, copies the remainder, and commits the move to the
//!   replicated state in the same term. Each coordinator restarts with the new store once it sees
//!   that, and none writes to the old store again.
//!
//! Invariant: nothing is deleted from the old store, which is complete until the move is recorded.

mod checks;
mod copying;
mod following;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use runyard_blobs::store::CopyProgress;
use runyard_datadir::blob_dir::is_same;
use runyard_datadir::shared_blob_dir::{SharedDirSetup, moved};
use runyard_proto::v1::MoveBlobsResponse;
use runyard_state::{Command, RecordBlobMove, State};
use runyard_transport::task;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tonic::Status;

pub(crate) use self::checks::answer_check;
pub(crate) use self::following::follow_moves;
use super::context::ClusterContext;
use crate::grpc_status;

/// Interval between progress reports.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// How long after its restart the leader waits for the others, before it reports the move as done.
const OTHERS_MAX: Duration = Duration::from_secs(30);

/// The state of this coordinator's blob migration, if one is in progress.
#[derive(Debug)]
pub(crate) struct BlobMigration {
    home: PathBuf,
    /// The address on which the coordinator will listen for peers after the migration.
    peer_listen: SocketAddr,
    /// Cancelling this stops the coordinator.
    stop: CancellationToken,
    started: Instant,
    /// The number of the move that filled the store in use.
    store_number: u64,
    way: Mutex<Option<MigrationProgress>>,
    /// Why this coordinator cannot follow a committed move.
    follow_failure: Mutex<Option<String>>,
    is_done: AtomicBool,
}

#[derive(Debug, Clone, Default)]
struct MigrationProgress {
    to: String,
    copied: CopyProgress,
    /// The error that ended the migration; reported once.
    failed: Option<String>,
}

impl BlobMigration {
    pub(crate) fn new(home: PathBuf, peer_listen: SocketAddr, stop: CancellationToken) -> Self {
        Self {
            home,
            peer_listen,
            stop,
            started: Instant::now(),
            store_number: 0,
            way: Mutex::default(),
            follow_failure: Mutex::default(),
            is_done: AtomicBool::new(false),
        }
    }

    pub(crate) fn with_store_number(self, store_number: u64) -> Self {
        Self { store_number, ..self }
    }

    /// Records that startup failed to copy the remainder. `stayed` holds the target and the error,
    /// which the next migration request receives.
    pub(crate) fn after(self, stayed: Option<(String, String)>) -> Self {
        let way = stayed.map(|(to, why)| MigrationProgress {
            to,
            failed: Some(why),
            ..Default::default()
        });
        Self { way: Mutex::new(way), ..self }
    }

    /// Returns whether the coordinator stopped in order to restart.
    pub(crate) fn is_done(&self) -> bool {
        self.is_done.load(Ordering::Acquire)
    }

    /// Returns whether the blobs have left the store that this coordinator has open.
    pub(crate) fn is_outdated(&self, state: &State) -> bool {
        state.blob_move.number > self.store_number
    }

    fn restart(&self) {
        // A coordinator that is being stopped for another reason stays stopped.
        if !self.stop.is_cancelled() {
            self.is_done.store(true, Ordering::Release);
            self.stop.cancel();
        }
    }

    fn way(&self) -> MutexGuard<'_, Option<MigrationProgress>> {
        self.way.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Marks a migration as in progress. Returns `false` if one already was.
    fn begin(&self, to: String) -> bool {
        let mut way = self.way();
        let is_first = way.is_none();
        way.get_or_insert(MigrationProgress { to, ..Default::default() });
        is_first
    }

    /// Returns the setup that reads and writes the markers of a move's target.
    fn setup<'a>(&'a self, group: &'a str, move_number: u64) -> SharedDirSetup<'a> {
        SharedDirSetup { home: &self.home, group, is_alone: true, has_blobs: true, move_number }
    }
}

/// Runs `work` on a blocking thread. `what` names it in case it panics.
async fn blocking<T: Send + 'static>(
    what: &'static str,
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|error| Err(grpc_status::task_failure(what, &error)))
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
    let (moving, to) = (&ctx.blob_migration, checks::parse_target(dir)?);
    let recorded = ctx.replicated.local_view().state.blob_move.clone();
    if recorded.number > moving.store_number {
        let failure = moving.follow_failure.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let Some(why) = failure else { return Ok(progress(moving.way().as_ref())) };
        return Err(Status::failed_precondition(format!(
            "the blobs have been moved to {}, but the leader cannot use it and keeps trying: {why}",
            recorded.to
        )));
    }
    if ctx.store.is_shared() && is_same(ctx.store.location(), &to) {
        let left = match recorded.number {
            0 => Some(moved(&moving.home))
                .filter(|left| left.exists())
                .map(|left| left.display().to_string()),
            _ if checks::check_peers(ctx, None).await.is_ok() => Some(recorded.from),
            _ if moving.started.elapsed() < OTHERS_MAX => return Ok(progress(None)),
            // A coordinator that has missed the move needs the old store for one more start.
            _ => None,
        };
        return Ok(MoveBlobsResponse {
            is_done: true,
            left: left.unwrap_or_default(),
            ..Default::default()
        });
    }
    let known = moving.way().clone();
    match known {
        Some(MigrationProgress { failed: Some(why), to: tried, .. }) => {
            moving.way().take();
            if tried == to.to_string() {
                return Err(failed(&why));
            }
        }
        Some(way) if way.to != to.to_string() => {
            return Err(Status::failed_precondition(format!(
                "the blobs are already being moved to {}",
                way.to
            )));
        }
        Some(way) => return Ok(progress(Some(&way))),
        None => {}
    }
    if let Some(why) = recorded.failure {
        let told = Command::RecordBlobMove(RecordBlobMove::SetFailure(None));
        ctx.replicated.propose(told).await.map_err(grpc_status::status)?;
        return Err(failed(&why));
    }
    if !ctx.store.is_writer() {
        return Err(Status::unavailable("the leader is still opening the blob store; try again"));
    }
    checks::check_locally(ctx, &to).await?;
    // Of two concurrent requests, only one starts the migration.
    if moving.begin(to.to_string()) {
        drop(task::spawn("move-blobs", copying::carry(ctx.clone(), to)));
    }
    Ok(progress(None))
}

fn progress(way: Option<&MigrationProgress>) -> MoveBlobsResponse {
    let CopyProgress { there, all } = way.map(|way| way.copied).unwrap_or_default();
    MoveBlobsResponse { copied_bytes: there, all_bytes: all, ..Default::default() }
}

fn failed(why: &str) -> Status {
    Status::failed_precondition(format!(
        "failed to move the blobs: {why}; they remain in place, and repeating the command resumes the move"
    ))
}

#[cfg(test)]
mod tests {
    use runyard_blobs::BlobStore;
    use runyard_blobs::store::{BlobLocation, StoreFiles};
    use runyard_datadir::blob_dir::{remember, remembered};
    use runyard_datadir::directory::{load, store_dir};
    use runyard_datadir::init::init;
    use runyard_types::ProjectName;

    use super::*;
    use crate::config::ServerConfig;
    use crate::startup::{ShutdownReason, start};

    #[tokio::test]
    async fn move_to_a_bucket_is_refused_before_finalize_and_other_urls_are_no_directories() {
        let stage = crate::testing::TestServer::new().await;
        let ctx = stage.ctx.cluster_context();
        let inside = format!("{}/below", ctx.store.location());
        for (to, why) in [
            ("s3://bucket/blobs", "runyard cluster finalize"),
            ("gs://bucket", "`gs:` is not supported"),
            ("shared", "not an absolute path"),
            (inside.as_str(), "inside the current blob directory"),
        ] {
            let refused = ask(&ctx, to).await.expect_err(to);
            assert!(refused.message().contains(why), "{refused}");
        }
    }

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
        let (group, target) = (&identity.group, StoreFiles::folder(&shared));
        let sharer =
            SharedDirSetup { home: &home, group, is_alone: true, has_blobs: true, move_number: 0 };
        sharer.claim(&BlobLocation::Folder(store_dir(&home)), &target).expect("it is empty");
        remember(&home, target.location()).expect("written");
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
        assert_eq!(remembered(&home).expect("read"), Some(BlobLocation::Folder(shared)));
    }
}
