//! Looks up the host's user accounts that stages run as.

use std::ffi::CString;
use std::io;

use nix::unistd::{Gid, Uid, getgrouplist};

use crate::spec::UnixUser;
use crate::sys;

/// A user account on this host.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Account {
    /// The user name.
    pub name: String,
    /// The UID and GID, with all supplementary groups. Groups grant access to devices such as GPUs.
    pub user: UnixUser,
}

impl Account {
    /// Looks up a user by name or numeric UID. Returns `None` if there is no such user.
    ///
    /// # Errors
    /// Fails if the host's user or group database cannot be queried.
    pub fn find(name: &str) -> io::Result<Option<Self>> {
        let mut entry = nix::unistd::User::from_name(name)?;
        if let (None, Ok(uid)) = (&entry, name.parse()) {
            entry = nix::unistd::User::from_uid(Uid::from_raw(uid))?;
        }
        let Some(entry) = entry else { return Ok(None) };

        let groups = getgrouplist(&CString::new(entry.name.as_str())?, entry.gid)?;
        let user = UnixUser {
            uid: entry.uid.as_raw(),
            gid: entry.gid.as_raw(),
            groups: groups.into_iter().map(Gid::as_raw).collect(),
        };
        Ok(Some(Self { name: entry.name, user }))
    }

    /// Runs `work` on a separate thread that has this user's file system identity. It can read
    /// whatever the user can, which on a file server may be more than root can.
    ///
    /// # Errors
    /// Fails if this process cannot assume the user's identity.
    pub fn with_fs_identity<T: Send>(&self, work: impl FnOnce() -> T + Send) -> io::Result<T> {
        std::thread::scope(|scope| {
            let builder = std::thread::Builder::new().name("reading".into());
            let handle =
                builder.spawn_scoped(scope, || self.assume_fs_identity().map(|()| work()))?;
            handle.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    /// Switches the current thread, and the threads that it later starts, to this user's file
    /// system identity.
    ///
    /// # Errors
    /// Fails if this process cannot assume the user's identity.
    pub fn assume_fs_identity(&self) -> io::Result<()> {
        sys::set_thread_fs_identity(&self.user)
    }

    /// Makes `command` run as this user, with all of its groups. Only root can start it then.
    pub fn apply_to(&self, command: &mut std::process::Command) {
        sys::run_as(command, &self.user);
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn reading_as_another_user_is_limited_to_that_users_permissions() {
        let nobody = Account::find("nobody").expect("the list of users");
        let Some(nobody) = nobody.filter(|_| Uid::effective().is_root()) else {
            return runyard_testkit::skip("it needs root, and a user `nobody`");
        };
        assert_eq!(
            Account::find(&nobody.user.uid.to_string()).expect("asked"),
            Some(nobody.clone())
        );
        assert_eq!(Account::find("no-such-user").expect("asked"), None);
        let dir = tempfile::tempdir().expect("a folder");
        let file = dir.path().join("secret");
        std::fs::write(&file, "x").expect("written");
        std::fs::set_permissions(dir.path(), PermissionsExt::from_mode(0o755)).expect("changed");
        let read =
            || nobody.with_fs_identity(|| std::fs::read(&file).map_err(|error| error.kind()));
        assert_eq!(read().expect("it can be nobody"), Ok(b"x".to_vec()));
        std::fs::set_permissions(&file, PermissionsExt::from_mode(0o600)).expect("changed");
        assert_eq!(read().expect("it can be nobody"), Err(io::ErrorKind::PermissionDenied));
        std::fs::read(&file).expect("this thread is who it was");
    }

    #[test]
    fn command_gets_the_supplementary_groups() {
        if !Uid::effective().is_root() {
            return runyard_testkit::skip("it needs root, and a user `nobody`");
        }
        let mut account = Account::find("nobody").expect("the list of users").expect("a user");
        account.user.groups = vec![4242];
        let mut command = std::process::Command::new("id");
        account.apply_to(command.arg("-G"));
        let printed = command.output().expect("it runs").stdout;
        assert_eq!(String::from_utf8_lossy(&printed), format!("{} 4242\n", account.user.gid));
    }
}
