//! Mounts host directories and files read-only for a stage.

use std::ffi::{CString, OsString};
use std::fs::File;
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};

use super::mounts::{bind, handle};
use crate::spec::UnixUser;
use crate::sys;

const NOTHING: Option<&str> = None;

/// A host path to mount read-only. It is held open because its path may be covered before it is
/// mounted.
#[derive(Debug)]
pub(super) struct ReadOnlyMount {
    host: io::Result<File>,
    place: PathBuf,
}

/// Opens the host side of each (host path, mount point) pair. If access is denied, retries as
/// `user`, who may have more access than root on a file server.
pub(super) fn open(all: &[(PathBuf, PathBuf)], user: Option<&UnixUser>) -> Vec<ReadOnlyMount> {
    let open = |host: &Path| match (handle(host), user) {
        (Err(e), Some(user)) if e.kind() == io::ErrorKind::PermissionDenied => {
            sys::with_fs_identity(user, || handle(host))
        }
        (opened, _) => opened,
    };
    let one = |(host, place): &(PathBuf, PathBuf)| ReadOnlyMount {
        host: open(host),
        place: place.clone(),
    };
    let mut held: Vec<ReadOnlyMount> = all.iter().map(one).collect();
    // Mount parents before their children.
    held.sort_by(|a, b| a.place.cmp(&b.place));
    held
}

