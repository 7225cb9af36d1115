//! The earlier data with which the `drift` checks of a run compare its inputs.

use runyard_pipeline_model::{DriftBaseline, Input};
use serde::{Deserialize, Serialize};

use super::{Ancestor, Run};

/// What the `against:` of a check stood for when its run started.
///
/// It only identifies the data, so that a comparison keeps no version from being collected later.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DriftReference {
    Found {
        /// Oldest first. There are several if the model used the source more than once.
        data: Vec<Ancestor>,
        /// How the data was chosen, such as `training data of model ranker@3`. Empty for a named version.
        origin: String,
    },
    /// There is none, for this reason.
    Missing(String),
}

impl DriftReference {
    /// Returns the key in [`Run::drift_references`].
    pub(crate) fn key(input: &Input, baseline: &DriftBaseline) -> String {
        let selector = input.rows.map(|selector| format!(" {selector}")).unwrap_or_default();
        format!("{}{selector} against {baseline}", input.source)
    }
}

impl Run {
    /// Returns the pinned reference of an input. `None` until the run may start.
    pub fn drift_reference(
        &self,
        input: &Input,
        baseline: &DriftBaseline,
    ) -> Option<&DriftReference> {
        self.drift_references.get(&DriftReference::key(input, baseline))
    }

    /// Returns all data with which the run compares its inputs.
    pub fn drift_reference_data(&self) -> impl Iterator<Item = &Ancestor> {
        self.drift_references.values().flat_map(|reference| match reference {
            DriftReference::Found { data, .. } => data.as_slice(),
            DriftReference::Missing(_) => &[],
        })
    }
}
