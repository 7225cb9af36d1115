//! Users of this host, as whom stages run.

use std::ffi::CString;
use std::io;

use nix::unistd::{Gid, Uid, getgrouplist};

use crate::spec::UnixUser;
use crate::sys;

/// A user of this host.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Account {
    /// Its name.
    pub name: String,
    /// Its numbers, with those of all groups that it is in: they open devices to it, such as GPUs.
    pub user: UnixUser,
}

impl Account {
    /// The user of that name, or number; `None` if there is none.
    ///
    /// # Errors
    /// The host's list of users or groups can't be asked.
    pub fn find(name: &str) -> io::Result<Option<Self>> {
        let mut found = nix::unistd::User::from_name(name)?;
        if let (None, Ok(number)) = (&found, name.parse()) {
            found = nix::unistd::User::from_uid(Uid::from_raw(number))?;
        }
        let Some(found) = found else { return Ok(None) };
        let groups = getgrouplist(&CString::new(found.name.as_str())?, found.gid)?;
        let user = UnixUser {
            uid: found.uid.as_raw(),
            gid: found.gid.as_raw(),
            groups: groups.into_iter().map(Gid::as_raw).collect(),
        };
        Ok(Some(Self { name: found.name, user }))
    }

    /// Runs `work` on a thread of its own that is to file systems who this user is. So it reads what the user may read,
    /// which on a file server may be more than root may.
    ///
    /// # Errors
    /// This process can't become that user.
    pub fn reading<T: Send>(&self, work: impl FnOnce() -> T + Send) -> io::Result<T> {
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().name("reading".into());
            let reading =
                thread.spawn_scoped(scope, || self.read_from_now_on().map(|()| work()))?;
            reading.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    /// The same for all that this thread does from now on, and the threads that it starts.
    ///
    /// # Errors
    /// This process can't become that user.
    pub fn read_from_now_on(&self) -> io::Result<()> {
        sys::read_as(&self.user)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn who_reads_as_a_user_reads_no_more_than_that_one() {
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
        let read = || nobody.reading(|| std::fs::read(&file).map_err(|error| error.kind()));
        assert_eq!(read().expect("it can be nobody"), Ok(b"x".to_vec()));
        std::fs::set_permissions(&file, PermissionsExt::from_mode(0o600)).expect("changed");
        assert_eq!(read().expect("it can be nobody"), Err(io::ErrorKind::PermissionDenied));
        std::fs::read(&file).expect("this thread is who it was");
    }
}
