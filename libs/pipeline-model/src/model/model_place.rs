//! A path among the code at which an evaluation or a server finds its model.

use runyard_types::Name;
use serde::{Deserialize, Serialize};

use crate::model::Stage;

/// A path in the working directory that gets a model's files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModelPlace {
    /// The input that holds the model, or `None` for a deploy stage's `model`.
    pub input: Option<Name>,
    /// The directory under `model-dir`, which is empty for the root. Otherwise, the `path` of the
    /// model's output.
    pub path: String,
    /// Whether the stage has `model-dir`. Otherwise the model only replaces committed files.
    pub is_declared: bool,
}

impl Stage {
    /// Returns the directory under `model-dir`, which is empty for the root.
    pub fn model_dir(&self) -> Option<&str> {
        self.model_places.iter().find(|place| place.is_declared).map(|place| place.path.as_str())
    }
}
