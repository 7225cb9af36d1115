//! The agent's state directory: its layout, its lock, and the state that survives a restart.

mod position;

use std::collections::BTreeSet;
use std::fs::Permissions;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use fs_err as fs;
use nix::fcntl::{Flock, FlockArg};
use runyard_agent_core::DesiredSetVersion;
use runyard_runtime::Account;
use serde::{Deserialize, Serialize};

use position::PositionFile;

use crate::error::AgentError;
use crate::stage_users::StageUsers;

/// The file that holds `PersistedAgentState`. Its presence marks a directory as an agent's.
pub(crate) const AGENT_FILE: &str = "agent.json";
/// The file that keeps GPU health records across agent restarts.
pub(crate) const DEVICES_FILE: &str = "devices.json";

/// The paths within the state directory.
#[derive(Debug, Clone)]
pub(crate) struct AgentPaths {
    pub(crate) root: PathBuf,
    /// Holds the highest desired-set version applied.
    position: Arc<PositionFile>,
}

impl AgentPaths {
    pub(crate) fn identity_file(&self) -> PathBuf {
        self.root.join("identity.pem")
    }

    /// Returns the path of the key used for joining, which exists until the agent has its identity.
    pub(crate) fn join_key(&self) -> PathBuf {
        self.root.join("joining.pem")
    }

    /// Returns the parent of the shims' directories.
    pub(crate) fn shim_dirs(&self) -> PathBuf {
        self.root.join("workers")
    }

    /// Returns the parent of the agent's per-worker directories, each with a spec, workspace and
    /// result.
    pub(crate) fn worker_dirs(&self) -> PathBuf {
        self.root.join("spaces")
    }

    pub(crate) fn cache(&self) -> PathBuf {
        self.root.join("cache")
    }

    /// Returns the content-addressed cache directory for code, inputs and models.
    pub(crate) fn cached_files(&self) -> PathBuf {
        self.cache().join("files")
    }

    /// Returns the download directory for an upgrade's binary.
    pub(crate) fn upgrade_dir(&self) -> PathBuf {
        self.root.join("upgrade")
    }

    /// Returns the default directory for Python environments.
    pub(crate) fn environments(&self) -> PathBuf {
        self.cache().join("envs")
    }

    /// Returns the home directory of a stage user other than the agent's own.
    pub(crate) fn home(&self, user: &Account, users: &StageUsers) -> PathBuf {
        if users.default_user.as_ref() == Some(user) {
            self.root.join("home")
        } else {
            self.root.join(format!("home-{}", user.name))
        }
    }

    pub(crate) fn gateway_dir(&self) -> PathBuf {
        self.root.join("gateway")
    }

    /// Returns the path of the file that records which images stages have used.
    pub(crate) fn image_usage_file(&self) -> PathBuf {
        self.root.join("images.json")
    }

    /// Returns the path of the file that lists the keys which the replicas' relays accept.
    pub(crate) fn relay_clients_file(&self) -> PathBuf {
        self.root.join("relay-clients")
    }

    pub(crate) fn devices_file(&self) -> PathBuf {
        self.root.join(DEVICES_FILE)
    }

    /// Returns the path of the file with the MLflow endpoint's port and key.
    pub(crate) fn mlflow_endpoint(&self) -> PathBuf {
        self.root.join("mlflow.json")
    }

    fn agent_file(&self) -> PathBuf {
        self.root.join(AGENT_FILE)
    }

    /// Returns the highest desired-set version applied, or the initial version if none is known.
    pub(crate) fn load_desired_set_version(&self) -> DesiredSetVersion {
        self.position.get()
    }

    /// Records the highest desired-set version applied.
    pub(crate) fn save_desired_set_version(
        &self,
        version: DesiredSetVersion,
    ) -> std::io::Result<()> {
        self.position.set(version)
    }
}

