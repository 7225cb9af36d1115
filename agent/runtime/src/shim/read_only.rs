//! Mounts host directories and files read-only for a stage.

use std::ffi::{CString, OsString};
use std::fs::File;
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};

use super::mounts::{bind_mount, open_path};
use crate::spec::UnixUser;
use crate::sys;

/// An argument of `mount` that the call does not need.
const UNUSED: Option<&str> = None;

/// A host path to mount read-only. It is held open because its path may be covered before it is
/// mounted.
#[derive(Debug)]
pub(super) struct ReadOnlyMount {
    host: io::Result<File>,
    mount_point: PathBuf,
}

/// Opens the host side of each (host path, mount point) pair. If access is denied, retries as
/// `user`, who may have more access than root on a file server.
pub(super) fn open(pairs: &[(PathBuf, PathBuf)], user: Option<&UnixUser>) -> Vec<ReadOnlyMount> {
    let open = |host: &Path| match (open_path(host), user) {
        (Err(error), Some(user)) if error.kind() == io::ErrorKind::PermissionDenied => {
            sys::with_fs_identity(user, || open_path(host))
        }
        (opened, _) => opened,
    };
    let to_mount = |(host, mount_point): &(PathBuf, PathBuf)| ReadOnlyMount {
        host: open(host),
        mount_point: mount_point.clone(),
    };

    let mut mounts: Vec<ReadOnlyMount> = pairs.iter().map(to_mount).collect();
    // Mount parents before their children.
    mounts.sort_by(|a, b| a.mount_point.cmp(&b.mount_point));
    mounts
}

/// Mounts each path read-only, including its submounts. If one fails, its mount point stays a
/// symlink to the host path and the others are still mounted. Returns the first error.
pub(super) fn mount_all(mounts: Vec<ReadOnlyMount>) -> io::Result<()> {
    let mut result = Ok(());
    for pending in mounts {
        let mounted = pending.attach();
        if result.is_ok() {
            result = mounted;
        }
    }
    result
}

