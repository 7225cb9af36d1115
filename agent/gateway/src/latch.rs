//! Persists rollbacks across restarts, in `latches.json` in the gateway's state directory.
//!
//! A *latch* is the record of one rollback. It keeps the revision from serving again.

use std::collections::BTreeMap;
use std::io;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use fs_err as fs;
use runyard_types::{DeploymentName, ProjectName};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::watch::BaselineStore;

const FILE: &str = "latches.json";
const VERSION: u32 = 1;

/// The file of rollback latches could not be used.
#[derive(Debug, thiserror::Error)]
pub enum LatchError {
    #[error("failed to read or write the rollback file")]
    Io(#[from] io::Error),
    /// The file is corrupt or has an unknown version. Starting without it could send traffic to a
    /// revision that was rolled back for a reason.
    #[error(
        "{path} is not a valid version {VERSION} rollback file; restore it, or remove it to let the \
         revisions listed in it serve again"
    )]
    Unreadable {
        path: PathBuf,
        #[source]
        source: Option<serde_json::Error>,
    },
}

/// Records that this host's gateway rolled back a revision.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct RollbackLatch {
    pub(crate) project: ProjectName,
    pub(crate) deployment: DeploymentName,
    pub(crate) revision: u32,
    /// The revision that serves instead.
    #[serde(rename = "to")]
    pub(crate) fallback: u32,
    pub(crate) reason: String,
    /// The number of requests for which the client saw an error.
    pub(crate) affected: u64,
}

#[derive(Serialize, Deserialize)]
struct LatchFile {
    version: u32,
    latches: Vec<RollbackLatch>,
}

type LatchKey = (ProjectName, DeploymentName);

/// Stores the latest rollback latch of each deployment.
#[derive(Debug)]
pub(crate) struct LatchStore {
    path: PathBuf,
    state: Mutex<LatchStoreState>,
    /// Wakes the writer task.
    pub(crate) wake_writer: Arc<Notify>,
    /// The measurements that new revisions are compared with. The writer task persists them too.
    pub(crate) baselines: Arc<BaselineStore>,
}

#[derive(Debug, Default)]
struct LatchStoreState {
    latches: BTreeMap<LatchKey, RollbackLatch>,
    /// Change counter. Changes up to `written` are on disk, and a write was tried up to
    /// `attempted`.
    changes: u64,
    written: u64,
    attempted: u64,
    /// The value of `changes` when each latch was last set.
    last_change_number: BTreeMap<LatchKey, u64>,
}

impl LatchStore {
    /// Loads the latches from `folder`. A missing file means no latches; an unreadable file is an
    /// error.
    pub(crate) fn open(folder: &Path) -> Result<Self, LatchError> {
        fs::create_dir_all(folder)?;
        let path = folder.join(FILE);
        let latches = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            Err(error) => return Err(error.into()),
            Ok(bytes) => match serde_json::from_slice::<LatchFile>(&bytes) {
                Ok(contents) if contents.version == VERSION => contents.latches,
                Ok(_) => return Err(LatchError::Unreadable { path, source: None }),
                Err(error) => return Err(LatchError::Unreadable { path, source: Some(error) }),
            },
        };

        let latches = latches
            .into_iter()
            .map(|latch| ((latch.project.clone(), latch.deployment.clone()), latch))
            .collect();
        let state = Mutex::new(LatchStoreState { latches, ..LatchStoreState::default() });
        let wake_writer = Arc::new(Notify::new());
        let baselines = Arc::new(BaselineStore::open(folder, Arc::clone(&wake_writer)));
        Ok(Self { path, state, wake_writer, baselines })
    }

    pub(crate) fn get(
        &self,
        project: &ProjectName,
        deployment: &DeploymentName,
    ) -> Option<RollbackLatch> {
        self.lock().latches.get(&(project.clone(), deployment.clone())).cloned()
    }

    /// Sets a deployment's latch and wakes the writer task.
    pub(crate) fn set(&self, latch: RollbackLatch) {
        let mut state = self.lock();
        state.changes += 1;
        let key = (latch.project.clone(), latch.deployment.clone());
        let change = state.changes;
        state.last_change_number.insert(key.clone(), change);
        state.latches.insert(key, latch);
        drop(state);
        self.wake_writer.notify_one();
    }

    /// Returns whether a deployment's latch may be reported, which requires that writing it has
    /// succeeded or failed.
    pub(crate) fn is_latch_reportable(
        &self,
        project: &ProjectName,
        deployment: &DeploymentName,
    ) -> bool {
        let state = self.lock();
        let key = (project.clone(), deployment.clone());
        state.last_change_number.get(&key).is_none_or(|change| *change <= state.attempted)
    }

    /// Persists pending changes. Only a failure to write the latches is an error.
    pub(crate) fn write(&self) -> io::Result<()> {
        self.write_latches()?;
        self.baselines.write(replace_file);
        Ok(())
    }

    fn write_latches(&self) -> io::Result<()> {
        let (change, contents) = {
            let state = self.lock();
            if state.written == state.changes {
                return Ok(());
            }
            let latches = state.latches.values().cloned().collect();
            (state.changes, LatchFile { version: VERSION, latches })
        };

        let result = replace_file(&self.path, &serde_json::to_vec_pretty(&contents)?);
        let mut state = self.lock();
        state.attempted = state.attempted.max(change);
        if result.is_ok() {
            state.written = state.written.max(change);
        }
        result
    }

    fn lock(&self) -> MutexGuard<'_, LatchStoreState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn replace_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("json.new");
    runyard_support::write_atomically(path, &temporary, 0o666, |file| file.write_all(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn latch(revision: u32) -> RollbackLatch {
        RollbackLatch {
            project: ProjectName::default_project(),
            deployment: DeploymentName::new("digits").expect("a name"),
            revision,
            fallback: 1,
            reason: "errors".into(),
            affected: 4,
        }
    }

    #[test]
    fn rollback_latch_persists_and_is_reported_only_after_write() {
        let folder = tempfile::tempdir().expect("a folder");
        let latches = LatchStore::open(folder.path()).expect("no file yet");
        let (project, deployment) = (latch(2).project, latch(2).deployment);
        assert_eq!(latches.get(&project, &deployment), None);
        latches.set(latch(2));
        assert!(!latches.is_latch_reportable(&project, &deployment));
        latches.write().expect("room on the disk");
        assert!(latches.is_latch_reportable(&project, &deployment));
        let again = LatchStore::open(folder.path()).expect("its own file");
        assert_eq!(again.get(&project, &deployment), Some(latch(2)));
    }

    #[test]
    fn corrupt_latch_file_fails_startup() {
        let folder = tempfile::tempdir().expect("a folder");
        for text in ["{", "{\"version\":9,\"latches\":[]}", ""] {
            fs::write(folder.path().join(FILE), text).expect("a file");
            let error = LatchStore::open(folder.path()).expect_err("unreadable").to_string();
            assert!(error.contains(FILE) && error.contains("restore it"), "{error}");
        }
    }
}
