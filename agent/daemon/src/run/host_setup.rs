//! The blocking part of agent startup: cgroups, isolation, devices and stores.

use std::path::PathBuf;
use std::sync::Arc;

use runyard_blobs::BlobCache;
use runyard_devices::DeviceManager;
use runyard_runtime::cgroup::CgroupLayout;
use runyard_runtime::environment::EnvironmentCache;
use runyard_runtime::{Isolation, Launcher, WorkerDirPool};

use crate::config::AgentConfig;
use crate::containers::ContainerManager;
use crate::error::AgentError;
use crate::gpus::policy_file;
use crate::input_sharing::InputSharing;
use crate::session::StaticInventory;
use crate::state_dir::{AgentPaths, grant_stage_user_access};
use crate::worker::{ProcessHost, WorkspacePool};

/// The host resources that take blocking calls to open.
pub(super) struct HostServices {
    pub(super) processes: ProcessHost,
    pub(super) file_cache: Arc<BlobCache>,
    pub(super) input_sharing: InputSharing,
    pub(super) environments: EnvironmentCache,
    pub(super) containers: ContainerManager,
    pub(super) devices: Arc<DeviceManager>,
    pub(super) inventory: StaticInventory,
}

impl HostServices {
    pub(super) fn open(config: &AgentConfig, paths: &AgentPaths) -> Result<Self, AgentError> {
        // Set up cgroups before starting any child process, which would otherwise have to be moved
        // too.
        let cgroups = match &config.workers_cgroup {
            Some(sibling) => CgroupLayout::detect_with_sibling_cgroup(sibling),
            None => CgroupLayout::detect(),
        };

        // The container engine and the GPU driver are slow to respond, so probe them in the
        // background.
        let containers = ContainerManager::start_probe();
        let mut devices = runyard_devices::DevicesConfig::from_environment(config.node.as_str());
        devices.simulated_count = config.simulated_devices;
        devices.policy = config.gpu_policy.clone();
        policy_file::save(&paths.root, &config.gpu_policy);
        devices.health_records_file = Some(paths.devices_file());
        if let Some(exe) = &config.shim_exe {
            devices.helper_binary.clone_from(exe);
        }
        let devices = DeviceManager::start(&devices)?;

        let launcher = match &config.shim_exe {
            Some(exe) => Launcher::new(exe)?,
            None => Launcher::from_this_binary()?,
        };
        if let Some(cgroup) = &cgroups.shim_cgroup
            && let Err(error) = launcher.set_shim_cgroup(cgroup)
        {
            tracing::warn!(%error, cgroup = %cgroup.display(), "failed to set shim cgroup; shims remain in the agent's cgroup");
        }

        let probe_dir: PathBuf = paths.root.join("probe");
        let _ = fs_err::remove_dir_all(&probe_dir);
        fs_err::create_dir(&probe_dir).map_err(AgentError::io("create directory", &probe_dir))?;
        let isolation = Isolation::probe_with(&launcher, &probe_dir, cgroups)?;

        let users = &config.stage_users;
        if users.has_separate_users() {
            grant_stage_user_access(paths, users)
                .map_err(AgentError::io("grant stage users access to", &paths.root))?;
        }
        for account in users.accounts() {
            let path = paths.worker_dirs();
            let failure = Isolation::probe_user(&launcher, &probe_dir, &account.user, &path)?;
            if let Some(reason) = failure {
                return Err(AgentError::StageUser { user: account.name.clone(), reason, path });
            }
        }
        if isolation.agent_is_root && users.default_user.is_none() {
            tracing::warn!(
                "stages run as root; use --stage-user NAME to run them as a separate user"
            );
        }
        let _ = fs_err::remove_dir_all(&probe_dir);
        if !isolation.missing_features.is_empty() {
            tracing::info!(missing = isolation.missing_features.join("; "), "isolation");
        }

        let (shim_dirs, worker_dirs) = (paths.shim_dirs(), paths.worker_dirs());
        // Adoption trims the cache, once it knows which files are in use.
        let file_cache = BlobCache::open_untrimmed(&paths.cached_files(), config.cache_bytes)?;
        if users.are_all_unprivileged() {
            file_cache.assume_write_protected();
        }
        let input_sharing =
            InputSharing::probe(&file_cache, &worker_dirs.join(".probe"), &isolation, users);
        let workspace_pool = WorkspacePool::open(&worker_dirs, users.has_separate_users())
            .map_err(AgentError::io("read directory", &worker_dirs))?;
        // After opening the pool, which cleans up hidden directories.
        if let Err(error) = super::git_barrier::create(&worker_dirs) {
            tracing::warn!(%error, "stages may find the git repository around the agent's directory");
        }
        Ok(Self {
            processes: ProcessHost {
                launcher,
                shim_pool: WorkerDirPool::open(&shim_dirs)
                    .map_err(AgentError::io("read directory", &shim_dirs))?,
                workspace_pool,
                isolation,
            },
            file_cache,
            input_sharing,
            environments: open_environments(config, paths)?,
            containers,
            devices: Arc::new(devices),
            inventory: StaticInventory::detect(config),
        })
    }
}

/// Opens the environment cache by its canonical path, because a stage with a private `/tmp` cannot
/// see symlinks in the host's `/tmp`.
fn open_environments(
    config: &AgentConfig,
    paths: &AgentPaths,
) -> Result<EnvironmentCache, AgentError> {
    let dir = config.environments.clone().unwrap_or_else(|| paths.environments());
    fs_err::create_dir_all(&dir).map_err(AgentError::io("create directory", &dir))?;
    let dir = dir.canonicalize().map_err(AgentError::io("open directory", &dir))?;
    Ok(EnvironmentCache::new(dir))
}
