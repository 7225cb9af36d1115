//! A day whose run has failed.

use std::collections::BTreeMap;

use runyard_types::Name;
use serde::{Deserialize, Serialize};

use super::RunDate;

/// What it takes to run a day again. It outlasts the archiving of the run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedDay {
    pub date: RunDate,
    /// The parameters that differ from their defaults. Only a run with the same ones makes up for it.
    pub params: BTreeMap<String, String>,
    /// The pipeline file, in the repository or as it was submitted.
    pub file: Option<String>,
    /// The repository and the full name of the ref, unless the code was submitted.
    pub git_ref: Option<(Name, String)>,
    /// Whether the run had `--release`.
    pub is_release_requested: bool,
}
