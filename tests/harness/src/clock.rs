//! Wall clocks that a test sets, one for each process; steady clocks stay as they are.

use std::path::{Path, PathBuf};
use std::process::Command;

/// Debian's `libfaketime`, which answers in the kernel's place.
#[derive(Debug, Clone)]
pub struct FakeClocks(PathBuf);

impl FakeClocks {
    /// `None` where the host does not have it.
    pub fn find() -> Option<Self> {
        let places = fs_err::read_dir("/usr/lib").ok()?;
        let in_place = |place: std::io::Result<fs_err::DirEntry>| {
            Some(place.ok()?.path().join("faketime/libfaketimeMT.so.1"))
        };
        places.filter_map(in_place).find(|library| library.exists()).map(Self)
    }

    /// Gives a process that is about to be started a clock of its own.
    pub(crate) fn give(&self, command: &mut Command, home: &Path) {
        if !file(home).exists() {
            set(home, "+0");
        }
        command.env("LD_PRELOAD", &self.0).env("FAKETIME_TIMESTAMP_FILE", file(home));
        // The file is read again each second.
        command.env("FAKETIME_CACHE_DURATION", "1").env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    }
}

/// The file that says how far the clock of the process with this directory is ahead.
fn file(home: &Path) -> PathBuf {
    home.with_extension("clock")
}

/// Sets it, also while the process runs: `+0` is right, `-1h` an hour behind.
pub(crate) fn set(home: &Path, ahead: &str) {
    let (file, aside) = (file(home), home.with_extension("clock-new"));
    // Never half written: an empty file is no time.
    fs_err::write(&aside, format!("{ahead}\n")).expect("written");
    fs_err::rename(aside, file).expect("renamed");
}
