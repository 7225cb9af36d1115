//! The `drift:` of a data check, which compares an input with a *reference*: earlier data.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::model::{CheckLimit, DatasetRef, ModelRef, OnFail, ValueRange};

/// The settings of a comparison with a reference.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DriftCheck {
    /// Selects the reference. If the file names none, the parser sets the pipeline's champion.
    pub against: Option<DriftBaseline>,
    /// The largest allowed change of a column, as a share of its rows. Above 0 and below 1.
    pub tolerance: CheckLimit,
    /// The columns to compare. If empty, all are compared except those in `ignore`.
    pub columns: Vec<String>,
    pub ignore: Vec<String>,
    /// The allowed number of rows, as a multiple of the reference's.
    pub row_ratio: ValueRange,
    pub on_fail: OnFail,
    /// Whether a rare class that changes severalfold is drift. Before version 3, it is only a warning.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub rejects_rare_classes: bool,
}

impl DriftCheck {
    pub const DEFAULT_TOLERANCE: f64 = 0.1;
}

impl Default for DriftCheck {
    fn default() -> Self {
        Self {
            against: None,
            tolerance: CheckLimit(Self::DEFAULT_TOLERANCE),
            columns: Vec::new(),
            ignore: Vec::new(),
            // Datasets grow, and a limit on that would block the retraining that is due.
            row_ratio: ValueRange { min: Some(CheckLimit(0.5)), max: None },
            on_fail: OnFail::Reject,
            rejects_rare_classes: false,
        }
    }
}

/// What `against:` names.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DriftBaseline {
    /// This version is the reference.
    Dataset(DatasetRef),
    /// The reference is the version of the input on which this model was trained.
    Model(ModelRef),
}

impl DriftBaseline {
    /// Returns whether the check fails if the reference is unavailable. That of a model is not
    /// required, because only a successful run can give the model a new one.
    pub fn is_required(&self) -> bool {
        matches!(self, Self::Dataset(_))
    }
}

impl fmt::Display for DriftBaseline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Dataset(dataset) => write!(f, "dataset://{dataset}"),
            Self::Model(model) => write!(f, "model://{model}"),
        }
    }
}

/// Names the inputs and variables in which a check stage gets one of its references. The number is
/// the position in [`Input::drift_baselines`](crate::Input::drift_baselines).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReferenceSlot(pub usize);

impl ReferenceSlot {
    /// The start of the names of all such variables.
    pub const VARIABLE_PREFIX: &str = "RUNYARD_REFERENCE_";

    /// Returns the name of the input with the reference's files, or with its mount.
    pub fn files_input(self) -> String {
        format!("reference_files_{}", self.0)
    }

    /// Returns the name of the input with the manifest of a reference that is versioned in place.
    pub fn manifest_input(self) -> String {
        format!("reference_manifest_{}", self.0)
    }

    /// Returns the variable that describes the reference. It is unset if there is none.
    pub fn label_variable(self) -> String {
        format!("{}LABEL_{}", Self::VARIABLE_PREFIX, self.0)
    }

    /// Returns the variable that is set if the input's `rows:` has yet to be applied to the reference.
    /// Its value is when that version was created, in milliseconds since 1970.
    pub fn unselected_variable(self) -> String {
        format!("{}UNSELECTED_{}", Self::VARIABLE_PREFIX, self.0)
    }

    /// Returns the variable with a warning about the reference, such as why there is none.
    pub fn warning_variable(self) -> String {
        format!("{}WARNING_{}", Self::VARIABLE_PREFIX, self.0)
    }

    /// Returns whether `input` of a built-in stage is a reference's files or manifest.
    pub fn is_input(input: &str) -> bool {
        input.starts_with("reference_")
    }

    /// Returns whether `input` of a built-in stage is a reference's files.
    pub fn is_files_input(input: &str) -> bool {
        input.starts_with("reference_files_")
    }
}