/// Runs `work` on a separate thread for which `paths` are read-only, as they are for the processes
/// that it starts. Requires root.
///
/// # Errors
/// Fails, without running `work`, if the mounts cannot be made.
pub fn with_read_only_paths<T: Send>(
    paths: &[PathBuf],
    work: impl FnOnce() -> T + Send,
) -> io::Result<T> {
    let confined = || {
        unshare(CloneFlags::CLONE_NEWNS)?;
        mount(UNUSED, "/", UNUSED, MsFlags::MS_REC | MsFlags::MS_SLAVE, UNUSED)?;
        let pairs: Vec<_> = paths.iter().map(|path| (path.clone(), path.clone())).collect();
        let fallback_user = None;
        mount_all(open(&pairs, fallback_user)).map(|()| work())
    };

    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("read-only".into());
        let thread = thread.spawn_scoped(scope, confined)?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

impl ReadOnlyMount {
    fn attach(self) -> io::Result<()> {
        let host = self.host?;
        let is_folder = host.metadata()?.is_dir();
        let link_target = create_mount_point(&self.mount_point, is_folder)?;

        let mounted = bind_mount(&host, &self.mount_point).and_then(|()| {
            let restricted = restrict_mount_tree(&self.mount_point, MsFlags::MS_RDONLY);
            if restricted.is_err() {
                // Fall back to the symlink rather than leave a writable mount that looks read-only.
                let _ = umount2(&self.mount_point, MntFlags::MNT_DETACH);
            }
            restricted
        });

        if let (Err(_), Some(target)) = (&mounted, link_target) {
            if is_folder {
                std::fs::remove_dir(&self.mount_point)?;
            } else {
                std::fs::remove_file(&self.mount_point)?;
            }
            std::os::unix::fs::symlink(target, &self.mount_point)?;
        }
        mounted
    }
}

/// Creates an empty directory or file as a mount point, unless one exists. A symlink there is
/// removed, because a mount would follow it, and its target is returned.
fn create_mount_point(mount_point: &Path, is_folder: bool) -> io::Result<Option<PathBuf>> {
    let link_target = match mount_point.symlink_metadata() {
        Ok(metadata) if !metadata.is_symlink() => return Ok(None),
        Ok(_) => {
            let target = std::fs::read_link(mount_point)?;
            std::fs::remove_file(mount_point)?;
            Some(target)
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            mount_point.parent().map_or(Ok(()), std::fs::create_dir_all)?;
            None
        }
        Err(error) => return Err(error),
    };

    let created = if is_folder {
        std::fs::create_dir(mount_point)
    } else {
        File::create_new(mount_point).map(drop)
    };
    if let (Err(_), Some(target)) = (&created, &link_target) {
        std::os::unix::fs::symlink(target, mount_point)?;
    }
    created.map(|()| link_target)
}

/// Applies a restricting flag (`MS_RDONLY`, `MS_NODEV`) to the mount at `mount_point` and all its
/// submounts.
pub(super) fn restrict_mount_tree(mount_point: &Path, flag: MsFlags) -> io::Result<()> {
    let path = CString::new(mount_point.as_os_str().as_bytes())?;
    // These flags have the same values as the attributes of `mount_setattr`. Fall back on any
    // error: the call does not exist before Linux 5.12, and a seccomp filter may return an
    // arbitrary errno.
    sys::restrict_mount(&path, flag.bits()).or_else(|_| remount_each_submount(mount_point, flag))
}

/// Applies `flag` by remounting each mount at or below `mount_point`. Existing flags are repeated,
/// because omitting them would clear them, which the kernel rejects in a user namespace (`EPERM`).
fn remount_each_submount(mount_point: &Path, flag: MsFlags) -> io::Result<()> {
    let mount_point = mount_point.canonicalize()?;
    let table = std::fs::read("/proc/thread-self/mountinfo")?;
    for (point, flags) in table.split(|byte| *byte == b'\n').filter_map(parse_mountinfo_line) {
        if point.starts_with(&mount_point) {
            let flags = flags | MsFlags::MS_BIND | MsFlags::MS_REMOUNT | flag;
            mount(UNUSED, &point, UNUSED, flags, UNUSED)?;
        }
    }
    Ok(())
}

/// Parses the mount point and per-mount flags from a line of `/proc/PID/mountinfo` (proc(5)).
/// `statvfs` is avoided because it queries the file system and would hang on a dead server.
fn parse_mountinfo_line(text: &[u8]) -> Option<(PathBuf, MsFlags)> {
    let mut fields = text.split(|byte| *byte == b' ');
    let (point, options) = (fields.nth(4)?, fields.next()?);

    let mut flags = MsFlags::empty();
    for option in options.split(|byte| *byte == b',') {
        flags |= match option {
            b"ro" => MsFlags::MS_RDONLY,
            b"nosuid" => MsFlags::MS_NOSUID,
            b"nodev" => MsFlags::MS_NODEV,
            b"noexec" => MsFlags::MS_NOEXEC,
            b"noatime" => MsFlags::MS_NOATIME,
            b"nodiratime" => MsFlags::MS_NODIRATIME,
            b"relatime" => MsFlags::MS_RELATIME,
            _ => MsFlags::empty(),
        };
    }
    Some((PathBuf::from(OsString::from_vec(unescaped(point))), flags))
}

/// Decodes mountinfo's `\ooo` octal escapes for spaces, tabs, newlines and backslashes.
pub(super) fn unescaped(text: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(text.len());
    let mut rest = text;
    while let [first, tail @ ..] = rest {
        let octal = match rest {
            [b'\\', a @ b'0'..=b'3', b @ b'0'..=b'7', c @ b'0'..=b'7', ..] => {
                Some((a - b'0') << 6 | (b - b'0') << 3 | (c - b'0'))
            }
            _ => None,
        };
        out.push(octal.unwrap_or(*first));
        rest = if octal.is_some() { &rest[4..] } else { tail };
    }
    out
}

#[cfg(test)]
mod tests {
    use nix::errno::Errno;

    use super::*;

    #[test]
    fn mountinfo_line_is_parsed_and_unescaped() {
        let text = br"36 35 98:0 /mnt1 /mnt/a\040b\134c rw,nosuid,noexec,noatime master:1 - ext3 /dev/x rw";
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC | MsFlags::MS_NOATIME;
        assert_eq!(parse_mountinfo_line(text), Some((r"/mnt/a b\c".into(), flags)));
        assert_eq!(parse_mountinfo_line(b""), None);
        assert_eq!(unescaped(br"\04"), br"\04");
        assert_eq!(unescaped(br"\777"), br"\777");
    }

    /// Runs `test` on a thread with a private mount namespace, so that its mounts are not visible
    /// outside.
    fn apart(test: impl FnOnce() + Send + 'static) {
        let thread = std::thread::spawn(|| {
            if let Err(e) = unshare(CloneFlags::CLONE_NEWNS) {
                return runyard_testkit::skip(format!("a mount namespace: {e}"));
            }
            let flags = MsFlags::MS_REC | MsFlags::MS_PRIVATE;
            mount(UNUSED, "/", UNUSED, flags, UNUSED).expect("private");
            test();
        });
        thread.join().expect("it holds");
    }

    fn refused(path: PathBuf) {
        let error = std::fs::write(&path, "x").expect_err("written");
        assert_eq!(error.raw_os_error(), Some(Errno::EROFS as i32), "{}: {error}", path.display());
    }

    #[test]
    fn paths_are_read_only_for_the_confined_thread_and_its_children_only() {
        let dir = tempfile::tempdir().expect("a folder");
        let file = dir.path().join("x");
        let touch = || std::process::Command::new("touch").arg(&file).output().expect("it runs");
        match with_read_only_paths(&[dir.path().to_path_buf()], touch) {
            Ok(output) => assert!(!output.status.success() && !file.exists(), "{output:?}"),
            Err(e) => return runyard_testkit::skip(format!("a mount namespace: {e}")),
        }
        assert!(touch().status.success());
    }

    #[test]
    fn without_mount_setattr_each_mount_below_is_made_read_only_and_keeps_its_flags() {
        apart(|| {
            let dir = tempfile::tempdir().expect("a folder");
            let (host, mount_point) = (dir.path().join("host"), dir.path().join("a place"));
            std::fs::create_dir_all(host.join("sub")).expect("made");
            std::fs::create_dir(&mount_point).expect("made");
            let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
            mount(Some("x"), &host.join("sub"), Some("tmpfs"), flags, UNUSED).expect("mounted");
            bind_mount(&open_path(&host).expect("open"), &mount_point).expect("bound");
            remount_each_submount(&mount_point, MsFlags::MS_RDONLY).expect("made read-only");
            refused(mount_point.join("x"));
            refused(mount_point.join("sub/x"));
            std::fs::write(host.join("sub/x"), "x").expect("the host's own is as it was");
            let table = std::fs::read("/proc/thread-self/mountinfo").expect("read");
            let point = mount_point.canonicalize().expect("real").join("sub");
            let found = table
                .split(|b| *b == b'\n')
                .filter_map(parse_mountinfo_line)
                .find(|entry| entry.0 == point);
            assert!(found.expect("it is there").1.contains(flags), "flags were lost");
        });
    }

    #[test]
    fn failed_read_only_bind_keeps_symlink_and_other_mounts_succeed() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = |name: &str| dir.path().join(name);
        std::fs::create_dir(path("host")).expect("made");
        std::fs::write(path("file"), "bytes").expect("written");
        for (host, mount_point) in [("host", "a"), ("gone", "b"), ("file", "c")] {
            std::os::unix::fs::symlink(path(host), path(mount_point)).expect("linked");
        }
        // Opened in another mount namespace, from which the kernel does not allow bind mounts.
        let mut foreign = open(&[(path("host"), path("a"))], None);
        let (root, all) =
            (dir.path().to_path_buf(), [(path("gone"), path("b")), (path("file"), path("c"))]);
        apart(move || {
            foreign.extend(open(&all, None));
            let error = mount_all(foreign).expect_err("a folder of another namespace");
            assert_eq!(error.raw_os_error(), Some(Errno::EINVAL as i32), "{error}");
            for (host, mount_point) in [("host", "a"), ("gone", "b")] {
                let link = std::fs::read_link(root.join(mount_point)).expect("the link is there");
                assert_eq!(link, root.join(host));
            }
            let mount_point = root.join("c");
            assert!(!mount_point.symlink_metadata().expect("there").is_symlink());
            assert_eq!(std::fs::read(&mount_point).expect("read"), b"bytes");
            refused(mount_point);
        });
    }
}