/// Mounts each path read-only, including its submounts. If one fails, its mount point stays a
/// symlink to the host path and the others are still mounted. Returns the first error.
pub(super) fn show(all: Vec<ReadOnlyMount>) -> io::Result<()> {
    let mut result = Ok(());
    for one in all {
        let shown = one.show();
        if result.is_ok() {
            result = shown;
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
        mount(NOTHING, "/", NOTHING, MsFlags::MS_REC | MsFlags::MS_SLAVE, NOTHING)?;
        let pairs: Vec<_> = paths.iter().map(|path| (path.clone(), path.clone())).collect();
        show(open(&pairs, None)).map(|()| work())
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("read-only".into());
        let thread = thread.spawn_scoped(scope, confined)?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

impl ReadOnlyMount {
    fn show(self) -> io::Result<()> {
        let host = self.host?;
        let is_folder = host.metadata()?.is_dir();
        let link = make_room(&self.place, is_folder)?;
        let shown = bind(&host, &self.place).and_then(|()| {
            let fixed = restrict_mount_tree(&self.place, MsFlags::MS_RDONLY);
            if fixed.is_err() {
                // Fall back to the symlink rather than leave a writable mount that looks read-only.
                let _ = umount2(&self.place, MntFlags::MNT_DETACH);
            }
            fixed
        });
        if let (Err(_), Some(to)) = (&shown, link) {
            match is_folder {
                true => std::fs::remove_dir(&self.place)?,
                false => std::fs::remove_file(&self.place)?,
            }
            std::os::unix::fs::symlink(to, &self.place)?;
        }
        shown
    }
}

/// Creates an empty directory or file as a mount point, unless one exists. A symlink there is
/// removed, because a mount would follow it, and its target is returned.
fn make_room(place: &Path, folder: bool) -> io::Result<Option<PathBuf>> {
    let link = match place.symlink_metadata() {
        Ok(found) if !found.is_symlink() => return Ok(None),
        Ok(_) => {
            let to = std::fs::read_link(place)?;
            std::fs::remove_file(place)?;
            Some(to)
        }
        Err(e) if e.kind() == io::ErrorKind::NotFound => {
            place.parent().map_or(Ok(()), std::fs::create_dir_all)?;
            None
        }
        Err(e) => return Err(e),
    };
    let made = match folder {
        true => std::fs::create_dir(place),
        false => File::create_new(place).map(drop),
    };
    if let (Err(_), Some(to)) = (&made, &link) {
        std::os::unix::fs::symlink(to, place)?;
    }
    made.map(|()| link)
}

/// Applies a restricting flag (`MS_RDONLY`, `MS_NODEV`) to the mount at `place` and all its
/// submounts.
pub(super) fn restrict_mount_tree(place: &Path, flag: MsFlags) -> io::Result<()> {
    let path = CString::new(place.as_os_str().as_bytes())?;
    // These flags have the same values as the attributes of `mount_setattr`. Fall back on any
    // error: the call does not exist before Linux 5.12, and a seccomp filter may return an
    // arbitrary errno.
    sys::restrict_mount(&path, flag.bits()).or_else(|_| remount_each_submount(place, flag))
}

/// Applies `flag` by remounting each mount at or below `place`. Existing flags are repeated,
/// because omitting them would clear them, which the kernel rejects in a user namespace (`EPERM`).
fn remount_each_submount(place: &Path, flag: MsFlags) -> io::Result<()> {
    let place = place.canonicalize()?;
    let table = std::fs::read("/proc/thread-self/mountinfo")?;
    for (point, flags) in table.split(|b| *b == b'\n').filter_map(line) {
        if point.starts_with(&place) {
            let flags = flags | MsFlags::MS_BIND | MsFlags::MS_REMOUNT | flag;
            mount(NOTHING, &point, NOTHING, flags, NOTHING)?;
        }
    }
    Ok(())
}

/// Parses the mount point and per-mount flags from a line of `/proc/PID/mountinfo` (proc(5)).
/// `statvfs` is avoided because it queries the file system and would hang on a dead server.
fn line(text: &[u8]) -> Option<(PathBuf, MsFlags)> {
    let mut fields = text.split(|b| *b == b' ');
    let (point, options) = (fields.nth(4)?, fields.next()?);
    let mut flags = MsFlags::empty();
    for option in options.split(|b| *b == b',') {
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
fn unescaped(text: &[u8]) -> Vec<u8> {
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
        assert_eq!(line(text), Some((r"/mnt/a b\c".into(), flags)));
        assert_eq!(line(b""), None);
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
            mount(NOTHING, "/", NOTHING, flags, NOTHING).expect("private");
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
            let (host, place) = (dir.path().join("host"), dir.path().join("a place"));
            std::fs::create_dir_all(host.join("sub")).expect("made");
            std::fs::create_dir(&place).expect("made");
            let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
            mount(Some("x"), &host.join("sub"), Some("tmpfs"), flags, NOTHING).expect("mounted");
            bind(&handle(&host).expect("open"), &place).expect("bound");
            remount_each_submount(&place, MsFlags::MS_RDONLY).expect("made read-only");
            refused(place.join("x"));
            refused(place.join("sub/x"));
            std::fs::write(host.join("sub/x"), "x").expect("the host's own is as it was");
            let table = std::fs::read("/proc/thread-self/mountinfo").expect("read");
            let point = place.canonicalize().expect("real").join("sub");
            let found = table.split(|b| *b == b'\n').filter_map(line).find(|one| one.0 == point);
            assert!(found.expect("it is there").1.contains(flags), "flags were lost");
        });
    }

    #[test]
    fn failed_read_only_bind_keeps_symlink_and_other_mounts_succeed() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = |name: &str| dir.path().join(name);
        std::fs::create_dir(path("host")).expect("made");
        std::fs::write(path("file"), "bytes").expect("written");
        for (host, place) in [("host", "a"), ("gone", "b"), ("file", "c")] {
            std::os::unix::fs::symlink(path(host), path(place)).expect("linked");
        }
        // Opened in another mount namespace, from which the kernel does not allow bind mounts.
        let mut foreign = open(&[(path("host"), path("a"))], None);
        let (root, all) =
            (dir.path().to_path_buf(), [(path("gone"), path("b")), (path("file"), path("c"))]);
        apart(move || {
            foreign.extend(open(&all, None));
            let error = show(foreign).expect_err("a folder of another namespace");
            assert_eq!(error.raw_os_error(), Some(Errno::EINVAL as i32), "{error}");
            for (host, place) in [("host", "a"), ("gone", "b")] {
                let link = std::fs::read_link(root.join(place)).expect("the link is there");
                assert_eq!(link, root.join(host));
            }
            let place = root.join("c");
            assert!(!place.symlink_metadata().expect("there").is_symlink());
            assert_eq!(std::fs::read(&place).expect("read"), b"bytes");
            refused(place);
        });
    }
}
