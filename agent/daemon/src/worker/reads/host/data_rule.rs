//! Decides which paths of the host can be a stage's data.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use runyard_runtime::WorkerSpec;

use crate::worker::library_setup::is_cache_variable;

/// The folders of the operating system, of drivers and of temporary files.
const SYSTEM_FOLDERS: &str = "/bin /boot /dev /etc /lib /lib32 /lib64 /nix /opt/amazon /opt/intel \
    /opt/nvidia /proc /run /sbin /snap /sys /tmp /usr /var/cache /var/lib/containers /var/lib/docker \
    /var/lib/kubelet /var/lib/sss /var/tmp";

/// Returns the folders that hold no data for any stage. `agent_root` has the workspaces.
pub(super) fn system_folders(agent_root: &Path) -> Vec<PathBuf> {
    SYSTEM_FOLDERS.split(' ').map(PathBuf::from).chain([agent_root.to_owned()]).collect()
}

/// Returns whether `path` is in one of the `system` folders, or contains one.
pub(super) fn is_system(system: &[PathBuf], path: &Path) -> bool {
    system.iter().any(|folder| path.starts_with(folder) || folder.starts_with(path))
}

/// The rule for one stage. It takes resolved paths.
#[derive(Debug, Default)]
pub(super) struct DataRule {
    system: Vec<PathBuf>,
    /// Declared mounts, the libraries' caches and the agent's binary.
    excluded: Vec<PathBuf>,
    /// The home directories, besides those in `/home`.
    homes: Vec<PathBuf>,
    /// Whether each folder seen so far is a Python environment.
    environments: BTreeMap<PathBuf, bool>,
}

impl DataRule {
    /// Blocks.
    pub(super) fn new(agent_root: &Path, shim: &WorkerSpec, home: &Path) -> Self {
        let caches = shim.env.iter().filter(|(name, _)| is_cache_variable(&name.to_string_lossy()));
        let excluded = caches
            .map(|(_, folder)| PathBuf::from(folder))
            .chain(shim.read_only_mounts.iter().map(|(host_path, _)| host_path.clone()))
            .chain([home.join(".cache"), "/proc/self/exe".into()]);
        let homes = [home, Path::new("/root"), Path::new("/home")].map(Path::to_owned).into_iter();
        let homes = homes.chain(std::env::var_os("HOME").map(PathBuf::from));

        let resolved = |path: PathBuf| path.canonicalize().unwrap_or(path);
        Self {
            system: system_folders(&resolved(agent_root.to_owned())),
            excluded: excluded.filter(|path| path.is_absolute()).map(resolved).collect(),
            homes: homes.map(resolved).collect(),
            environments: BTreeMap::new(),
        }
    }

    /// Blocks.
    pub(super) fn is_data(&mut self, path: &Path) -> bool {
        if is_system(&self.system, path) || self.excluded.iter().any(|it| path.starts_with(it)) {
            return false;
        }

        let is_home = |folder: &Path| {
            folder.parent() == Some(Path::new("/home")) || self.homes.iter().any(|it| it == folder)
        };
        if is_home(path) {
            return false;
        }
        for folder in path.ancestors() {
            let (Some(parent), Some(name)) = (folder.parent(), folder.file_name()) else { break };
            let is_environment = *self.environments.entry(folder.to_owned()).or_insert_with(|| {
                ["bin/python3", "conda-meta"].iter().any(|it| folder.join(it).exists())
            });
            if is_environment {
                return false;
            }
            if is_home(parent) {
                return !name.as_encoded_bytes().starts_with(b".");
            }
        }
        true
    }
}

#[cfg(test)]
impl DataRule {
    /// Returns a rule under which everything in the temporary folder `home` can be data.
    pub(super) fn for_home(home: &Path) -> Self {
        Self { homes: vec![home.to_owned()], ..Self::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn system_folders_homes_mounts_and_caches_are_no_data() {
        let shim = WorkerSpec {
            env: vec![("HF_HOME".into(), "/nas/hf".into())],
            read_only_mounts: vec![("/nas/declared".into(), "/w/inputs/data".into())],
            ..WorkerSpec::default()
        };
        let mut rule = DataRule::new(Path::new("/var/lib/agent"), &shim, Path::new("/users/bo"));

        let others = "/ /etc/hosts /var/lib /var/lib/agent/spaces/a /home /home/ann /home/ann/.aws/config \
            /users/bo /users/bo/.local/x /nas/hf/hub/x /nas/declared/x.csv";
        for path in others.split(' ') {
            assert!(!rule.is_data(Path::new(path)), "{path}");
        }
        for path in
            ["/nas", "/nas/.raw/x.csv", "/var/lib/shop/x.db", "/home/ann/x.csv", "/users/bo/set"]
        {
            assert!(rule.is_data(Path::new(path)), "{path}");
        }
    }
}
