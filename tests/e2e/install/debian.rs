//! Builds a Debian root file system for tests.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::unistd::Uid;

use super::release::{find, release};

/// Packages beyond the essential set: those for a host with systemd, and those of the
/// `deploy/docker` image, so that they are fetched only once.
const PACKAGES: &str = "systemd,systemd-sysv,dbus,libpam-systemd,procps,sudo,openssh-server,ca-certificates,git,python3,python3-venv";
/// Units that would only waste time or need something that is unavailable.
const MASKED: [&str; 3] = ["console-getty", "e2scrub_reap", "systemd-networkd-wait-online"];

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

/// Creates a root file system for `boot.sh`, with the release in `/release`. The error says what this
/// machine lacks.
pub(super) fn unpack_host(root: &Path, hostname: &str) -> Result<(), String> {
    for tool in ["unshare", "pivot_root", "setpriv"] {
        find(tool)?;
    }
    if !Uid::effective().is_root() {
        return Err("it needs root".into());
    }
    let (release, packed) = (release()?, packed()?);

    fs_err::create_dir_all(root.join("release")).expect("made");
    sh(&format!("tar -xf '{}' -C '{}'", packed.display(), root.display()))?;
    for file in fs_err::read_dir(release).expect("read") {
        let file = file.expect("a file");
        fs_err::copy(file.path(), root.join("release").join(file.file_name())).expect("copied");
    }

    for (path, text) in [
        ("etc/hostname", format!("{hostname}\n")),
        ("etc/hosts", format!("127.0.0.1 localhost {hostname}\n")),
        ("etc/machine-id", String::new()),
        ("etc/resolv.conf", String::new()),
    ] {
        fs_err::write(root.join(path), text).expect("written");
    }
    for unit in MASKED {
        let link = root.join(format!("etc/systemd/system/{unit}.service"));
        symlink("/dev/null", link).expect("linked");
    }
    Ok(())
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
