//! Passes the agent's umask and XDG directories to the host processes that run as its own user, as
//! on a workstation.

use std::ffi::OsString;
use std::sync::LazyLock;

use runyard_proto::agent as wire;
use runyard_runtime::WorkerSpec;

use super::shell_words::shell_script;

/// The umask that a shim sets.
const SHIM_UMASK: &str = "0022";
pub(super) const XDG_CACHE_HOME: &str = "XDG_CACHE_HOME";

/// Returns the variables that move parts of the agent's home, unless the worker has another home.
pub(super) fn directories(spec: &wire::WorkerSpec) -> Vec<(OsString, OsString)> {
    let is_fork = !spec.cache_scope.is_empty();
    if is_fork || spec.env.contains_key("HOME") {
        return Vec::new();
    }
    let with_value = |name: &str| Some((name.into(), std::env::var_os(name)?));
    [XDG_CACHE_HOME, "XDG_CONFIG_HOME", "XDG_DATA_HOME"]
        .into_iter()
        .filter_map(with_value)
        .collect()
}

/// Makes a host process start with the agent's umask, if it runs as the agent's user.
pub(super) fn with_umask(mut shim: WorkerSpec) -> WorkerSpec {
    // The system call cannot read the mask without changing it for all threads.
    static UMASK: LazyLock<Option<String>> = LazyLock::new(|| {
        let status = std::fs::read_to_string("/proc/self/status").ok()?;
        Some(status.lines().find_map(|line| line.strip_prefix("Umask:"))?.trim().to_owned())
    });
    let Some(umask) = UMASK.as_ref() else { return shim };
    // Every command of a user starts in a shell. A built-in stage does not, and cannot be wrapped.
    let is_users_command = shim.argv.first().is_some_and(|program| program == "/bin/sh");
    if umask == SHIM_UMASK || shim.user.is_some() || !is_users_command {
        return shim;
    }

    let script = format!(r#"umask {umask} && exec "$@""#);
    for argv in [&mut shim.argv, &mut shim.direct_argv] {
        if !argv.is_empty() {
            *argv = shell_script(&script, std::mem::take(argv));
        }
    }
    shim
}
