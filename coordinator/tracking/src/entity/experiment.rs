//! Experiments, which group runs and logged models.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A named group of runs.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Experiment {
    /// A decimal number that is never reused.
    pub id: String,
    pub name: String,
    /// `mlflow-artifacts:/ID`, unless the client chose another location, which it then writes itself.
    pub artifact_location: String,
    pub created_ms: i64,
    pub updated_ms: i64,
    pub deleted_ms: Option<i64>,
    pub tags: BTreeMap<String, String>,
}

impl Experiment {
    /// The ID of the experiment "Default", which every project has.
    pub const DEFAULT_ID: &'static str = "0";

    pub(crate) fn new(id: String, name: String, at_ms: i64) -> Self {
        Self {
            artifact_location: format!("mlflow-artifacts:/{id}"),
            id,
            name,
            created_ms: at_ms,
            updated_ms: at_ms,
            deleted_ms: None,
            tags: BTreeMap::new(),
        }
    }

    pub fn is_deleted(&self) -> bool {
        self.deleted_ms.is_some()
    }

    /// Returns the URI of the artifacts of `owner`, a path below the experiment's location.
    pub(crate) fn artifact_uri(&self, owner: &str) -> String {
        format!("{}/{owner}/artifacts", self.artifact_location.trim_end_matches('/'))
    }
}

/// Which entities a search includes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum LifecycleView {
    #[default]
    ActiveOnly,
    DeletedOnly,
    All,
}

impl LifecycleView {
    pub fn includes(self, is_deleted: bool) -> bool {
        match self {
            Self::ActiveOnly => !is_deleted,
            Self::DeletedOnly => is_deleted,
            Self::All => true,
        }
    }
}
