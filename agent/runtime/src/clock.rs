//! The host's clocks and boot ID.

use std::sync::OnceLock;
use std::time::{SystemTime, UNIX_EPOCH};

use nix::time::{ClockId, clock_gettime};

/// Returns the current Unix time in milliseconds.
pub fn utc_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_millis() as u64)
}

/// Returns the milliseconds since boot, including time spent suspended. Deadlines use this clock
/// because it cannot be set and keeps running during suspend.
pub fn boottime_ms() -> u64 {
    let time =
        clock_gettime(ClockId::CLOCK_BOOTTIME).expect("CLOCK_BOOTTIME exists since Linux 2.6.39");
    (time.tv_sec() as u64) * 1000 + (time.tv_nsec() as u64) / 1_000_000
}

/// Returns the kernel's boot ID, or an empty string without `/proc`.
pub fn boot_id() -> String {
    // Read once: it cannot change while a process runs, and a forked shim inherits the value.
    static ID: OnceLock<String> = OnceLock::new();
    ID.get_or_init(|| {
        let text = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        text.trim().to_string()
    })
    .clone()
}
