//! The result of a controller pass: when the next pass is due.

use std::time::Duration;

/// When the next pass is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Requeue {
    /// At this time at the latest.
    After(Duration),
    /// When something changes: no clock is waited for.
    OnChange,
    /// The same, and without a rest: there was nothing to look at, so the pass cost nothing.
    Idle,
}
