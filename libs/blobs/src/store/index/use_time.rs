//! The clock that orders uses of chunks against garbage collections.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

/// A reading of the monotonic clock, in nanoseconds. It is meaningful only within this process.
///
/// Safety needs only that a later reading is never smaller. Equal readings keep the chunk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::store) struct UseTime(pub(super) u64);

impl UseTime {
    pub(in crate::store) fn now() -> Self {
        Self(nanoseconds(ORIGIN.elapsed()))
    }

    /// Returns the time `span` earlier, or the earliest time.
    pub(in crate::store) fn minus(self, span: Duration) -> Self {
        Self(self.0.saturating_sub(nanoseconds(span)))
    }

    pub(in crate::store) fn elapsed(self) -> Duration {
        Duration::from_nanos(Self::now().0.saturating_sub(self.0))
    }
}

fn nanoseconds(span: Duration) -> u64 {
    u64::try_from(span.as_nanos()).unwrap_or(u64::MAX)
}
