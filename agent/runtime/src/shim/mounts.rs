//! Sets up the stage's view of the file system, with a private `/proc`, `/tmp` and `/dev/shm`.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use nix::libc;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::stat::{Mode, umask};
use runyard_types::STABLE_WORKSPACE;

use super::read_only;
use crate::cgroup::{enforces_pid_limit, errno_name};
use crate::spec::WorkerSpec;

/// An argument of `mount` that the call does not need.
const UNUSED: Option<&str> = None;
/// The word in the isolation report for a private `/tmp`.
const PRIVATE_TMP: &str = "private-tmp";

/// Prepares new PID and mount namespaces for a stage. This mounts a new `/proc`, which would
/// otherwise show the wrong processes or none. On failure, returns `no-FEATURE:REASON` for the
/// isolation report.
pub(super) fn prepare_stage_namespaces() -> Result<(), String> {
    // Slave propagation: later host mounts, such as automounts and new disks, still appear here,
    // while ours stay private.
    let flags = MsFlags::MS_REC | MsFlags::MS_SLAVE;
    mount(UNUSED, "/", UNUSED, flags, UNUSED)
        .map_err(|error| format!("no-mount-namespace:{error:?}"))?;

    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    mount(Some("proc"), "/proc", Some("proc"), flags, UNUSED)
        .map_err(|error| format!("no-pid-namespace:mounting-proc-{error:?}"))
}

/// Mounts the workspace's overlay, if it has one. All other mounts must follow, because they lead into
/// the workspace.
pub(super) fn cover_workspace(spec: &WorkerSpec, has_root_namespace: bool) -> Result<(), String> {
    let Some(overlay) = &spec.overlay else { return Ok(()) };
    let mounted = if has_root_namespace {
        // The agent takes a new access time for a read from outside the overlay.
        overlay.mount(MsFlags::MS_NOATIME)
    } else {
        Err(io::Error::other("root could not create a mount namespace"))
    };
    mounted.map_err(|error| format!("cannot mount the shared inputs: {error}"))
}

/// Sets up the mounts that `spec` requests in the new namespace, and appends the outcomes to
/// `report`.
pub(super) fn set_up(spec: &WorkerSpec, report: &mut Vec<String>) {
    report.push("pid-namespace".into());
    report.push("mount-namespace".into());
    if let Some(limit) = spec.limits.pids
        && !enforces_pid_limit(&spec.cgroups)
    {
        report.push(match limit_pids(limit) {
            Ok(()) => "pids".into(),
            Err(error) => format!("no-pids:{}", errno_name(&error)),
        });
    }

    // Open these before `/tmp` and `/dev/shm` are covered, because they may be under those
    // directories.
    let read_only = read_only::open(&spec.read_only_mounts, spec.user.as_ref());
    if let Some(tmp) = &spec.tmp {
        report.push(match private_tmp(spec, tmp) {
            Ok(()) => PRIVATE_TMP.into(),
            Err(error) => format!("no-private-tmp:{}", errno_name(&error)),
        });
    }
    if spec.private_shm {
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
        let mounted = mount(Some("shm"), "/dev/shm", Some("tmpfs"), flags, Some("mode=1777"));
        report.push(match mounted {
            Ok(()) => "private-shm".into(),
            Err(error) => format!("no-private-shm:{error:?}"),
        });
    }

    if !spec.read_only_mounts.is_empty() {
        report.push(match read_only::mount_all(read_only) {
            Ok(()) => "read-only-mounts".into(),
            Err(error) => format!("no-read-only-mounts:{}", errno_name(&error)),
        });
    }
    if !spec.closed_devices.is_empty() {
        report.push(match close_devices(&spec.closed_devices) {
            Ok(()) => "device-limits".into(),
            Err(error) => format!("no-device-limits:{}", errno_name(&error)),
        });
    }
}

/// Mounts the workspace at its stable path, if `spec` asks for that. This comes last, so that the mounts
/// inside the workspace appear there too. `report` has their outcomes.
pub(super) fn mount_stable_workspace(spec: &WorkerSpec, report: &[String]) -> Result<(), String> {
    let Some(workspace) = &spec.stable_workspace else { return Ok(()) };
    let mounted = if report.iter().any(|word| word == PRIVATE_TMP) {
        std::fs::create_dir_all(STABLE_WORKSPACE)
            .and_then(|()| bind_mount(&open_path(workspace)?, Path::new(STABLE_WORKSPACE)))
    } else {
        Err(io::Error::other(format!("no private /tmp ({})", report.join(" "))))
    };
    mounted.map_err(|error| format!("cannot mount the workspace at {STABLE_WORKSPACE}: {error}"))
}

