//! The agent's state directory: its layout, its lock, and the state that survives a restart.

mod position;

use std::collections::BTreeSet;
use std::fs::Permissions;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use fs_err as fs;
use fs_err::os::unix::fs::OpenOptionsExt as _;
use nix::fcntl::{Flock, FlockArg};
use runyard_agent_core::DesiredSetVersion;
use runyard_runtime::Account;
use serde::{Deserialize, Serialize};

use position::PositionFile;

use crate::error::AgentError;
use crate::stage_users::StageUsers;

/// What of an agent outlives its process; where it is, an agent has been at work.
pub(crate) const AGENT_FILE: &str = "agent.json";
/// What GPUs have shown that outlasts an agent.
pub(crate) const DEVICES_FILE: &str = "devices.json";

/// Where things lie.
#[derive(Debug, Clone)]
pub(crate) struct AgentPaths {
    pub(crate) root: PathBuf,
    position: Arc<PositionFile>,
}

impl AgentPaths {
    pub(crate) fn identity(&self) -> PathBuf {
        self.root.join("identity.pem")
    }
    /// The key with which the agent joins, until it has its identity.
    pub(crate) fn joining(&self) -> PathBuf {
        self.root.join("joining.pem")
    }
    /// Folders of shims, as they know them.
    pub(crate) fn workers(&self) -> PathBuf {
        self.root.join("workers")
    }
    /// What the agent keeps of each worker: its spec, its workspace, its result.
    pub(crate) fn spaces(&self) -> PathBuf {
        self.root.join("spaces")
    }
    pub(crate) fn cache(&self) -> PathBuf {
        self.root.join("cache")
    }
    /// Code, inputs and models, by their content.
    pub(crate) fn cached_files(&self) -> PathBuf {
        self.cache().join("files")
    }
    /// A program that this agent is to go on as, on its way.
    pub(crate) fn upgrade(&self) -> PathBuf {
        self.root.join("upgrade")
    }
    /// Python environments, where no other folder was named for them.
    pub(crate) fn environments(&self) -> PathBuf {
        self.cache().join("envs")
    }
    /// The home of a user as whom stages run, who is not the agent's own.
    pub(crate) fn home(&self, user: &Account, users: &StageUsers) -> PathBuf {
        match users.others.as_ref() == Some(user) {
            true => self.root.join("home"),
            false => self.root.join(format!("home-{}", user.name)),
        }
    }
    pub(crate) fn gateway(&self) -> PathBuf {
        self.root.join("gateway")
    }
    /// Which images stages have used.
    pub(crate) fn images(&self) -> PathBuf {
        self.root.join("images.json")
    }
    pub(crate) fn devices(&self) -> PathBuf {
        self.root.join(DEVICES_FILE)
    }
    fn memory(&self) -> PathBuf {
        self.root.join(AGENT_FILE)
    }
    /// The highest position obeyed; the beginning if none is known.
    pub(crate) fn load_position(&self) -> DesiredSetVersion {
        self.position.get()
    }
    /// Notes the highest position obeyed.
    pub(crate) fn save_position(&self, at: DesiredSetVersion) -> std::io::Result<()> {
        self.position.set(at)
    }
}

/// The folder, taken for as long as this lives.
#[derive(Debug)]
pub(crate) struct StateDir {
    pub(crate) paths: AgentPaths,
    _lock: Flock<std::fs::File>,
}

/// What outlives the process, besides workers and identity.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct PersistedAgentState {
    /// Makes the names of this agent's workers differ from those of any other on the host.
    pub(crate) agent: String,
    /// The group's addresses, as it last gave them.
    pub(crate) addresses: Vec<String>,
    pub(crate) session_counter: u64,
    /// Fingerprints of all authorities that its group has had: the token with which it joined names one of them, and may
    /// stand for ever where the agent is started.
    #[serde(default)]
    pub(crate) pins: BTreeSet<String>,
    /// The names of the users that stages run as, for who looks whether this host still has them.
    #[serde(default)]
    pub(crate) stage_users: Vec<String>,
}

/// By what a folder is told from a copy of it.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct DirIdentity {
    boot_id: String,
    inode: u64,
    path: String,
}

impl StateDir {
    /// Takes the folder; it is made if it is missing.
    pub(crate) fn open(root: &Path) -> Result<Self, AgentError> {
        use std::os::unix::fs::DirBuilderExt;
        let make = |path: &Path| {
            std::fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(path)
                .map_err(AgentError::io("make the folder", path))
        };
        make(root)?;
        let root = root.canonicalize().map_err(AgentError::io("open", root))?;
        let path = root.join("lock");
        let file = std::fs::File::options()
            .create(true)
            .append(true)
            .open(&path)
            .map_err(AgentError::io("open", &path))?;
        let lock = match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(lock) => lock,
            Err((_, nix::errno::Errno::EWOULDBLOCK)) => return Err(AgentError::Locked(root)),
            Err((_, errno)) => return Err(AgentError::io("lock", &path)(errno.into())),
        };
        check_place(&root)?;
        let path = root.join("position");
        let position = PositionFile::open(&path).map_err(AgentError::io("open", &path))?;
        let paths = AgentPaths { root, position: Arc::new(position) };
        for folder in [paths.workers(), paths.spaces(), paths.cache()] {
            make(&folder)?;
        }
        Ok(Self { paths, _lock: lock })
    }
}

