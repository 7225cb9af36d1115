//! The result of a controller pass: when the next pass is due.

use std::time::Duration;

/// When the next pass is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Requeue {
    /// After this delay at the latest.
    After(Duration),
    /// On the next change, with no timer.
    OnChange,
    /// On the next change, and without a pause: this pass had nothing to do and so cost nothing.
    Idle,
}