/// The state directory, locked for as long as this value lives.
#[derive(Debug)]
pub(crate) struct StateDir {
    pub(crate) paths: AgentPaths,
    _lock: Flock<std::fs::File>,
}

/// The agent state that survives a restart, apart from workers and the identity.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct PersistedAgentState {
    /// A unique ID that keeps this agent's worker names distinct from those of other agents on the
    /// host.
    pub(crate) agent: String,
    /// The coordinator addresses that the cluster last announced.
    pub(crate) addresses: Vec<String>,
    /// Increases with each session that the agent opens.
    pub(crate) session_counter: u64,
    /// Fingerprints of every CA that the cluster has had. The join token names one of them, and may
    /// stay in the agent's startup configuration indefinitely.
    #[serde(default)]
    pub(crate) pins: BTreeSet<String>,
    /// The names of the stage users, so that diagnostics can check that they still exist on this
    /// host.
    #[serde(default)]
    pub(crate) stage_users: Vec<String>,
}

/// The properties that distinguish a state directory from a copy of it.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct DirIdentity {
    boot_id: String,
    inode: u64,
    path: String,
}

impl StateDir {
    /// Locks the state directory, creating it if necessary.
    pub(crate) fn open(root: &Path) -> Result<Self, AgentError> {
        use std::os::unix::fs::DirBuilderExt;
        let create_dir = |path: &Path| {
            std::fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(path)
                .map_err(AgentError::io("create directory", path))
        };
        create_dir(root)?;
        let root = root.canonicalize().map_err(AgentError::io("open", root))?;

        let path = root.join("lock");
        let file = std::fs::File::options()
            .create(true)
            .append(true)
            .open(&path)
            .map_err(AgentError::io("open", &path))?;
        let lock = match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(lock) => lock,
            Err((_, nix::errno::Errno::EWOULDBLOCK)) => {
                return Err(AgentError::StateDirLocked(root));
            }
            Err((_, errno)) => return Err(AgentError::io("lock", &path)(errno.into())),
        };
        reject_copied_state_dir(&root)?;

        let path = root.join("position");
        let position = PositionFile::open(&path).map_err(AgentError::io("open", &path))?;
        let paths = AgentPaths { root, position: Arc::new(position) };
        for folder in [paths.shim_dirs(), paths.worker_dirs(), paths.cache()] {
            create_dir(&folder)?;
        }
        Ok(Self { paths, _lock: lock })
    }
}

/// Sets permissions so that stages of other users can reach their own files. They can traverse the
/// parent directories but not list them, so they find only paths whose names they know.
pub(crate) fn grant_stage_user_access(
    paths: &AgentPaths,
    users: &StageUsers,
) -> std::io::Result<()> {
    let set_mode = |path: &Path, mode| fs::set_permissions(path, Permissions::from_mode(mode));
    for account in users.accounts() {
        let home = paths.home(account, users);
        let user = &account.user;
        fs::create_dir_all(&home)?;
        std::os::unix::fs::lchown(&home, Some(user.uid), Some(user.gid))?;
        set_mode(&home, 0o700)?;
    }

    let (files, environments) = (paths.cached_files(), paths.environments());
    fs::create_dir_all(&files)?;
    fs::create_dir_all(&environments)?;

    // These hold data of all projects.
    set_mode(&files, 0o700)?;
    set_mode(&paths.shim_dirs(), 0o700)?;
    for traversable in [&environments, &paths.worker_dirs(), &paths.cache(), &paths.root] {
        set_mode(traversable, 0o711)?;
    }
    Ok(())
}

