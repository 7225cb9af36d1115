//! Builds a Debian root file system for tests.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::PathBuf;
use std::process::Command;

use super::release::find;

/// Packages beyond the essential set: those for a host with systemd, and those of the
/// `deploy/docker` image, so that they are fetched only once.
const PACKAGES: &str = "systemd,systemd-sysv,dbus,libpam-systemd,procps,sudo,openssh-server,ca-certificates,git,python3,python3-venv";

/// Returns an archive of the root file system, or the reason why there is none. Building it takes
/// most of the time, so it is cached.
pub(crate) fn packed() -> Result<PathBuf, String> {
    // The package list is part of the cache key.
    let mut packages = DefaultHasher::new();
    PACKAGES.hash(&mut packages);
    let name = format!("debian-{:x}.tar", packages.finish());
    let kept = crate::target_tmpdir().join(name);
    if !kept.exists() {
        find("mmdebstrap")?;
        let new = kept.with_extension(std::process::id().to_string());
        let script = format!(
            ". /etc/os-release && mmdebstrap --quiet --variant=minbase --include={PACKAGES} --format=tar \
             \"${{VERSION_CODENAME:?}}\" '{}'",
            new.display()
        );
        sh(&script).map_err(|said| format!("no Debian can be made: {said}"))?;
        fs_err::rename(&new, &kept).expect("renamed");
    }
    Ok(kept)
}

/// Runs a shell script. On failure, the error contains its stderr.
pub(crate) fn sh(script: &str) -> Result<(), String> {
    let said =
        Command::new("sh").args(["-c", script]).output().map_err(|error| error.to_string())?;
    match said.status.success() {
        true => Ok(()),
        false => Err(String::from_utf8_lossy(&said.stderr).trim().to_owned()),
    }
}
