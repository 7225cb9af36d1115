//! Per-process wall clocks that a test can set. Monotonic clocks are unaffected.

use std::path::{Path, PathBuf};
use std::process::Command;

/// Debian's `libfaketime`, which intercepts a process's clock calls.
#[derive(Debug, Clone)]
pub struct FakeClocks(PathBuf);

impl FakeClocks {
    /// Locates the library, or returns `None` if it is not installed.
    pub fn find() -> Option<Self> {
        let places = fs_err::read_dir("/usr/lib").ok()?;
        let in_place = |place: std::io::Result<fs_err::DirEntry>| {
            Some(place.ok()?.path().join("faketime/libfaketimeMT.so.1"))
        };
        places.filter_map(in_place).find(|library| library.exists()).map(Self)
    }

    /// Configures `command` to run with its own wall clock.
    pub(crate) fn give(&self, command: &mut Command, home: &Path) {
        if !file(home).exists() {
            set(home, "+0");
        }
        command.env("LD_PRELOAD", &self.0).env("FAKETIME_TIMESTAMP_FILE", file(home));
        // Reread the file every second.
        command.env("FAKETIME_CACHE_DURATION", "1").env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    }
}

/// Returns the file that holds the clock offset of the process whose directory is `home`.
fn file(home: &Path) -> PathBuf {
    home.with_extension("clock")
}

/// Sets a process's clock offset, even while it runs: `+0` is the real time and `-1h` is an hour
/// behind.
pub(crate) fn set(home: &Path, ahead: &str) {
    let (file, aside) = (file(home), home.with_extension("clock-new"));
    // Replace the file atomically: an empty file is not a valid time.
    fs_err::write(&aside, format!("{ahead}\n")).expect("written");
    fs_err::rename(aside, file).expect("renamed");
}