/// Rejects a copy of another state directory on this host, because a worker that looks dead in the
/// copy may be alive in the original under the same name. A copy on another host, or from before a
/// reboot, cannot harm running workers; the cluster must then detect two agents acting as one node.
fn reject_copied_state_dir(root: &Path) -> Result<(), AgentError> {
    use std::os::unix::fs::MetadataExt as _;
    let metadata = fs::metadata(root).map_err(AgentError::io("read the metadata of", root))?;
    let current = DirIdentity {
        boot_id: runyard_runtime::clock::boot_id(),
        inode: metadata.ino(),
        path: root.display().to_string(),
    };

    // This file records where the directory was when an agent last opened it.
    let marker = root.join("place");
    let saved =
        fs::read(&marker).ok().and_then(|text| serde_json::from_slice::<DirIdentity>(&text).ok());
    match saved {
        Some(saved) if saved == current => return Ok(()),
        Some(saved) if saved.boot_id == current.boot_id && saved.inode != current.inode => {
            return Err(AgentError::StateDirCopied {
                path: root.to_path_buf(),
                original: saved.path,
                marker,
            });
        }
        // The host rebooted or the directory was renamed: rewrite the marker.
        Some(_) | None => {}
    }

    let text = serde_json::to_vec_pretty(&current).expect("strings and numbers serialize to JSON");
    replace_durably(&marker, &text).map_err(AgentError::io("write", &marker))
}

impl PersistedAgentState {
    /// Loads the saved state, or creates a new one.
    ///
    /// # Errors
    /// Fails if the state is unreadable while worker directories exist. Workers are identified by
    /// the agent's ID, so an agent with a new ID would not recognize the running ones.
    pub(crate) fn load(paths: &AgentPaths) -> Result<Self, AgentError> {
        let fresh = || Self {
            agent: ulid::Ulid::generate().to_string(),
            addresses: Vec::new(),
            session_counter: 0,
            pins: BTreeSet::new(),
            stage_users: Vec::new(),
        };

        let path = paths.agent_file();
        let saved = fs::read(&path);
        let reason =
            match saved.and_then(|bytes| serde_json::from_slice(&bytes).map_err(Into::into)) {
                Ok(state) => return Ok(state),
                Err(error) => error,
            };

        let workers_dir = paths.worker_dirs();
        let mut workers =
            fs::read_dir(&workers_dir).map_err(AgentError::io("read directory", &workers_dir))?;
        // A pooled directory belongs to no worker.
        let is_worker_dir = |entry: std::io::Result<fs::DirEntry>| {
            entry.map_or(true, |entry| !is_non_worker_dir(&entry.file_name()))
        };
        if workers.any(is_worker_dir) {
            return Err(AgentError::StateUnreadable { path, workers_dir, reason });
        }

        if reason.kind() != std::io::ErrorKind::NotFound {
            tracing::warn!(error = %reason, path = %path.display(), "failed to read agent state; starting with a new state");
        }
        Ok(fresh())
    }

    pub(crate) fn save(&self, paths: &AgentPaths) -> Result<(), AgentError> {
        let path = paths.agent_file();
        let text = serde_json::to_vec_pretty(self).expect("strings and numbers serialize to JSON");
        replace_durably(&path, &text).map_err(AgentError::io("write", &path))
    }
}

/// Returns whether a directory name belongs to no worker: the directory is pooled for reuse, or
/// partly created or removed.
pub(crate) fn is_non_worker_dir(name: &std::ffi::OsStr) -> bool {
    name.as_encoded_bytes().starts_with(b".")
}

/// Replaces a file atomically and durably: after a power failure, either the old or the new
/// contents are present.
fn replace_durably(path: &Path, bytes: &[u8]) -> std::io::Result<()> {
    runyard_support::write_atomically(path, &path.with_extension("new"), 0o600, |file| {
        file.write_all(bytes)
    })
}

