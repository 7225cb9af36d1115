//! The `spec` file, which tells a shim what to run. Part of the frozen protocol v1.
//!
//! The first line is `runyard-shim 1`. Each field is then `name length\n`, that many bytes, and
//! `\n`, so a value may contain any byte. A list is a repeated field. A reader skips unknown
//! fields, unless the name starts with `!`, which marks a field that must be understood. The last
//! field is `end 0`.

mod encoding;
#[cfg(test)]
mod tests;
mod validation;

pub(crate) use validation::check_worker_uid;

use std::ffi::OsString;
use std::path::PathBuf;

use crate::overlay::WorkspaceOverlay;

/// Everything a shim needs to run one worker.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct WorkerSpec {
    /// The worker's unique ID, which its processes carry as `RUNYARD_WORKER`. At most 128 bytes of
    /// `[A-Za-z0-9._-]`.
    pub uid: String,
    /// The command and its arguments. A command without a `/` is looked up in the `PATH` of `env`.
    pub argv: Vec<OsString>,
    /// The command without the shell that `argv` starts with, if it does not need one. Tried before
    /// `argv`. Empty if there is no such form.
    pub direct_argv: Vec<OsString>,
    /// The stage's complete environment. The shim adds only the secrets and `RUNYARD_WORKER`.
    pub env: Vec<(OsString, OsString)>,
    /// The environment of the container, if the command is a client that starts one. Empty if the
    /// command is the stage itself.
    ///
    /// The client receives these variables and the secrets on stdin as shell lines, and its own
    /// environment is only `env`. On a stop, the shim signals the client, which forwards the
    /// signal, unless the container's processes have to be signalled directly.
    pub container_env: Vec<(OsString, OsString)>,
    /// Working directory of the stage.
    pub cwd: PathBuf,
    /// The level of isolation to attempt.
    pub isolation: IsolationMode,
    /// The overlay that the workspace needs. The stage does not start without it.
    pub overlay: Option<WorkspaceOverlay>,
    /// A directory to mount as `/tmp` and `/var/tmp`, if a mount namespace is available.
    pub tmp: Option<PathBuf>,
    /// A directory to mount also at [`runyard_types::STABLE_WORKSPACE`], in the private `/var/tmp`. It
    /// contains `cwd`, and the stage does not start without it.
    pub stable_workspace: Option<PathBuf>,
    /// Whether to give the stage a private `/dev/shm`, if a mount namespace is available.
    pub private_shm: bool,
    /// Paths under `/tmp` that must stay visible. `cwd` always does.
    pub preserved_paths: Vec<PathBuf>,
    /// Pairs of host path and mount point to mount read-only, if a mount namespace is available.
    ///
    /// A mount point may be the host path itself, and is otherwise created. A symlink at the mount
    /// point is replaced by the mount. It stays if mounting is impossible, or if the shim does not
    /// know this field.
    pub read_only_mounts: Vec<(PathBuf, PathBuf)>,
    /// Device files that the stage must not open, enforced if a mount namespace is available.
    /// Missing files are ignored.
    pub closed_devices: Vec<PathBuf>,
    /// Variables that replace those in `env` if all `closed_devices` really are closed. `env` must
    /// be safe without them, because an older shim ignores this field.
    pub env_if_devices_closed: Vec<(OsString, OsString)>,
    /// Unless this is empty, the shim records the stage's [`crate::HostReads`] outside these folders,
    /// if it is root and has a mount namespace.
    pub watch_host_except: Vec<PathBuf>,
    /// Lines that the shim writes to the log before the stage starts.
    pub log_notices: Vec<String>,
    /// Texts that are masked in the log, like the secrets.
    pub masked_texts: Vec<String>,
    /// The spool of the stage's server, whose output the shim copies into the stage's log. The path
    /// is relative to the worker's directory, because the stage's mounts may hide an absolute one.
    pub server_spool: Option<PathBuf>,
    /// The stage's user and groups. Requires root. `None` uses those of the agent.
    pub user: Option<UnixUser>,
    /// Resource limits as (kernel resource number, soft limit, hard limit).
    pub rlimits: Vec<(i32, u64, u64)>,
    /// Size limits of the spool: the files in which the shim keeps the stage's output.
    pub spool: SpoolLimits,
    /// The cgroups to create for the worker, as (controller, path). See [`crate::cgroup`].
    pub cgroups: Vec<(String, PathBuf)>,
    /// The limits to set in `cgroups`.
    pub limits: CgroupLimits,
    /// Grace period in milliseconds between SIGTERM and SIGKILL when the shim itself stops the
    /// stage.
    pub grace_ms: u64,
    /// The stage's timeout in milliseconds, measured from its start on the boot-time clock.
    pub timeout_ms: Option<u64>,
    /// The boot-time deadline at which the shim stops the stage, unless it is renewed through
    /// [`crate::WorkerDir::set_deadline`]. A stage that has not started by then is never started.
    pub deadline_ms: Option<u64>,
}

/// The level of isolation that a shim attempts. It falls back automatically and reports what it
/// got.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum IsolationMode {
    /// The best available: namespaces as root, then namespaces through a user namespace, then none.
    #[default]
    Auto,
    /// Namespaces through a user namespace, even as root.
    User,
    /// No namespaces. The shim relies on being a subreaper, process groups and scanning `/proc`.
    None,
}

/// The Unix user that a stage runs as.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct UnixUser {
    /// The user ID.
    pub uid: u32,
    /// Primary group.
    pub gid: u32,
    /// Supplementary groups.
    pub groups: Vec<u32>,
}

/// Size limits of a worker's spool, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SpoolLimits {
    /// A segment is closed when it reaches this size.
    pub segment_bytes: u64,
    /// The shim never drops output before this offset.
    pub head_bytes: u64,
    /// How much of the newest output after the head is kept, rounded up to whole segments.
    pub tail_bytes: u64,
}

impl Default for SpoolLimits {
    fn default() -> Self {
        Self { segment_bytes: 8 << 20, head_bytes: 512 << 20, tail_bytes: 512 << 20 }
    }
}

/// The cgroup limits of a worker. `None` means that the limit was not requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CgroupLimits {
    /// Limit on resident memory and page cache, in bytes.
    pub memory_bytes: Option<u64>,
    /// Limit on processes and threads.
    pub pids: Option<u64>,
    /// CPU request in millicores. It sets the weight under contention and is not a limit.
    pub cpu_milli: Option<u64>,
}

/// Why a spec was rejected.
#[derive(Debug, thiserror::Error)]
pub enum SpecError {
    /// The file is not a spec, or has a version that this shim does not know.
    #[error(
        "spec does not begin with `runyard-shim 1`: it was written by another program or version"
    )]
    Header,
    /// The file ends inside a field, or a field's length is not a number.
    #[error("spec is truncated or corrupt at byte {offset}")]
    Damaged {
        /// The byte offset of the field.
        offset: usize,
    },
    /// The spec has a mandatory field that this version does not know.
    #[error(
        "spec requires `{name}`, which this version of the shim does not support; drain the node and upgrade"
    )]
    Unknown {
        /// The field's name.
        name: String,
    },
    /// A field has an invalid value.
    #[error("spec field `{name}`: {reason}")]
    Value {
        /// The field's name.
        name: String,
        /// Why the value is invalid.
        reason: String,
    },
}
