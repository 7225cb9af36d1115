//! A pool of unmodified worker directories, ready for the next workers.
//!
//! Most short stages change only their working directory, and creating and removing the other
//! directories and files is their largest cost ([`runyard_runtime::WorkerDirPool`] explains why).
//! Directories are therefore created in advance and renamed for a worker. Afterwards a directory
//! returns to the pool if its workspace can be [reset](Workspace::reset). Otherwise it is deleted and
//! replaced, off the critical path.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::SystemTime;

use fs_err as fs;
use fs_err::os::unix::fs::OpenOptionsExt as _;
use runyard_runtime::workspace::{Workspace, WorkspaceFingerprint};

use crate::state_dir::is_non_worker_dir;
use crate::worker_layout::{DEVICE_RECORD_FILE, SPEC_FILE, START_PATHS_FILE, WORKSPACE_DIR};

/// Number of directories created at startup.
const SPARES_MIN: usize = 16;
/// Maximum size of the pool.
const SPARES_MAX: usize = 256;

/// An agent's pool of ready-made worker directories.
#[derive(Debug)]
pub(crate) struct WorkspacePool {
    root: PathBuf,
    /// Never reuse a directory. Set when stages run as separate users, so that one user's directory
    /// is not given to another.
    never_reuses: bool,
    state: Mutex<WorkspacePoolState>,
}

#[derive(Debug, Default)]
struct WorkspacePoolState {
    free: Vec<PooledWorkspace>,
    /// Number of pool directories, including those in use by workers.
    count: usize,
    /// Target number of directories. Grows whenever none is available.
    target_count: usize,
    name_counter: u64,
}

#[derive(Debug)]
struct PooledWorkspace {
    path: PathBuf,
    fingerprint: WorkspaceFingerprint,
}

impl WorkspacePool {
    /// Creates the pool under `root`, the parent of all worker directories. Removes pooled and
    /// half-finished directories of an earlier agent process.
    pub(crate) fn open(root: &Path, never_reuses: bool) -> io::Result<Self> {
        for entry in fs::read_dir(root)? {
            let entry = entry?;
            if is_non_worker_dir(&entry.file_name()) {
                let _ = fs::remove_dir_all(entry.path());
            }
        }

        let state =
            WorkspacePoolState { target_count: SPARES_MIN, ..WorkspacePoolState::default() };
        let pool = Self { root: root.to_path_buf(), never_reuses, state: Mutex::new(state) };
        pool.fill();
        Ok(pool)
    }

    /// Renames a pooled directory to `folder` and writes the encoded spec `encoded_spec` into it. Returns
    /// `None` if there is no directory whose fingerprint is old enough to reveal every change.
    pub(super) fn take(
        &self,
        folder: &Path,
        encoded_spec: &[u8],
    ) -> Option<(Workspace, WorkspaceFingerprint)> {
        let spare = {
            let mut state = self.lock();
            let now = SystemTime::now();
            let stable =
                state.free.iter().position(|spare| spare.fingerprint.has_stable_timestamps(now));
            let Some(index) = stable else {
                state.target_count = (state.target_count + 1).min(SPARES_MAX);
                return None;
            };
            state.free.remove(index)
        };

        // The file is already empty. Truncating it again would make ext4 flush it to disk on close.
        let file = fs::OpenOptions::new().write(true).open(spare.path.join(SPEC_FILE));
        let filled = file.and_then(|mut file| file.write_all(encoded_spec));
        match filled.and_then(|()| fs::rename(&spare.path, folder)) {
            Ok(()) => Some((Workspace::open(&folder.join(WORKSPACE_DIR)), spare.fingerprint)),
            Err(_) => {
                let _ = fs::remove_dir_all(&spare.path);
                self.record_removal();
                None
            }
        }
    }

    /// Returns a removed worker's directory to the pool if its workspace can be reset to `fingerprint` and
    /// it holds nothing else. On `false`, the directory has left the pool and the caller must
    /// delete it.
    pub(super) fn take_back(&self, folder: &Path, fingerprint: &WorkspaceFingerprint) -> bool {
        let is_pooled = self.return_to_pool(folder, fingerprint);
        if !is_pooled {
            self.record_removal();
        }
        is_pooled
    }

    /// Records that a directory has left the pool for good.
    pub(super) fn record_removal(&self) {
        self.lock().count -= 1;
    }

