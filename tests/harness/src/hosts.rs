//! Host names that only a test and its child processes can resolve.

use std::path::Path;

use nix::mount::{MsFlags, mount};

use crate::disk::own_mounts;
use crate::isolated::run_isolated;

const HOSTS: &str = "/etc/hosts";

/// Runs a test in a thread whose hosts file is replaced with `lines`. Reports a skip if the kernel
/// does not allow this.
///
/// # Panics
/// Panics if the test does.
pub fn with_hosts(lines: &[&str], body: impl FnOnce() + Send) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let hosts = folder.path().join("hosts");
    fs_err::write(&hosts, lines.join("\n") + "\n").expect("written");
    let prepare = || put(&hosts).map_err(|errno| format!("a hosts file of its own: {errno}"));
    run_isolated(prepare, |()| body());
}

fn put(hosts: &Path) -> nix::Result<()> {
    own_mounts()?;
    mount(Some(hosts), HOSTS, None::<&str>, MsFlags::MS_BIND, None::<&str>)
}
