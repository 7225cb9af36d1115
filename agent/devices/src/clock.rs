//! The time with which samples and symptoms are stamped.

use runyard_types::TimestampMs;

pub(crate) fn now() -> TimestampMs {
    TimestampMs(runyard_support::wall_ms())
}
