//! The version number of a Runyard release.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A release version: major, minor and patch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ReleaseVersion(pub u32, pub u32, pub u32);

impl ReleaseVersion {
    /// The oldest release whose coordinators and CLIs work with this one.
    pub const OLDEST_SUPPORTED: Self = Self(0, 6, 0);

    /// Parses a version such as `0.2.0`, ignoring any suffix after `-` or `+`. Returns `None` if
    /// `text` is not a version.
    pub fn parse(text: &str) -> Option<Self> {
        let numbers = text.split(['-', '+']).next()?;
        let mut numbers = numbers.split('.').map(|number| number.parse().ok());
        let version = Self(numbers.next()??, numbers.next()??, numbers.next()??);
        numbers.next().is_none().then_some(version)
    }
}

impl fmt::Display for ReleaseVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(major, minor, patch) = self;
        write!(f, "{major}.{minor}.{patch}")
    }
}
