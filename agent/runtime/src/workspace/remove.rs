//! Removes directories with whatever stages have left in them.

use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

use nix::libc;

use crate::container::ContainerEngine;

/// Removes a directory and everything that stages have left in it. A missing directory is not an
/// error. Blocks.
///
/// Root can remove anything. For an unprivileged user, this also handles directories whose
/// permissions a stage has removed, and files that a container has given to one of its own users.
///
/// # Errors
/// Fails if something cannot be removed. Other contents may already be gone.
pub fn remove_all(folder: &Path) -> io::Result<()> {
    let remove = || match fs_err::remove_dir_all(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    };
    let is_denied = |result: &io::Result<()>| {
        result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied)
    };

    let mut result = remove();
    if is_denied(&result) {
        restore_owner_permissions(folder);
        result = remove();
    }
    if is_denied(&result)
        && let Some(removed) = ContainerEngine::remove_folder(folder)
    {
        result = removed.map_err(io::Error::other).and_then(|()| remove());
    }
    result
}

/// Restores the owner's permissions on all directories under `folder` that the current user owns.
fn restore_owner_permissions(folder: &Path) {
    // Work through an open descriptor, so that anything swapped in at this path is not modified.
    let flags = libc::O_PATH | libc::O_DIRECTORY | libc::O_NOFOLLOW;
    let directory = std::fs::File::options().read(true).custom_flags(flags).open(folder);
    let Ok(directory) = directory else { return };
    let fd_path = format!("/proc/self/fd/{}", directory.as_raw_fd());

    if let Ok(meta) = directory.metadata() {
        let mode = meta.permissions().mode() | 0o700;
        // This fails harmlessly for a directory of another user.
        let _ = std::fs::set_permissions(&fd_path, std::fs::Permissions::from_mode(mode));
    }

    let Ok(entries) = std::fs::read_dir(&fd_path) else { return };
    let folders =
        entries.flatten().filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    folders.for_each(|entry| restore_owner_permissions(&entry.path()));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::account::Account;

    #[test]
    fn unprivileged_removal_handles_locked_dirs_and_does_not_follow_symlinks() {
        let nobody = Account::find("nobody").expect("the list of users");
        let Some(nobody) = nobody.filter(|_| nix::unistd::Uid::effective().is_root()) else {
            return runyard_testkit::skip("it needs root, and a user `nobody`");
        };
        let dir = tempfile::tempdir().expect("a folder");
        let (space, other) = (dir.path().join("space"), dir.path().join("other"));
        std::fs::create_dir_all(space.join("modules/cache/deep")).expect("made");
        std::fs::create_dir(&other).expect("made");
        for file in [space.join("modules/cache/deep/file"), other.join("file")] {
            std::fs::write(file, "x").expect("written");
        }
        std::os::unix::fs::symlink(&other, space.join("modules/link")).expect("linked");
        let mode = |path: &Path, mode: u32| {
            std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).expect("set");
        };
        mode(&space.join("modules/cache/deep"), 0o500);
        mode(&space.join("modules/cache"), 0);
        mode(&other, 0o500);
        crate::workspace::chown_recursively(dir.path(), &nobody.user).expect("given");
        let removed = nobody.with_fs_identity(|| remove_all(&space)).expect("it can be nobody");
        removed.expect("removed");
        assert!(!space.exists());
        assert!(other.join("file").exists(), "a link was followed");
        let modes = std::fs::metadata(&other).expect("there").permissions().mode();
        assert_eq!(modes & 0o777, 0o500, "a link was followed");
        nobody
            .with_fs_identity(|| remove_all(&space))
            .expect("it can be nobody")
            .expect("it is gone");
    }

    /// A script that gives the user `nobody` subordinate IDs and then runs its arguments as that
    /// user. Whatever podman leaves running for that user ends with it.
    const NOBODYS_HOST: &str = r#"
        mount --bind "$0/users" /etc/subuid && mount --bind "$0/users" /etc/subgid || exit 126
        exec setpriv --reuid=65534 --regid=65534 --clear-groups \
            env -i PATH="$PATH" HOME="$0/home" XDG_RUNTIME_DIR="$0/home" SPACE="$0/home/space" "$@""#;

    #[test]
    fn a_plain_user_removes_what_his_containers_have_given_to_users_of_theirs() {
        const TEST: &str = "workspace::remove::tests::a_plain_user_removes_what_his_containers_have_given_to_users_of_theirs";
        // This branch runs when the test re-executes itself as `nobody`.
        if let Some(space) = std::env::var_os("SPACE") {
            let give = "mkdir -p $SPACE/deep && touch $SPACE/deep/file && chown -R 7:7 $SPACE/deep && chmod 700 $SPACE/deep";
            let given =
                std::process::Command::new("podman").args(["unshare", "sh", "-c", give]).status();
            assert!(given.expect("it runs").success());
            let space = Path::new(&space);
            let refused = std::fs::remove_dir_all(space).expect_err("it is another's");
            assert_eq!(refused.kind(), io::ErrorKind::PermissionDenied);
            remove_all(space).expect("removed");
            return assert!(!space.exists());
        }
        let has = |program: &str| Path::new("/usr/bin").join(program).exists();
        if !nix::unistd::Uid::effective().is_root() || !has("podman") || !has("newuidmap") {
            return runyard_testkit::skip("it needs root, podman and newuidmap");
        }
        let dir = tempfile::tempdir_in("/var/tmp").expect("a folder");
        std::fs::set_permissions(dir.path(), std::fs::Permissions::from_mode(0o755)).expect("set");
        std::fs::write(dir.path().join("users"), "65534:1900000000:65536\n").expect("written");
        std::fs::create_dir(dir.path().join("home")).expect("made");
        std::os::unix::fs::chown(dir.path().join("home"), Some(65_534), Some(65_534))
            .expect("given");
        let mut host = std::process::Command::new("unshare");
        host.args(["--mount", "--pid", "--fork", "--mount-proc", "sh", "-c", NOBODYS_HOST]);
        host.arg(dir.path())
            .arg(std::env::current_exe().expect("this test"))
            .args(["--exact", TEST]);
        let output = host.output().expect("it runs");
        if matches!(output.status.code(), Some(126 | 127)) {
            return runyard_testkit::skip(format!("nobody can't run this test here: {output:?}"));
        }
        let stdout = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && stdout.contains("1 passed"), "{output:?}");
    }
}
