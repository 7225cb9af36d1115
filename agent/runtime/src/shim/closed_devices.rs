//! Checks that the devices of other workers really are closed to a stage.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use nix::sys::statvfs::{FsFlags, statvfs};

use crate::spec::WorkerSpec;

/// Returns the stage's variables, with [`WorkerSpec::env_if_devices_closed`] applied if no process
/// whose root directory is `root` can open a device in [`WorkerSpec::closed_devices`].
pub(crate) fn stage_variables<'a>(
    spec: &'a WorkerSpec,
    root: &Path,
) -> impl Iterator<Item = &'a (OsString, OsString)> + use<'a> {
    // A missing file does not count, because the driver's libraries create it on demand.
    let is_closed = |device: &PathBuf| {
        let device = root.join(device.strip_prefix("/").unwrap_or(device));
        statvfs(&device).is_ok_and(|mount| mount.flags().contains(FsFlags::ST_NODEV))
    };
    let has_overrides =
        !spec.env_if_devices_closed.is_empty() && spec.closed_devices.iter().all(is_closed);
    let overrides: &[(OsString, OsString)] =
        if has_overrides { &spec.env_if_devices_closed } else { &[] };

    let is_unchanged = move |(name, _): &&(OsString, OsString)| {
        overrides.iter().all(|(overridden, _)| overridden != name)
    };
    spec.env.iter().filter(is_unchanged).chain(overrides)
}