/// Lets stages of other users get at what is theirs, below a folder that stays closed to them otherwise: they find there
/// only what they know the name of.
pub(crate) fn open_to(paths: &AgentPaths, users: &StageUsers) -> std::io::Result<()> {
    let mode = |path: &Path, mode| fs::set_permissions(path, Permissions::from_mode(mode));
    for account in users.accounts() {
        let (home, user) = (paths.home(account, users), &account.user);
        fs::create_dir_all(&home)?;
        std::os::unix::fs::lchown(&home, Some(user.uid), Some(user.gid))?;
        mode(&home, 0o700)?;
    }
    let (files, environments) = (paths.cached_files(), paths.environments());
    fs::create_dir_all(&files)?;
    fs::create_dir_all(&environments)?;
    // Of all projects.
    mode(&files, 0o700)?;
    mode(&paths.workers(), 0o700)?;
    for passed in [&environments, &paths.spaces(), &paths.cache(), &paths.root] {
        mode(passed, 0o711)?;
    }
    Ok(())
}

/// Refuses a copy of a folder of this very host: what is dead in the copy may live in the original, under
/// the same names. A copy on another host, or after a restart of this one, can't harm what runs; that two
/// agents answer as one node is then the group's to notice.
fn check_place(root: &Path) -> Result<(), AgentError> {
    use std::os::unix::fs::MetadataExt as _;
    let metadata = fs::metadata(root).map_err(AgentError::io("look at", root))?;
    let now = DirIdentity {
        boot_id: runyard_runtime::clock::boot_id(),
        inode: metadata.ino(),
        path: root.display().to_string(),
    };
    let mark = root.join("place");
    let kept =
        fs::read(&mark).ok().and_then(|text| serde_json::from_slice::<DirIdentity>(&text).ok());
    match kept {
        Some(kept) if kept == now => return Ok(()),
        Some(kept) if kept.boot_id == now.boot_id && kept.inode != now.inode => {
            return Err(AgentError::Copied { path: root.to_path_buf(), original: kept.path, mark });
        }
        // Another start of the host, or the folder has another name: it is written anew.
        Some(_) | None => {}
    }
    let text = serde_json::to_vec_pretty(&now).expect("names and numbers are JSON");
    replace_durably(&mark, &text).map_err(AgentError::io("write", &mark))
}

impl PersistedAgentState {
    /// What was kept, or a beginning.
    ///
    /// # Errors
    /// It can't be read, and there are workers: by its agent's name they are known, and an agent of
    /// another name would take those that run for none.
    pub(crate) fn load(paths: &AgentPaths) -> Result<Self, AgentError> {
        let fresh = || Self {
            agent: ulid::Ulid::generate().to_string(),
            addresses: Vec::new(),
            session_counter: 0,
            pins: BTreeSet::new(),
            stage_users: Vec::new(),
        };
        let path = paths.memory();
        let kept = fs::read(&path);
        let why = match kept.and_then(|bytes| serde_json::from_slice(&bytes).map_err(Into::into)) {
            Ok(memory) => return Ok(memory),
            Err(error) => error,
        };
        let spaces = paths.spaces();
        let mut workers = fs::read_dir(&spaces).map_err(AgentError::io("look into", &spaces))?;
        // A spare folder is nobody's.
        let is_one = |entry: std::io::Result<fs::DirEntry>| {
            entry.map_or(true, |entry| !is_spare(&entry.file_name()))
        };
        if workers.any(is_one) {
            return Err(AgentError::Forgotten { path, spaces, why });
        }
        if why.kind() != std::io::ErrorKind::NotFound {
            tracing::warn!(error = %why, path = %path.display(), "unreadable; begun anew");
        }
        Ok(fresh())
    }

    pub(crate) fn save(&self, paths: &AgentPaths) -> Result<(), AgentError> {
        let path = paths.memory();
        let text = serde_json::to_vec_pretty(self).expect("names and numbers are JSON");
        replace_durably(&path, &text).map_err(AgentError::io("write", &path))
    }
}

/// A folder without a worker: kept to be used again, or half made or removed.
pub(crate) fn is_spare(name: &std::ffi::OsStr) -> bool {
    name.as_encoded_bytes().starts_with(b".")
}

