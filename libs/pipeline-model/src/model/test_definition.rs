//! The `test:` of an evaluation, which separates the test from the model.

use std::collections::BTreeSet;

use runyard_types::Name;
use serde::{Deserialize, Serialize};

/// The parts of an evaluation that are the test. A baseline model gets these from the candidate's
/// run, and everything else from its own release. A parsed file names at least one part.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TestDefinition {
    /// Inputs of the stage, except those under `evaluates:`. The parser adds those whose version one
    /// of `params` chooses.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub inputs: BTreeSet<Name>,
    /// Patterns for files of the code snapshot, in `PatternDialect::Code`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub files: BTreeSet<String>,
    /// Parameters of the pipeline.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub params: BTreeSet<Name>,
}
