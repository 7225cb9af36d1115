//! Checks of the host's resource limits, disks and installed tools.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use nix::sys::resource::{Resource, getrlimit};
use nix::sys::statvfs::statvfs;
use nix::unistd::{AccessFlags, access};
use runyard_proto::v1::HostCheck;
use runyard_runtime::Isolation;
use runyard_types::ByteSize;
use tokio::process::Command;

/// Minimum file descriptor limit. Logs and connections quickly exhaust a lower one.
const FILES_MIN: u64 = 1_024;
/// Minimum size of `/dev/shm`. PyTorch's data loaders pass batches through it, and a container's
/// default of 64 MiB is a common cause of failures.
const SHARED_MEMORY_MIN: u64 = 1 << 30;
/// The check fails below this much free space, which one Python environment can use up.
const DISK_MIN: u64 = 1 << 30;
/// The check warns below this much free space, which a few environments can use up.
const DISK_LOW: u64 = 20 << 30;
/// Sysctls that can restrict user namespaces to root, as (name, restricting value, permitting
/// value).
const USER_NAMESPACES: [(&str, &str, &str); 3] = [
    // Ubuntu, since 24.04.
    ("kernel.apparmor_restrict_unprivileged_userns", "1", "0"),
    // Debian, until 10.
    ("kernel.unprivileged_userns_clone", "0", "1"),
    ("user.max_user_namespaces", "0", "15000"),
];
/// Timeout for a command that only prints its version.
const VERSION_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the first line that a command prints, or `None` if it is missing, fails or times out.
pub async fn first_output_line(program: &str, arguments: &[&str]) -> Option<String> {
    let child = Command::new(program)
        .args(arguments)
        // In a project, a pyenv shim would obey its `.python-version`, which builds do not.
        .current_dir("/")
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .output();
    let output = tokio::time::timeout(VERSION_TIMEOUT, child).await.ok()?.ok()?;
    let text = String::from_utf8_lossy(&output.stdout);
    output.status.success().then(|| text.lines().next().unwrap_or_default().to_owned())
}

/// Checks for the tools that stages with `python:` need.
pub async fn check_python() -> HostCheck {
    if let Some(uv) = first_output_line("uv", &["--version"]).await {
        return HostCheck::ok("python", format!("environments built with {uv}"));
    }

    let script = "import sys, venv, ensurepip; print('python', sys.version.split()[0])";
    match first_output_line("python3", &["-c", script]).await {
        Some(version) => {
            HostCheck::ok("python", format!("environments built with {version} and venv"))
        }
        None => HostCheck::warn(
            "python",
            "found neither uv nor python3 with venv and pip",
            "if stages use `python:`, install uv, or python3 with the venv module",
        ),
    }
}

/// Checks this process's limit on open files.
pub fn check_open_files() -> HostCheck {
    const NAME: &str = "open files";
    match getrlimit(Resource::RLIMIT_NOFILE) {
        Ok((soft, _)) if soft < FILES_MIN => {
            HostCheck::warn(NAME, format!("limit {soft}"), "raise the limit: `ulimit -n 4096`")
        }
        Ok((soft, _)) => HostCheck::ok(NAME, format!("limit {soft}")),
        Err(error) => HostCheck::warn(NAME, error.to_string(), "the limit is unknown"),
    }
}

/// Returns advice on how to enable the isolation that this host lacks. `read_sysctl` reads a sysctl by
/// name.
pub(super) fn isolation_advice(
    isolation: &Isolation,
    read_sysctl: impl Fn(&str) -> Option<String>,
) -> String {
    if isolation.pid_namespace && isolation.lacks_cgroup_controller() {
        let cgroup_advice =
            "delegate a cgroup to the agent, as the units from `install.sh agent` do";
        return if isolation.agent_is_root {
            cgroup_advice.to_owned()
        } else {
            format!("run the agent as root, or {cgroup_advice}")
        };
    }
    if isolation.agent_is_root {
        return "start the agent's container with `--privileged`".to_owned();
    }

    let is_restricted = |(name, restricting, _): &&(&str, &str, &str)| {
        !isolation.pid_namespace && read_sysctl(name).as_deref() == Some(*restricting)
    };
    let restricted = USER_NAMESPACES.iter().filter(is_restricted);
    let assignments: Vec<String> =
        restricted.map(|(name, _, permitting)| format!("{name}={permitting}")).collect();
    if assignments.is_empty() {
        return "run the agent as root, and start its container (if any) with `--privileged`"
            .into();
    }

    format!(
        "run the agent as root, or enable user namespaces: run `sudo sysctl -w {}`, add `{}` to a file in \
         /etc/sysctl.d to persist across reboots, then restart the agent",
        assignments.join(" "),
        assignments.join("`, `")
    )
}

/// Reads a sysctl. Returns `None` if the kernel does not have it.
pub(super) fn read_sysctl(name: &str) -> Option<String> {
    let file = Path::new("/proc/sys").join(name.replace('.', "/"));
    Some(fs_err::read_to_string(file).ok()?.trim().to_owned())
}

