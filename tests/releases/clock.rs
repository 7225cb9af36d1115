//! Sets the clock back, for the parts of a recording that expire.

use crate::cluster::RecordedCluster;

pub(crate) fn find_libfaketime() -> Option<String> {
    let folders = fs_err::read_dir("/usr/lib").ok()?.flatten();
    let mut candidates = folders.map(|folder| folder.path().join("faketime/libfaketimeMT.so.1"));
    Some(candidates.find(|library| library.exists())?.display().to_string())
}

/// Sets the wall clock of daemons and commands back to at most a minute after the recording.
pub(crate) fn set_clock_to_recording(cluster: &mut RecordedCluster, library: &str) {
    let backup = fs_err::metadata(cluster.path("state.backup")).expect("the backup");
    let age = backup.modified().expect("a time").elapsed().unwrap_or_default();

    cluster.env.extend([
        ("LD_PRELOAD", library.to_owned()),
        ("FAKETIME", format!("-{}", age.as_secs().saturating_sub(60))),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
        ("NO_FAKE_STAT", "1".to_owned()),
    ]);
}
