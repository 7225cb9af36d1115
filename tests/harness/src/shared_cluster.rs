//! A cluster that concurrent tests share, each in its own project.
//!
//! The first test starts the cluster, and the last one to end stops it. Every test holds its own
//! share of the host, so [`exclusive_host`](crate::exclusive_host) treats it like any other.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use tempfile::TempDir;

use crate::{Cluster, barrier};

/// Enough that no test waits for the stages of another.
const CPU_MILLI: u64 = 256_000;

static RUNNING: Mutex<Weak<SharedCluster>> = Mutex::new(Weak::new());

#[derive(Debug)]
struct SharedCluster {
    cluster: Cluster,
    projects_created: AtomicU32,
    has_failed_test: AtomicBool,
}

/// One test's project, which keeps the shared cluster running.
#[derive(Debug)]
pub(crate) struct SharedProject {
    shared: Arc<SharedCluster>,
    pub(crate) name: String,
}

impl SharedProject {
    /// Takes an unused project name, and starts the cluster unless it is running.
    pub(crate) fn join(binary: &Path) -> Self {
        let mut running = RUNNING.lock().unwrap_or_else(PoisonError::into_inner);
        let shared = running.upgrade().unwrap_or_else(|| {
            Arc::new(SharedCluster {
                cluster: Cluster::builder(binary).agents(1).cpu_milli(CPU_MILLI).start(),
                projects_created: AtomicU32::new(0),
                has_failed_test: AtomicBool::new(false),
            })
        });
        *running = Arc::downgrade(&shared);

        let number = shared.projects_created.fetch_add(1, Ordering::Relaxed) + 1;
        Self { shared, name: format!("project-{number}") }
    }

    pub(crate) fn cluster(&self) -> &Cluster {
        &self.shared.cluster
    }

    /// Creates the test's directory, with its own barrier, where the node allows a `mount:`.
    pub(crate) fn create_dir(&self) -> TempDir {
        let mountable = self.cluster().root().join(barrier::FOLDER);
        let dir = tempfile::Builder::new()
            .prefix(&format!("{}-", self.name))
            .permissions(Permissions::from_mode(0o711))
            .tempdir_in(mountable)
            .expect("a temporary folder");
        fs_err::create_dir(dir.path().join(barrier::FOLDER)).expect("a folder");
        dir
    }
}

impl Drop for SharedProject {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.shared.has_failed_test.store(true, Ordering::Relaxed);
            eprintln!("the shared cluster's directory: {}", self.cluster().root().display());
        }
    }
}

impl Drop for SharedCluster {
    fn drop(&mut self) {
        if *self.has_failed_test.get_mut() {
            self.cluster.keep_dir();
        }
    }
}
