//! Tests over a real blob store and a fake replicated state.

mod artifacts;
mod commits;
mod entities;
mod points;
mod search;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use futures::TryStreamExt as _;
use futures::future::BoxFuture;
use runyard_blobs::BlobStore;
use runyard_blobs::store::{CollectionMode, GracePeriod, RootShape};
use runyard_types::{AttemptKey, Digest, ProjectName, RunName, Uid};
use tokio_util::sync::CancellationToken;

use crate::*;

/// How the fake state answers proposals.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
enum ProposalFault {
    #[default]
    None,
    Rejected,
    /// The proposal commits, but its proposer gets an error.
    ReplyLost,
}

#[derive(Debug, Default)]
struct FakeState {
    root: Option<Digest>,
    commits: usize,
    fault: ProposalFault,
    /// The host's method whose next call panics.
    panicking_method: Option<&'static str>,
    is_over_quota: bool,
    memory_bytes_max: Option<u64>,
    ended: BTreeMap<AttemptKey, AttemptEnd>,
    deleted: BTreeSet<RunName>,
}

#[derive(Debug, Default)]
struct FakeHost {
    state: Mutex<FakeState>,
    /// Proposals wait while a test holds this.
    barrier: tokio::sync::Mutex<()>,
    proposed: tokio::sync::Notify,
}

impl FakeHost {
    fn panic_if_asked(&self, method: &str) {
        let asked = self.state().panicking_method.take_if(|name| *name == method);
        assert!(asked.is_none(), "broken on purpose");
    }

    fn state(&self) -> MutexGuard<'_, FakeState> {
        self.state.lock().expect("no panic")
    }
}

impl TrackingHost for FakeHost {
    fn root(&self, _: &ProjectName) -> Option<Digest> {
        self.panic_if_asked("root");
        self.state().root
    }

    fn commit(
        &self,
        _: &ProjectName,
        from: Option<Digest>,
        to: Digest,
    ) -> BoxFuture<'_, Result<(), TrackingError>> {
        Box::pin(async move {
            self.panic_if_asked("commit");
            self.proposed.notify_waiters();
            let _passed = self.barrier.lock().await;
            let mut state = self.state();
            let is_applied = state.root == from && state.fault != ProposalFault::Rejected;
            if is_applied {
                (state.root, state.commits) = (Some(to), state.commits + 1);
            }
            match is_applied && state.fault == ProposalFault::None {
                true => Ok(()),
                false => Err(TrackingError::Unavailable("no leader".to_owned())),
            }
        })
    }

    fn admit(&self, _: &ProjectName, within_quota: bool) -> Result<(), TrackingError> {
        match within_quota && self.state().is_over_quota {
            true => Err(TrackingError::Refused("over quota".to_owned())),
            false => Ok(()),
        }
    }

    fn memory_bytes_max(&self) -> u64 {
        self.state().memory_bytes_max.unwrap_or(u64::MAX)
    }

    fn state_index(&self) -> u64 {
        self.state().ended.len() as u64
    }

    fn attempt_end(&self, attempt: &AttemptKey) -> Option<AttemptEnd> {
        self.state().ended.get(attempt).copied()
    }

    fn is_run_deleted(&self, _: &ProjectName, run: &RunName) -> bool {
        self.state().deleted.contains(run)
    }
}

struct TestProject {
    host: Arc<FakeHost>,
    blobs: Arc<BlobStore>,
    store: TrackingStore,
    user: ProjectTracking,
    _dir: tempfile::TempDir,
}