/// Replaces a file whole; after a power cut, too, the old or the new one is there.
fn replace_durably(path: &Path, bytes: &[u8]) -> std::io::Result<()> {
    let aside = path.with_extension("new");
    write_own(&aside, bytes)?.sync_all()?;
    fs::rename(&aside, path)?;
    match path.parent() {
        Some(folder) => fs::File::open(folder)?.sync_all(),
        None => Ok(()),
    }
}

/// Replaces a file whole. Stages can't read it: it may tell of others.
pub(crate) fn replace(path: &Path, bytes: &[u8]) -> std::io::Result<()> {
    let aside = path.with_extension("new");
    write_own(&aside, bytes)?;
    fs::rename(&aside, path)
}

fn write_own(path: &Path, bytes: &[u8]) -> std::io::Result<fs::File> {
    let mut options = fs::OpenOptions::new();
    let mut file = options.write(true).create(true).truncate(true).mode(0o600).open(path)?;
    file.write_all(bytes)?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_agent_on_a_folder_is_refused() {
        let folder = tempfile::tempdir().expect("a folder");
        let first = StateDir::open(&folder.path().join("a")).expect("free");
        let second = StateDir::open(&folder.path().join("a")).expect_err("taken").to_string();
        assert!(second.contains("another agent uses") && second.contains("/a"), "{second}");
        drop(first);
        StateDir::open(&folder.path().join("a")).expect("free again");
    }

    #[test]
    fn f29_a_copy_of_a_folder_of_this_host_is_refused_and_a_moved_or_foreign_one_is_not() {
        let folder = tempfile::tempdir().expect("a folder");
        let (first, copy) = (folder.path().join("a"), folder.path().join("b"));
        drop(StateDir::open(&first).expect("free"));
        drop(StateDir::open(&first).expect("the same again"));
        fs::create_dir(&copy).expect("made");
        fs::copy(first.join("place"), copy.join("place")).expect("copied");
        let refused = StateDir::open(&copy).expect_err("a copy").to_string();
        for part in ["/b` is a copy of", "/a`", "join token of its own", "/b/place`"] {
            assert!(refused.contains(part), "`{part}` is missing in {refused}");
        }
        // The remedy.
        fs::remove_file(copy.join("place")).expect("removed");
        drop(StateDir::open(&copy).expect("taken as it is"));
        // Renamed, it is the same folder.
        let moved = folder.path().join("c");
        fs::rename(&first, &moved).expect("moved");
        drop(StateDir::open(&moved).expect("the same folder"));
        // From another host, or from before a restart.
        let text = fs::read_to_string(moved.join("place")).expect("read");
        let boot = runyard_runtime::clock::boot_id();
        assert!(text.contains(&boot), "{text}");
        fs::write(copy.join("place"), text.replace(&boot, "another")).expect("written");
        drop(StateDir::open(&copy).expect("nothing of it runs here"));
        fs::write(copy.join("place"), "torn").expect("written");
        drop(StateDir::open(&copy).expect("rubbish says nothing"));
    }

    #[test]
    fn what_is_kept_is_found_again_and_rubbish_is_a_beginning() {
        let folder = tempfile::tempdir().expect("a folder");
        let dir = StateDir::open(folder.path()).expect("free");
        assert_eq!(dir.paths.load_position(), DesiredSetVersion::default());
        let at = DesiredSetVersion { generation: 2, index: 77 };
        dir.paths.save_position(at).expect("written");
        drop(dir);
        let dir = StateDir::open(folder.path()).expect("free again");
        assert_eq!(dir.paths.load_position(), at);
        let mut memory = PersistedAgentState::load(&dir.paths).expect("a beginning");
        memory.session_counter = 9;
        memory.save(&dir.paths).expect("written");
        let again = PersistedAgentState::load(&dir.paths).expect("kept");
        assert_eq!((again.session_counter, again.agent), (9, memory.agent));
    }

    #[test]
    fn f24_an_agent_that_forgot_its_name_does_not_start_over_its_workers() {
        let folder = tempfile::tempdir().expect("a folder");
        let dir = StateDir::open(folder.path()).expect("free");
        fs::write(dir.paths.memory(), "{ torn").expect("written");
        fs::create_dir(dir.paths.spaces().join(".spare-1")).expect("a spare");
        PersistedAgentState::load(&dir.paths).expect("nobody is lost: begun anew");
        fs::create_dir(dir.paths.spaces().join("train-1")).expect("a worker");
        let refused = PersistedAgentState::load(&dir.paths).expect_err("torn").to_string();
        assert!(refused.contains("agent.json") && refused.contains("spaces"), "{refused}");
        fs::remove_file(dir.paths.memory()).expect("removed");
        PersistedAgentState::load(&dir.paths).expect_err("gone");
        fs::create_dir(dir.paths.memory()).expect("made");
        PersistedAgentState::load(&dir.paths).expect_err("not to be read");
    }
}