/// Prevents every user in this namespace from opening `devices`. Continues after an error, and
/// returns the first one.
fn close_devices(devices: &[PathBuf]) -> io::Result<()> {
    let mut result = Ok(());
    for device in devices {
        let closed = open_path(device)
            .and_then(|file| bind_mount(&file, device))
            .and_then(|()| read_only::restrict_mount_tree(device, MsFlags::MS_NODEV));
        match closed {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            other => result = result.and(other),
        }
    }
    result
}

/// Limits the PIDs of this namespace, and thereby its processes and threads. This costs one write.
/// A cgroup must be created and removed, and entering it after an idle period waits for a kernel
/// grace period.
fn limit_pids(limit: u64) -> io::Result<()> {
    // In earlier kernels, `pid_max` applies to the whole host.
    if !is_kernel_at_least(6, 14) {
        return Err(io::ErrorKind::Unsupported.into());
    }

    // PID 1 is init, and `pid_max` is exclusive, hence the addition of 2.
    let text = limit.saturating_add(2).to_string();
    let mut file = std::fs::OpenOptions::new().write(true).open("/proc/sys/kernel/pid_max")?;
    file.write_all(text.as_bytes())
}

fn is_kernel_at_least(major: u32, minor: u32) -> bool {
    let Ok(uname) = nix::sys::utsname::uname() else { return false };
    let release = uname.release().to_string_lossy().into_owned();
    let mut parts = release.split(|c: char| !c.is_ascii_digit()).map(str::parse::<u32>);
    match (parts.next(), parts.next()) {
        (Some(Ok(actual_major)), Some(Ok(actual_minor))) => {
            (actual_major, actual_minor) >= (major, minor)
        }
        _ => false,
    }
}

/// Mounts the worker's own directory over `/tmp` and `/var/tmp`. Paths there that must stay visible
/// are bind-mounted back, notably the working directory if everything runs under `/tmp`.
///
/// This is all or nothing, because a stage that saw the host's directory in one of the two places
/// would trust it as private.
fn private_tmp(spec: &WorkerSpec, tmp: &Path) -> io::Result<()> {
    let tmp_fd = open_path(tmp)?;
    let mut preserved = Vec::new();
    for path in
        spec.preserved_paths.iter().chain([spec.stable_workspace.as_ref().unwrap_or(&spec.cwd)])
    {
        let Ok(path) = path.canonicalize() else { continue };
        if path.starts_with("/tmp") || path.starts_with("/var/tmp") {
            let fd = open_path(&path)?;
            preserved.push((path, fd));
        }
    }
    // A parent's mount shows its children too. With a mount of its own, a directory could not be
    // renamed or removed, nor its files be renamed or linked to a sibling.
    preserved.sort_by(|a, b| a.0.cmp(&b.0));
    let is_covered = |path: &Path| path == Path::new("/tmp") || path == Path::new("/var/tmp");
    preserved.dedup_by(|(inner, _), (outer, _)| inner.starts_with(&*outer) && !is_covered(outer));

    let mut covered = Vec::new();
    // The stage must be able to traverse the directories that lead to kept paths, whatever its
    // user.
    let previous_umask = umask(Mode::from_bits_truncate(0o022));
    let result =
        mount_private_tmp(&tmp_fd, &mut covered).and_then(|()| rebind_preserved_paths(&preserved));
    umask(previous_umask);

    if result.is_err() {
        for mount_point in covered {
            // Detaching also removes the bind mounts below it.
            umount2(mount_point, MntFlags::MNT_DETACH)?;
        }
    }
    result
}

fn mount_private_tmp(tmp: &File, covered: &mut Vec<&'static str>) -> io::Result<()> {
    for mount_point in ["/tmp", "/var/tmp"] {
        if Path::new(mount_point).is_dir() {
            bind_mount(tmp, Path::new(mount_point))?;
            covered.push(mount_point);
        }
    }
    Ok(())
}

fn rebind_preserved_paths(preserved: &[(PathBuf, File)]) -> io::Result<()> {
    for (path, fd) in preserved {
        if fd.metadata()?.is_dir() {
            std::fs::create_dir_all(path)?;
        } else {
            path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
            // Never truncate: if the parent directory is kept too, this is the real file.
            std::fs::OpenOptions::new().append(true).create(true).open(path)?;
        }
        bind_mount(fd, path)?;
    }
    Ok(())
}

pub(super) fn open_path(path: &Path) -> io::Result<File> {
    std::fs::OpenOptions::new().read(true).custom_flags(libc::O_PATH | libc::O_CLOEXEC).open(path)
}

pub(super) fn bind_mount(source: &File, target: &Path) -> io::Result<()> {
    let source = PathBuf::from(format!("/proc/self/fd/{}", source.as_raw_fd()));
    let flags = MsFlags::MS_BIND | MsFlags::MS_REC;
    Ok(mount(Some(&source), target, UNUSED, flags, UNUSED)?)
}
