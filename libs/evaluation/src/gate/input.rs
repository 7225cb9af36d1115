//! The inputs of a gate decision.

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
    /// How many times this evaluation set has been used before. P-values become optimistic with
    /// reuse.
    pub set_uses: u32,
}