impl TestProject {
    /// Prefers a directory in memory, where the many fsyncs cost nothing.
    fn new() -> Self {
        let dir =
            tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).expect("a folder");
        let blobs = Arc::new(BlobStore::open(dir.path()).expect("a store"));
        let host = Arc::new(FakeHost::default());
        let store = TrackingStore::new(Arc::clone(&blobs), host.clone());
        Self { user: store.project(&project()), host, blobs, store, _dir: dir }
    }

    /// Returns what a new leader would see.
    fn successor(&self) -> ProjectTracking {
        TrackingStore::new(Arc::clone(&self.blobs), self.host.clone()).project(&project())
    }

    fn stage(&self, key: &str) -> ProjectTracking {
        let run_uid = Uid::parse("01ARZ3NDEKTSV4RRFFQ69G5FAV").expect("a ULID");
        self.user.clone().written_by(Some(StageOrigin { attempt: attempt(key), run_uid }))
    }

    /// Deletes every chunk that is neither below the committed root nor guarded.
    async fn collect(&self) {
        let turn = self.blobs.acquire_collection_permit().await.expect("no pause");
        let (mode, stop) = (CollectionMode::Thorough, CancellationToken::new());
        let mut collection =
            self.blobs.begin_collection(turn, &project(), mode, stop).expect("begun");
        if let Some(root) = self.host.root(&project()) {
            collection.mark(root, RootShape::Tree, true).expect("the root is complete");
        }
        collection.plan(GracePeriod::default()).expect("planned");
        while collection.copy_next_batch().expect("copied") {
            let packs = collection.evict().expect("evicted");
            self.blobs.delete_condemned(&project(), &packs).expect("deleted");
        }
        collection.finish().expect("finished");
    }

    fn stored_bytes(&self) -> u64 {
        self.blobs.stored_bytes(&project())
    }
}

fn project() -> ProjectName {
    ProjectName::default_project()
}

fn attempt(key: &str) -> AttemptKey {
    AttemptKey::parse(&project(), key).expect("an attempt")
}

fn pairs(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

fn metric(key: &str, step: i64, value: f64) -> LoggedMetric {
    let point = MetricPoint { step, timestamp_ms: 1_000 + step.rem_euclid(1 << 40), value };
    LoggedMetric { key: key.to_owned(), point, ..LoggedMetric::default() }
}

fn metrics(metrics: Vec<LoggedMetric>) -> RunBatch {
    RunBatch { metrics, ..RunBatch::default() }
}

fn params(params: &[(&str, &str)]) -> RunBatch {
    RunBatch { params: pairs(params), ..RunBatch::default() }
}

async fn new_run(tracking: &ProjectTracking) -> String {
    tracking.create_run(NewRun::default()).await.expect("a run").id.clone()
}

async fn get_run(tracking: &ProjectTracking, id: &str) -> Arc<TrackedRun> {
    Arc::clone(tracking.snapshot().await.expect("loaded").run(id).expect("a run"))
}

async fn values(tracking: &ProjectTracking, id: &str, key: &str) -> Vec<f64> {
    let points = tracking.metric_history(id, key).await.expect("a history");
    points.iter().map(|point| point.value).collect()
}

async fn put(
    tracking: &ProjectTracking,
    owner: &ArtifactOwner,
    path: &str,
    data: &[u8],
) -> Result<(), TrackingError> {
    let mut upload = tracking.upload_artifact(owner, path).await?;
    for part in data.chunks(300_001) {
        upload.write(part).await?;
    }
    upload.finish().await
}

async fn get(tracking: &ProjectTracking, owner: &ArtifactOwner, path: &str) -> Vec<u8> {
    let download = tracking.open_artifact(owner, path).await.expect("a file");
    let size = download.bytes;
    let data = download.into_stream().try_collect::<Vec<_>>().await.expect("it reads").concat();
    assert_eq!(data.len() as u64, size);
    data
}

/// Returns incompressible bytes.
fn noise(bytes: usize) -> Vec<u8> {
    let blocks = (0..bytes.div_ceil(32)).map(|n| *Digest::of(&n.to_le_bytes()).as_bytes());
    blocks.collect::<Vec<_>>().concat()[..bytes].to_vec()
}

#[track_caller]
fn assert_invalid<T: std::fmt::Debug>(result: Result<T, TrackingError>, words: &str) {
    assert!(
        matches!(&result, Err(TrackingError::Invalid(why)) if why.contains(words)),
        "{result:?}"
    );
}
