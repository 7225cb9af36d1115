//! The title and tags that users give a run.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::compact_types::is_default;

/// A run's title and tags. They are stored apart from the run, because the archive is immutable.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunLabels {
    #[serde(default, skip_serializing_if = "is_default")]
    pub title: String,
    /// A tag's value may be empty.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tags: BTreeMap<String, String>,
}
