//! The confidence interval type.

use serde::{Deserialize, Serialize};

/// A closed confidence interval, in the unit of the estimate. A bound that the data cannot provide
/// is infinite.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Interval {
    /// The lower bound.
    pub low: f64,
    /// The upper bound.
    pub high: f64,
}

impl Interval {
    /// Returns the interval of the negated quantity.
    pub fn negated(self) -> Self {
        Self { low: -self.high, high: -self.low }
    }

    /// Returns half the interval's width.
    pub fn half_width(self) -> f64 {
        (self.high - self.low) / 2.0
    }
}