/// Replaces a file atomically, without fsync. Stages cannot read it, since it may describe other
/// workers.
pub(crate) fn replace_file(path: &Path, bytes: &[u8]) -> std::io::Result<()> {
    runyard_support::replace_file(path, 0o600, bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_agent_on_a_folder_is_refused() {
        let folder = tempfile::tempdir().expect("a folder");
        let first = StateDir::open(&folder.path().join("a")).expect("free");
        let second = StateDir::open(&folder.path().join("a")).expect_err("taken").to_string();
        assert!(second.contains("another agent is using") && second.contains("/a"), "{second}");
        drop(first);
        StateDir::open(&folder.path().join("a")).expect("free again");
    }

    #[test]
    fn f29_state_dir_copied_on_same_host_is_rejected_but_moved_or_foreign_is_not() {
        let folder = tempfile::tempdir().expect("a folder");
        let (first, copy) = (folder.path().join("a"), folder.path().join("b"));
        drop(StateDir::open(&first).expect("free"));
        drop(StateDir::open(&first).expect("the same again"));
        fs::create_dir(&copy).expect("made");
        fs::copy(first.join("place"), copy.join("place")).expect("copied");
        let refused = StateDir::open(&copy).expect_err("a copy").to_string();
        for part in
            ["/b` is a copy of", "/a`", "its own state directory and join token", "/b/place`"]
        {
            assert!(refused.contains(part), "`{part}` is missing in {refused}");
        }
        // Apply the remedy from the error message.
        fs::remove_file(copy.join("place")).expect("removed");
        drop(StateDir::open(&copy).expect("taken as it is"));
        // A renamed directory is not a copy.
        let moved = folder.path().join("c");
        fs::rename(&first, &moved).expect("moved");
        drop(StateDir::open(&moved).expect("the same folder"));
        // A copy from another host, or from before a reboot.
        let text = fs::read_to_string(moved.join("place")).expect("read");
        let boot = runyard_runtime::clock::boot_id();
        assert!(text.contains(&boot), "{text}");
        fs::write(copy.join("place"), text.replace(&boot, "another")).expect("written");
        drop(StateDir::open(&copy).expect("nothing of it runs here"));
        fs::write(copy.join("place"), "torn").expect("written");
        drop(StateDir::open(&copy).expect("rubbish says nothing"));
    }

    #[test]
    fn agent_state_persists_and_missing_state_falls_back_to_default() {
        let folder = tempfile::tempdir().expect("a folder");
        let dir = StateDir::open(folder.path()).expect("free");
        assert_eq!(dir.paths.load_desired_set_version(), DesiredSetVersion::default());
        let at = DesiredSetVersion { generation: 2, index: 77 };
        dir.paths.save_desired_set_version(at).expect("written");
        drop(dir);
        let dir = StateDir::open(folder.path()).expect("free again");
        assert_eq!(dir.paths.load_desired_set_version(), at);
        let mut memory = PersistedAgentState::load(&dir.paths).expect("a beginning");
        memory.session_counter = 9;
        memory.save(&dir.paths).expect("written");
        let again = PersistedAgentState::load(&dir.paths).expect("kept");
        assert_eq!((again.session_counter, again.agent), (9, memory.agent));
    }

    #[test]
    fn f24_agent_with_corrupt_state_refuses_to_start_if_workers_exist() {
        let folder = tempfile::tempdir().expect("a folder");
        let dir = StateDir::open(folder.path()).expect("free");
        fs::write(dir.paths.agent_file(), "{ torn").expect("written");
        fs::create_dir(dir.paths.worker_dirs().join(".spare-1")).expect("a spare");
        PersistedAgentState::load(&dir.paths).expect("nobody is lost: begun anew");
        fs::create_dir(dir.paths.worker_dirs().join("train-1")).expect("a worker");
        let refused = PersistedAgentState::load(&dir.paths).expect_err("torn").to_string();
        assert!(refused.contains("agent.json") && refused.contains("spaces"), "{refused}");
        fs::remove_file(dir.paths.agent_file()).expect("removed");
        PersistedAgentState::load(&dir.paths).expect_err("gone");
        fs::create_dir(dir.paths.agent_file()).expect("made");
        PersistedAgentState::load(&dir.paths).expect_err("not to be read");
    }
}
