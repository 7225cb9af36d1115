//! Lists the examples that got worse and better than with the champion.

use serde::{Deserialize, Serialize};

use super::input::GateInput;

/// The part of a diff that a decision record keeps for reports.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ChangeSummary {}

/// Summarizes the changes; `None` if the two models' results cannot be compared.
pub(crate) fn summarize(_input: &GateInput<'_>) -> Option<ChangeSummary> {
    None
}
