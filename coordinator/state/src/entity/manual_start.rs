//! Runs that a user starts from code that the cluster already has: at a ref, or as a repeat.
//!
//! Such a run keeps the limits of its `trigger`, but acts for the user and reports nothing to the forge.

use runyard_types::RunName;
use serde::{Deserialize, Serialize};

/// How a user started a run without submitting its code.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManualStart {
    /// The run whose code and pipeline it has. `None` for a run at a ref.
    pub repeats: Option<RunName>,
    /// Whether the code is that of a release ref, even if the run may not promote.
    pub has_release_code: bool,
    /// How the run differs from what the user may expect, such as the stages that it leaves out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}
