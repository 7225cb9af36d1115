//! The workstation's settings and its own copy of the binary. With that copy, it does not depend on
//! the Python environment that `runyard` was installed in.

use std::io::{self, Write as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use runyard_client::CommandContext;
use runyard_devcluster::{AgentOptions, ClusterLayout, ClusterOptions};
use runyard_errors::{CliErrorKind, ErrorContext as _, Result};
use runyard_server::INITIAL_ADMIN;
use runyard_support::{VERSION, write_atomically};
use serde::{Deserialize, Serialize};

use crate::commands::host::gpu_flags::GpuArgs;

/// The node's name. The host name can change.
pub(super) const NODE: &str = "workstation";
/// This binary, even if its file has been replaced.
const THIS_BINARY: &str = "/proc/self/exe";
/// The agent's settings that have no flag. A local cluster inherits no other `RUNYARD_*` variable.
const AGENT_VARIABLES: [&str; 4] =
    ["RUNYARD_NVML_LIB", "RUNYARD_CUDA_LIB", "RUNYARD_FAKE_DRIVER", "RUNYARD_INPUT_SHARING"];

/// The flags that later starts remember.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct WorkstationSettings {
    pub(crate) port: Option<u16>,
    pub(crate) gateway_port: Option<u16>,
    pub(crate) mounts: Vec<PathBuf>,
    pub(crate) gpus: GpuArgs,
}

impl WorkstationSettings {
    pub(super) fn load(layout: &ClusterLayout) -> Result<Self> {
        let path = layout.root.join("settings.json");
        match std::fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            read => read.and_then(|text| Ok(serde_json::from_slice(&text)?)),
        }
        .context(CliErrorKind::Failed, || format!("failed to read `{}`", path.display()))
        .map_err(|error| error.help("delete it to forget the flags of earlier starts"))
    }

    pub(super) fn save(&self, layout: &ClusterLayout) -> Result<()> {
        write(&layout.root.join("settings.json"), 0o600, |file| {
            Ok(serde_json::to_writer(file, self)?)
        })
    }

    /// Fills the settings that were not given from `saved`.
    pub(super) fn or(self, saved: Self) -> Self {
        Self {
            port: self.port.or(saved.port),
            gateway_port: self.gateway_port.or(saved.gateway_port),
            mounts: if self.mounts.is_empty() { saved.mounts } else { self.mounts },
            gpus: self.gpus.or(saved.gpus),
        }
    }

    /// Returns the directories under which `mount:` inputs are allowed.
    pub(super) fn allowed_mounts(&self) -> Vec<PathBuf> {
        if self.mounts.is_empty() {
            // The user's stages can read every path anyway.
            return vec!["/".into()];
        }
        let home = std::env::var_os("HOME").and_then(|home| std::fs::canonicalize(home).ok());
        home.into_iter().chain(self.mounts.iter().cloned()).collect()
    }

    pub(super) fn cluster_options(
        &self,
        layout: &ClusterLayout,
        env: &CommandContext,
    ) -> ClusterOptions {
        let loopback =
            |port: Option<u16>| SocketAddr::from((Ipv4Addr::LOCALHOST, port.unwrap_or(0)));
        let inherited = |name: &str| Some((name.to_owned(), std::env::var(name).ok()?));
        ClusterOptions {
            binary: binary(layout),
            dir: layout.root.clone(),
            listen: loopback(self.port),
            agents: vec![AgentOptions {
                name: NODE.into(),
                gateway: Some(loopback(self.gateway_port)),
                mounts: self.allowed_mounts(),
                flags: [self.gpus.to_flags(), vec![format!("--owner={INITIAL_ADMIN}")]].concat(),
                ..AgentOptions::default()
            }],
            environments: env.paths.cache.join("envs"),
            log_filter: std::env::var("RUNYARD_LOG").unwrap_or_else(|_| "info".into()),
            env: AGENT_VARIABLES.into_iter().filter_map(inherited).collect(),
            coordinator_env: Default::default(),
            coordinator_flags: vec!["--peer-listen".into(), loopback(None).to_string()],
        }
    }
}

/// Creates the private directory, and waits until no other command starts or stops the workstation.
pub(super) fn lock(layout: &ClusterLayout) -> Result<std::fs::File> {
    let lock = || -> io::Result<_> {
        for name in ["logs", "pids"] {
            std::fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(layout.root.join(name))?;
        }
        let file = std::fs::File::create(layout.root.join("command.lock"))?;
        file.lock().map(|()| file)
    };
    lock()
        .context(CliErrorKind::Failed, || format!("failed to open `{}`", layout.root.display()))
        .map_err(|error| error.help("set XDG_DATA_HOME to a writable directory on a local disk"))
}

pub(super) fn binary(layout: &ClusterLayout) -> PathBuf {
    layout.root.join("runyard")
}

/// Returns whether the copy has this binary's size and modification time.
pub(super) fn has_this_binary(layout: &ClusterLayout) -> bool {
    let stamp = |path: &Path| path.metadata().map(|file| (file.len(), file.modified().ok())).ok();
    stamp(&binary(layout)).is_some_and(|copy| stamp(Path::new(THIS_BINARY)) == Some(copy))
}

pub(super) fn install_this_binary(layout: &ClusterLayout) -> Result<()> {
    write(&binary(layout), 0o755, |copy| {
        let mut original = std::fs::File::open(THIS_BINARY)?;
        io::copy(&mut original, copy.file_mut())?;
        copy.file().set_modified(original.metadata()?.modified()?)
    })
}

/// Returns the release that last started successfully, and so may have raised the state version.
pub(super) fn installed_version(layout: &ClusterLayout) -> Option<String> {
    std::fs::read_to_string(layout.root.join("version")).ok()
}

pub(super) fn record_this_version(layout: &ClusterLayout) -> Result<()> {
    write(&layout.root.join("version"), 0o600, |file| file.write_all(VERSION.as_bytes()))
}

fn write(
    path: &Path,
    mode: u32,
    fill: impl FnOnce(&mut fs_err::File) -> io::Result<()>,
) -> Result<()> {
    write_atomically(path, &path.with_extension("new"), mode, fill)
        .context(CliErrorKind::Failed, || format!("failed to write `{}`", path.display()))
}
