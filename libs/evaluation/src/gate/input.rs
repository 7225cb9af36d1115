//! The inputs of a gate decision.

use serde::{Deserialize, Serialize};

use super::spec::GateSpec;
use crate::results::Results;

/// A model and its evaluation results.
#[derive(Debug, Clone, PartialEq)]
pub struct Side {
    /// The model's display name, such as `digits@3`.
    pub label: String,
    /// The digest of the model's artifact.
    pub model: String,
    /// The content key of the evaluation, excluding the model under test.
    pub evaluation_key: String,
    /// The model's results, or the reason they cannot be read.
    pub results: Result<Results, String>,
}

/// A baseline (champion or anchor) that the candidate is compared with.
#[derive(Debug, Clone, PartialEq)]
#[expect(clippy::large_enum_variant, reason = "a decision has at most three of these")]
pub enum Against {
    /// There is no such model yet, or the gate names none.
    Nothing,
    /// The baseline model and its results.
    Model(Side),
    /// The model exists but could not be evaluated. Holds the reason, including the evaluation's
    /// stderr.
    Broken(String),
}

/// The champion's results at its release.
#[derive(Debug, Clone, PartialEq)]
pub struct ReleasedResults {
    /// The first seed's results, or the reason they are gone or unknown. The evaluation's key is
    /// empty if no gate ever judged the champion.
    pub side: Side,
    /// The results of the second and later training seeds.
    pub siblings: Vec<Side>,
    /// Whether the dataset versions and row selections behind the test are unchanged. Results
    /// without labels are compared only then.
    pub has_same_data: bool,
    /// What else is known about the time since the release.
    pub since: SinceRelease,
}

/// What results cannot show about the changes since the champion's release.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SinceRelease {
    /// The names of the checks that are as they were in the release's gate.
    pub unchanged_checks: Vec<String>,
    /// Whether that gate had the same `anchor`.
    pub has_same_anchor: bool,
    /// The changed files that the test imports, and of which the champion keeps its own.
    pub changed_helpers: Vec<String>,
    /// What has changed in the code that produces the test's input.
    pub changed_producers: Vec<String>,
    /// Whether another part of the test has changed together with that code.
    pub has_other_test_changes: bool,
}

impl SinceRelease {
    pub(super) fn is_unknown(&self) -> bool {
        *self == Self::default()
    }
}

/// All inputs that a gate decision depends on.
#[derive(Debug, Clone, Copy)]
pub struct GateInput<'a> {
    /// The gate's checks and settings.
    pub spec: &'a GateSpec,
    /// The model being considered for promotion.
    pub candidate: &'a Side,
    /// The model that is currently live.
    pub champion: &'a Against,
    /// A fixed older version, which limits the cumulative regression over a series of promotions.
    pub anchor: &'a Against,
    /// The seed from which all random streams are derived.
    pub seed: u64,
    /// The value of [`DecisionRecord::set_uses`](super::DecisionRecord::set_uses). No verdict depends on it.
    pub set_uses: u32,
}
