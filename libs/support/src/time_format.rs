//! Formats timestamps for display.

use runyard_types::TimestampMs;

/// Formats a timestamp as RFC 3339 in UTC, to the second.
pub fn format_rfc3339(timestamp: TimestampMs) -> String {
    // humantime prints no year past 9999.
    let since_epoch = std::time::Duration::from_millis(timestamp.0.min(253_402_300_799_000));
    humantime::format_rfc3339_seconds(std::time::UNIX_EPOCH + since_epoch).to_string()
}
