//! Keeps baselines across restarts, in `baselines.json` in the gateway's state directory. A baseline
//! holds the earlier measurements that a revision is compared with once it serves alone.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use fs_err as fs;
use runyard_evaluation::watch::WatchBaseline;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::outage::KnownKinds;

const FILE: &str = "baselines.json";

/// Baselines by `PROJECT/DEPLOYMENT` and revision.
type Baselines = BTreeMap<String, BTreeMap<u32, StoredBaseline>>;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct StoredBaseline {
    #[serde(flatten)]
    pub(super) samples: WatchBaseline,
    #[serde(default)]
    pub(super) kinds: KnownKinds,
}

#[derive(Debug)]
pub(crate) struct BaselineStore {
    path: PathBuf,
    state: Mutex<BaselineStoreState>,
    /// Wakes the writer task.
    wake_writer: Arc<Notify>,
}

#[derive(Debug)]
struct BaselineStoreState {
    baselines: Baselines,
    is_written: bool,
}

impl BaselineStore {
    /// Loads the baselines. An unreadable file is ignored, because serving matters more.
    pub(crate) fn open(folder: &Path, wake_writer: Arc<Notify>) -> Self {
        let path = folder.join(FILE);
        let read = fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
        let baselines = read.unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                let path = path.display();
                tracing::warn!(%error, %path, "failed to read watch baselines; collecting new ones");
            }
            Baselines::new()
        });
        Self {
            path,
            state: Mutex::new(BaselineStoreState { baselines, is_written: true }),
            wake_writer,
        }
    }

    pub(super) fn get(&self, deployment: &str, revision: u32) -> Option<StoredBaseline> {
        self.lock().baselines.get(deployment)?.get(&revision).cloned()
    }

    pub(super) fn set(&self, deployment: &str, revision: u32, baseline: StoredBaseline) {
        let mut state = self.lock();
        state.baselines.entry(deployment.to_owned()).or_default().insert(revision, baseline);
        state.is_written = false;
        self.wake_writer.notify_one();
    }

    /// Removes the baselines of a deployment's revisions that fail `keep`.
    pub(super) fn retain(&self, deployment: &str, keep: impl Fn(u32) -> bool) {
        let mut state = self.lock();
        let Some(revisions) = state.baselines.get_mut(deployment) else { return };
        let count_before = revisions.len();
        revisions.retain(|revision, _| keep(*revision));
        if revisions.len() < count_before {
            state.baselines.retain(|_, revisions| !revisions.is_empty());
            state.is_written = false;
            self.wake_writer.notify_one();
        }
    }

    /// Persists pending changes with `replace_file`. After a failure, the next call tries again.
    pub(crate) fn write(&self, replace_file: impl FnOnce(&Path, &[u8]) -> io::Result<()>) {
        let bytes = {
            let mut state = self.lock();
            if std::mem::replace(&mut state.is_written, true) {
                return;
            }
            serde_json::to_vec(&state.baselines).map_err(io::Error::from)
        };

        if let Err(error) = bytes.and_then(|bytes| replace_file(&self.path, &bytes)) {
            tracing::warn!(%error, "failed to persist watch baselines");
            self.lock().is_written = false;
        }
    }

    fn lock(&self) -> MutexGuard<'_, BaselineStoreState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn baseline_without_kinds_of_request_loads() {
        let folder = tempfile::tempdir().expect("a folder");
        let contents = r#"{"p/d":{"2":{"errors":{"events":1,"total":90},"signals":[]}}}"#;
        fs::write(folder.path().join(FILE), contents).expect("a file");

        let stored = BaselineStore::open(folder.path(), Arc::default()).get("p/d", 2);
        assert_eq!(stored.expect("a baseline").kinds, KnownKinds::default());
    }
}
