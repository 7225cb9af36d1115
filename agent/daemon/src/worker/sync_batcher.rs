//! Makes finished workers' output durable before their ends are reported, with one `syncfs` for all
//! workers that ended in the meantime.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use fs_err as fs;
use runyard_transport::task::blocking;
use tokio::sync::Mutex;

use super::WorkerHandle;
use crate::fault::WorkerFailure;
use crate::host::{SyncFile, SyncScope};
use crate::stage_files::open_stage_file;
use crate::state_dir::AgentPaths;

/// Time that a worker waits for the shared `syncfs` before it fsyncs its own files instead.
/// `syncfs` flushes all dirty data, including other workers' checkpoints, so it can be slow.
const BATCH_TIMEOUT: Duration = Duration::from_millis(500);

/// Batches `syncfs` calls, running one at a time.
#[derive(Debug)]
pub(crate) struct SyncBatcher {
    /// The function that calls `fsync` or `syncfs`.
    sync: SyncFile,
    root: PathBuf,
    /// Number of calls started.
    calls_started: AtomicU64,
    /// The sequence number of the last successful call. The lock is held during a call.
    last_completed: Arc<Mutex<u64>>,
}

impl SyncBatcher {
    /// Creates a batcher for the file system that holds `root`.
    pub(crate) fn new(sync: SyncFile, root: &Path) -> Self {
        Self {
            sync,
            root: root.to_owned(),
            calls_started: AtomicU64::new(0),
            last_completed: Arc::default(),
        }
    }

    /// Returns once everything written before this call is durable. That takes a `syncfs` that
    /// starts later, which all callers waiting by then share.
    ///
    /// One shared `syncfs` is much cheaper than syncing each worker's files and directories, and
    /// its cost barely grows with the number of workers.
    async fn sync_file_system(&self) -> Result<(), WorkerFailure> {
        let started_before = self.calls_started.load(Ordering::SeqCst);
        let mut last_completed = self.last_completed.clone().lock_owned().await;
        if *last_completed > started_before {
            return Ok(());
        }

        let sequence = self.calls_started.fetch_add(1, Ordering::SeqCst) + 1;
        let (sync, root) = (self.sync, self.root.clone());
        // The closure holds the lock until it finishes, even if the caller is cancelled, so calls
        // never overlap.
        let mut syncfs = move || -> io::Result<()> {
            sync(fs::File::open(&root)?.file(), SyncScope::FileSystem)?;
            *last_completed = sequence;
            Ok(())
        };
        blocking(move || syncfs().map_err(|error| WorkerFailure::system_error_from(&error))).await?
    }

    /// Returns once the worker's output is durable. A sync error is only logged and the end is
    /// still reported, since the result is known and the log is still being shipped to the store.
    pub(crate) async fn sync_worker(&self, paths: &AgentPaths, worker: &WorkerHandle) {
        let fallback = async {
            tokio::time::sleep(BATCH_TIMEOUT).await;
            let (shim_dir, worker_dir) = (worker.shim_path(paths), worker.folder(paths));
            let sync = self.sync;
            let sync_each = move || sync_files(sync, &shim_dir, &worker_dir);
            blocking(move || sync_each().map_err(|error| WorkerFailure::system_error_from(&error)))
                .await?
        };

        // Cancel-safe: an abandoned sync continues, and other callers share it.
        let result = tokio::select! {
            result = self.sync_file_system() => result,
            result = fallback => result,
        };
        if let Err(fault) = result {
            tracing::error!(
                worker = %worker.key, reason = fault.reason,
                "failed to sync worker output; a power failure now could truncate its log"
            );
        }
    }
}

/// Fsyncs the files and directories needed to find and read a worker's log and metrics.
fn sync_files(sync: SyncFile, shim_dir: &Path, worker_dir: &Path) -> io::Result<()> {
    let sync_path = |path: &Path| match fs::File::open(path) {
        Ok(file) => sync(file.file(), SyncScope::File),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    };

    for folder in [&shim_dir.join("spool"), shim_dir, worker_dir] {
        for entry in fs::read_dir(folder)? {
            let entry = entry?;
            if entry.file_type()?.is_file() {
                sync_path(&entry.path())?;
            }
        }
        sync_path(folder)?;
    }

    // The stage controls this path. If it is no longer a regular file, there are no metrics to
    // sync.
    let workspace_root = worker_dir.join("space");
    if let Ok(metrics) = open_stage_file(&workspace_root, "run/metrics.jsonl") {
        sync(&metrics, SyncScope::File)?;
    }
    [shim_dir, worker_dir].into_iter().filter_map(Path::parent).try_for_each(sync_path)
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::sync::atomic::AtomicBool;

    use super::*;
    use crate::host::sync;

    static CALLS: AtomicU64 = AtomicU64::new(0);
    static HOLDS: AtomicBool = AtomicBool::new(true);

    fn slow(_: &File, extent: SyncScope) -> io::Result<()> {
        assert_eq!(extent, SyncScope::FileSystem);
        CALLS.fetch_add(1, Ordering::SeqCst);
        while HOLDS.load(Ordering::SeqCst) {
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok(())
    }

    #[tokio::test]
    async fn sync_requests_during_a_sync_share_the_next_one() {
        let syncs = SyncBatcher::new(slow, Path::new("/"));
        let late = async {
            while CALLS.load(Ordering::SeqCst) == 0 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            let asked = async {
                tokio::join!(
                    syncs.sync_file_system(),
                    syncs.sync_file_system(),
                    syncs.sync_file_system()
                )
            };
            let free = async { HOLDS.store(false, Ordering::SeqCst) };
            tokio::join!(asked, free).0
        };
        let (first, (a, b, c)) = tokio::join!(syncs.sync_file_system(), late);
        for done in [first, a, b, c] {
            done.expect("no error");
        }
        assert_eq!(CALLS.load(Ordering::SeqCst), 2);
    }

    #[tokio::test]
    async fn cancelled_sync_request_does_not_cause_concurrent_syncs() {
        static UNDER_WAY: AtomicU64 = AtomicU64::new(0);
        static MOST: AtomicU64 = AtomicU64::new(0);
        fn slow(_: &File, _: SyncScope) -> io::Result<()> {
            let now = UNDER_WAY.fetch_add(1, Ordering::SeqCst) + 1;
            MOST.fetch_max(now, Ordering::SeqCst);
            // A disk that is slower than the callers wait.
            std::thread::sleep(Duration::from_millis(50));
            UNDER_WAY.fetch_sub(1, Ordering::SeqCst);
            Ok(())
        }
        let syncs = SyncBatcher::new(slow, Path::new("/"));
        for _ in 0..5 {
            let _ = tokio::time::timeout(Duration::from_millis(5), syncs.sync_file_system()).await;
        }
        syncs.sync_file_system().await.expect("no error");
        assert_eq!(MOST.load(Ordering::SeqCst), 1);
    }

    #[test]
    fn worker_file_sync_tolerates_some_missing_files() {
        let dir = tempfile::tempdir().expect("a folder");
        let (shim, own) = (dir.path().join("workers/w"), dir.path().join("spaces/w"));
        assert!(sync_files(sync, &shim, &own).is_err(), "nothing is there");
        fs::create_dir_all(shim.join("spool")).expect("made");
        fs::create_dir_all(own.join("space")).expect("made");
        fs::write(shim.join("spool/0.seg"), "x").expect("written");
        sync_files(sync, &shim, &own).expect("synced");
    }
}
