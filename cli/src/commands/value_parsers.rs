//! Parsers for flag values that several commands share.

use std::time::Duration;

use runyard_types::{ByteSize, DurationMs};

/// Parses a duration such as `1h30m`.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    DurationMs::parse(text)
        .map(|duration| Duration::from_millis(duration.get()))
        .map_err(|error| error.to_string())
}

/// Parses a size such as `20GiB`.
pub(crate) fn parse_size(text: &str) -> Result<ByteSize, String> {
    ByteSize::parse(text).map_err(|error| error.to_string())
}