    fn return_to_pool(&self, folder: &Path, original: &WorkspaceFingerprint) -> bool {
        // If this fails, the file counts as unexpected.
        let _ = std::fs::remove_file(folder.join(START_PATHS_FILE));
        let _ = std::fs::remove_file(folder.join(DEVICE_RECORD_FILE));
        // With `never_reuses`: another stage of the same user may still have one of its subdirectories
        // open.
        if self.never_reuses || !has_only_spec_and_workspace(folder).unwrap_or(false) {
            return false;
        }
        let workspace = Workspace::open(&folder.join(WORKSPACE_DIR));
        let Ok(Some(fingerprint)) = workspace.reset(original) else { return false };

        // Erase the spec now rather than at the next use, since it contains the worker's
        // environment.
        if fs::write(folder.join(SPEC_FILE), b"").is_err() {
            return false;
        }

        let path = self.next_path(&mut self.lock());
        if fs::rename(folder, &path).is_err() {
            return false;
        }
        self.lock().free.push(PooledWorkspace { path, fingerprint });
        true
    }

    /// Creates directories up to the target number. Errors are ignored: a worker that finds the
    /// pool empty creates its own directory and reports the error.
    pub(crate) fn fill(&self) {
        loop {
            let path = {
                let mut state = self.lock();
                if state.count >= state.target_count {
                    return;
                }
                state.count += 1;
                self.next_path(&mut state)
            };
            match create_spare(&path) {
                Ok(fingerprint) => self.lock().free.push(PooledWorkspace { path, fingerprint }),
                Err(_) => {
                    let _ = fs::remove_dir_all(&path);
                    self.record_removal();
                    return;
                }
            }
        }
    }

    /// Returns a new directory name that no stage can guess.
    fn next_path(&self, state: &mut WorkspacePoolState) -> PathBuf {
        state.name_counter += 1;
        self.root.join(format!(".spare-{}-{:032x}", state.name_counter, rand::random::<u128>()))
    }

    fn lock(&self) -> MutexGuard<'_, WorkspacePoolState> {
        // No code panics while holding this lock.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn create_spare(path: &Path) -> io::Result<WorkspaceFingerprint> {
    fs::create_dir(path)?;
    write_file_hidden_from_stages(&path.join(SPEC_FILE), b"")?;
    Workspace::create(&path.join(WORKSPACE_DIR)).map_err(io::Error::other)?.fingerprint()
}

/// Writes a file that stages cannot read, since it reveals another stage's command and environment.
pub(super) fn write_file_hidden_from_stages(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut options = fs::OpenOptions::new();
    let mut file = options.write(true).create_new(true).mode(0o600).open(path)?;
    file.write_all(bytes)
}