/// Returns a warning if this user cannot read and write the state directory. The other checks would
/// then report a healthy host as broken.
pub(super) fn check_access(dir: &Path) -> Option<HostCheck> {
    access(dir, AccessFlags::R_OK | AccessFlags::W_OK).err()?;
    let summary = format!("no permission to access the agent's state directory {}", dir.display());
    Some(HostCheck::warn("host", summary, "run `sudo runyard doctor` to check what stages need"))
}

/// Checks the free space in `dir`, which holds workspaces, caches and environments.
pub(super) fn check_free_space(dir: &Path) -> Option<HostCheck> {
    let free = free_bytes(dir)?;
    let summary = format!("{} free in {}", ByteSize(free), dir.display());
    let remedy =
        "free up disk space, or start the agent with a different --dir or a smaller --cache";
    Some(match free {
        ..DISK_MIN => HostCheck::fail("disk", summary, remedy),
        DISK_MIN..DISK_LOW => HostCheck::warn("disk", summary, remedy),
        _ => HostCheck::ok("disk", summary),
    })
}

/// Checks the size of `/dev/shm`, the shared memory for a stage's processes.
pub(super) fn check_shared_memory() -> HostCheck {
    const NAME: &str = "shared memory";
    let size = statvfs("/dev/shm").map(|fs| fs.blocks().saturating_mul(fs.fragment_size()));
    match size {
        Ok(size) if size >= SHARED_MEMORY_MIN => {
            HostCheck::ok(NAME, format!("{} in /dev/shm", ByteSize(size)))
        }
        Ok(size) => HostCheck::warn(
            NAME,
            format!("only {} in /dev/shm", ByteSize(size)),
            "data loaders need more: run `mount -o remount,size=16G /dev/shm`, or set the container's \
             --shm-size",
        ),
        Err(error) => HostCheck::warn(
            NAME,
            format!("/dev/shm is unavailable: {error}"),
            "mount a tmpfs at /dev/shm",
        ),
    }
}

fn free_bytes(dir: &Path) -> Option<u64> {
    let fs = statvfs(dir).ok()?;
    Some(fs.blocks_available().saturating_mul(fs.fragment_size()))
}

#[cfg(test)]
mod tests {
    use runyard_runtime::cgroup::CgroupLayout;

    use super::*;

    #[tokio::test]
    async fn first_line_returns_none_for_failed_or_missing_program() {
        assert_eq!(first_output_line("sh", &["-c", "echo a; echo b"]).await.as_deref(), Some("a"));
        assert_eq!(first_output_line("sh", &["-c", "echo a; exit 1"]).await, None);
        assert_eq!(first_output_line("pwd", &[]).await.as_deref(), Some("/"));
        assert_eq!(first_output_line("no-such-program", &[]).await, None);
    }

    #[test]
    fn blocked_namespaces_are_reported_with_command_to_enable_them() {
        let found = |root, pid_namespace, missing: &str| Isolation {
            agent_is_root: root,
            pid_namespace,
            user_namespace: false,
            private_tmp: false,
            read_only_mounts: false,
            device_limits: false,
            pids_by_namespace: false,
            cgroups: CgroupLayout::default(),
            missing_features: vec![missing.into()],
        };
        let ubuntu = |name: &str| {
            let value = match name {
                "kernel.apparmor_restrict_unprivileged_userns" => "1",
                "user.max_user_namespaces" => "0",
                _ => return None,
            };
            Some(value.to_owned())
        };
        let advice = isolation_advice(&found(false, false, ""), ubuntu);
        let command = "`sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0 user.max_user_namespaces=15000`";
        assert!(advice.contains(command), "{advice}");
        for (root, pid_namespace, missing, words) in [
            (true, false, "", "--privileged"),
            (true, true, "cgroup memory: EACCES", "delegate a cgroup"),
            (false, true, "cgroup memory: EACCES", "delegate a cgroup"),
            (true, true, "device limits: EPERM", "--privileged"),
            (false, true, "device limits: EPERM", "as root"),
        ] {
            let advice = isolation_advice(&found(root, pid_namespace, missing), ubuntu);
            assert!(advice.contains(words) && !advice.contains("sysctl"), "{advice}");
            assert_eq!(
                advice.contains("delegate a cgroup"),
                missing.starts_with("cgroup"),
                "{advice}"
            );
        }
        assert!(read_sysctl("kernel.pid_max").is_some_and(|value| value.parse::<u32>().is_ok()));
    }

    #[test]
    fn disk_check_names_the_directory() {
        let dir = std::env::temp_dir();
        let check = check_free_space(&dir).expect("it is there");
        assert!(check.found.contains(&dir.display().to_string()), "{check:?}");
        assert!(check_free_space(Path::new("/no/such/folder")).is_none());
    }
}
