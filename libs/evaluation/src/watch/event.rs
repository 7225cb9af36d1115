//! Observed values, and the yes-or-no events on them whose frequencies the tests compare.
//!
//! A *label* is a text value, such as a predicted class. The statistical tests compare a
//! deployment's *new* revision with the *old* one that it replaces.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Longer labels are compared by their start.
const LABEL_CHARS_MAX: usize = 64;
/// The number of groups into which infrequent labels are hashed.
pub(super) const LABEL_GROUPS: u8 = 8;

/// A time in milliseconds, a feedback score, or the value of a field.
#[derive(Debug, Clone, PartialEq, PartialOrd, Serialize, Deserialize)]
#[serde(untagged)]
pub enum WatchValue {
    Missing,
    /// Must be finite.
    Number(f64),
    Label(String),
}

impl WatchValue {
    /// Returns a label of bounded length.
    pub fn label(text: &str) -> Self {
        Self::Label(text.chars().take(LABEL_CHARS_MAX).collect())
    }

    pub(super) fn number(&self) -> Option<f64> {
        if let Self::Number(number) = self { Some(*number) } else { None }
    }
}

impl fmt::Display for WatchValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Missing => f.write_str("missing"),
            Self::Number(number) => f.write_str(&format_rounded(*number)),
            Self::Label(label) => write!(f, "{label:?}"),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Event {
    /// A time above the revision's limit. The new revision's limit includes the tolerance.
    Slow {
        old_ms: f64,
        new_ms: f64,
    },
    Below(f64),
    AtMost(f64),
    Equal(WatchValue),
    /// A label that is not `frequent` and hashes to `group`.
    RareLabel {
        group: u8,
        frequent: Vec<WatchValue>,
    },
}

impl Event {
    pub(super) fn occurs(&self, value: &WatchValue, is_new_revision: bool) -> bool {
        match (self, value) {
            (Self::Slow { old_ms, new_ms }, WatchValue::Number(ms)) => {
                *ms > if is_new_revision { *new_ms } else { *old_ms }
            }
            (Self::Below(limit), WatchValue::Number(number)) => *number < *limit,
            (Self::AtMost(limit), WatchValue::Number(number)) => *number <= *limit,
            (Self::Equal(expected), _) => expected == value,
            (Self::RareLabel { group, frequent }, WatchValue::Label(label)) => {
                !frequent.contains(value) && group_of(label) == *group
            }
            _ => false,
        }
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Slow { new_ms, .. } => write!(f, "above {new_ms:.1} ms"),
            Self::Below(limit) => write!(f, "below {}", format_rounded(*limit)),
            Self::AtMost(limit) => write!(f, "at most {}", format_rounded(*limit)),
            Self::Equal(value) => value.fmt(f),
            Self::RareLabel { .. } => f.write_str("a new or formerly rare label"),
        }
    }
}

/// The claim that an event is more frequent (`rises`) or less frequent for the new revision.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Shift {
    pub(super) event: Event,
    pub(super) rises: bool,
}

/// Hashes with FNV-1a, which must not change because stored baselines depend on it.
fn group_of(label: &str) -> u8 {
    let step = |hash: u32, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    let hash = label.bytes().fold(0x811c_9dc5, step);
    (hash ^ (hash >> 16)) as u8 % LABEL_GROUPS
}

/// Formats a number of any magnitude briefly.
pub(super) fn format_rounded(number: f64) -> String {
    if number != 0.0 && !(1e-2..1e12).contains(&number.abs()) {
        return format!("{number:.2e}");
    }
    ((number * 1e4).round() / 1e4).to_string()
}