/// Returns whether the worker's directory holds only its spec, as a regular file, and its
/// workspace.
fn has_only_spec_and_workspace(folder: &Path) -> io::Result<bool> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name();
        let expected = match name.to_str() {
            Some(SPEC_FILE) => entry.file_type()?.is_file(),
            Some(WORKSPACE_DIR) => entry.file_type()?.is_dir(),
            _ => false,
        };
        if !expected {
            return Ok(false);
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn settled(root: &Path) -> WorkspacePool {
        let spares = WorkspacePool::open(root, false).expect("opened");
        runyard_testkit::wait_for("stable timestamps", Duration::from_secs(10), || {
            let (state, now) = (spares.lock(), SystemTime::now());
            let is_stable =
                state.free.iter().all(|spare| spare.fingerprint.has_stable_timestamps(now));
            if is_stable { Ok(()) } else { Err("a spare is too new".into()) }
        });
        spares
    }

    fn names(root: &Path) -> Vec<String> {
        let entries = fs::read_dir(root).expect("listed");
        let mut names: Vec<String> = entries
            .map(|entry| entry.expect("an entry").file_name().to_string_lossy().into_owned())
            .collect();
        names.sort();
        names
    }

    #[test]
    fn untouched_directory_is_reused_without_previous_worker_data() {
        let dir = tempfile::tempdir().expect("a folder");
        let (spares, one) = (settled(dir.path()), dir.path().join("one"));
        assert_eq!(names(dir.path()).len(), SPARES_MIN);
        let (_, marks) = spares.take(&one, b"what was wanted of the first").expect("a spare");
        assert_eq!(names(&one), [WORKSPACE_DIR, SPEC_FILE]);
        assert!(spares.take_back(&one, &marks));
        assert_eq!(names(dir.path()).len(), SPARES_MIN);
        for spare in names(dir.path()) {
            let spec_bytes = fs::read(dir.path().join(spare).join(SPEC_FILE)).expect("read");
            assert_eq!(spec_bytes, b"", "what was wanted of a worker stays on the disk");
        }
        let two = dir.path().join("two");
        let reused = (0..SPARES_MIN).find_map(|number| {
            let (space, found) = spares.take(&two, b"second").expect("a spare");
            assert_eq!(fs::read(two.join(SPEC_FILE)).expect("read"), b"second");
            assert_eq!(names(&space.work_dir()), [""; 0]);
            let same = found == marks;
            fs::rename(&two, dir.path().join(format!("used-{number}"))).expect("renamed");
            same.then_some(())
        });
        reused.expect("the folder of the first is among the spares");
    }

    #[test]
    fn directory_with_code_is_reused_with_a_new_working_directory() {
        use std::os::unix::fs::MetadataExt as _;

        let dir = tempfile::tempdir().expect("a folder");
        let (spares, folder) = (settled(dir.path()), dir.path().join("one"));
        let (workspace, fingerprint) = spares.take(&folder, b"x").expect("a spare");
        fs::write(workspace.work_dir().join("train.py"), "code").expect("written");
        fs::write(folder.join(START_PATHS_FILE), "train.py").expect("written");
        let old_work_dir = fs::File::open(workspace.work_dir()).expect("opened");

        assert!(spares.take_back(&folder, &fingerprint));
        let spare = spares.lock().free.pop().expect("the same directory");
        let workspace = Workspace::open(&spare.path.join(WORKSPACE_DIR));
        assert_eq!(names(&spare.path), [WORKSPACE_DIR, SPEC_FILE]);
        assert_eq!(names(&workspace.work_dir()), [""; 0]);
        assert_eq!(workspace.fingerprint().expect("read"), spare.fingerprint);
        let new_inode = workspace.work_dir().metadata().expect("read").ino();
        assert_ne!(old_work_dir.metadata().expect("read").ino(), new_inode);
    }

    #[test]
    fn modified_directory_is_not_returned_to_pool() {
        type Touch = fn(&Path) -> io::Result<()>;
        let touches: [(&str, Touch); 5] = [
            ("a file beside work", |f| fs::write(f.join("space/x"), "")),
            ("metrics", |f| fs::write(f.join("space/run/metrics.jsonl"), "{}")),
            ("a result", |f| fs::write(f.join("report"), "")),
            ("a link for the spec", |f| {
                fs::remove_file(f.join(SPEC_FILE))?;
                fs::os::unix::fs::symlink("/etc/passwd", f.join(SPEC_FILE))
            }),
            ("a file in /tmp that is gone again", |f| {
                fs::write(f.join("space/tmp/x"), "")?;
                fs::remove_file(f.join("space/tmp/x"))
            }),
        ];
        let dir = tempfile::tempdir().expect("a folder");
        for (what, touch) in touches {
            let (spares, folder) = (settled(dir.path()), dir.path().join("one"));
            let (_, marks) = spares.take(&folder, b"x").expect("a spare");
            touch(&folder).expect(what);
            assert!(!spares.take_back(&folder, &marks), "kept in spite of {what}");
            fs::remove_dir_all(&folder).expect("it is still there");
        }
    }

    #[test]
    fn f24_directory_pool_clears_leftovers_on_start_and_grows_after_burst() {
        let dir = tempfile::tempdir().expect("a folder");
        let spares = settled(dir.path());
        fs::create_dir_all(dir.path().join(".spare-9/half/made")).expect("made");
        fs::create_dir(dir.path().join("train-1")).expect("a worker's");
        drop(spares);
        let spares = settled(dir.path());
        assert_eq!(names(dir.path()).len(), SPARES_MIN + 1, "{:?}", names(dir.path()));
        for number in 0..SPARES_MIN + 3 {
            let got = spares.take(&dir.path().join(number.to_string()), b"x");
            assert_eq!(got.is_some(), number < SPARES_MIN);
        }
        spares.fill();
        let fresh = names(dir.path()).iter().filter(|name| name.starts_with('.')).count();
        assert_eq!(fresh, 3, "as many more as were missing");
    }

    #[test]
    fn directory_pool_returns_to_minimum_size_after_burst() {
        let dir = tempfile::tempdir().expect("a folder");
        let spares = settled(dir.path());
        let (used, rest) = (dir.path().join("used"), dir.path().join("one"));
        let (_, marks) = spares.take(&rest, b"x").expect("a spare");
        let (space, other) = spares.take(&used, b"x").expect("a spare");
        fs::write(space.tmp().join("x"), "").expect("written");
        assert!(!spares.take_back(&used, &other));
        fs::remove_dir_all(&used).expect("removed");
        spares.fill();
        assert!(spares.take_back(&rest, &marks));
        assert_eq!(names(dir.path()).len(), SPARES_MIN);
    }
}
