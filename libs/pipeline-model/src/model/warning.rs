//! Warnings that a run stores, and the list of those that its pipeline silences.
//!
//! Codes are stored as text, so that a coordinator can read the codes of a newer one.

use std::collections::BTreeSet;
use std::fmt;

use runyard_types::StageName;
use serde::{Deserialize, Serialize};

/// The codes under `ignore-warnings:`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IgnoredWarnings(pub BTreeSet<String>);

impl IgnoredWarnings {
    /// Returns whether warnings with `code`, such as `RY0503`, are silenced.
    pub fn contains(&self, code: &str) -> bool {
        self.0.contains(code)
    }

    /// Returns whether no warning is silenced.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// A warning about one stage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StageWarning {
    pub stage: StageName,
    /// The diagnostic's code, such as `RY0503`.
    pub code: String,
    /// The problem and its remedy, without a full stop.
    pub message: String,
}

impl StageWarning {
    /// Creates a warning. `message` need not name the stage or the code.
    pub fn new(stage: &StageName, code: impl fmt::Display, message: impl Into<String>) -> Self {
        Self { stage: stage.clone(), code: code.to_string(), message: message.into() }
    }
}

impl fmt::Display for StageWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "stage {}: {} ({})", self.stage, self.message, self.code)
    }
}
