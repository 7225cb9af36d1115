//! Gate settings: the results to check, the baseline model, the checks, and what to promote.

use std::collections::BTreeMap;

use runyard_types::{AliasName, KnownMetric, ModelName, Name, StageName};
use serde::{Deserialize, Serialize};

use crate::model::ModelRef;

/// A gate, which checks the results of an evaluation.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Gate {
    /// The evaluation stage whose results are checked.
    pub results: StageName,
    #[serde(default)]
    pub against: Option<Against>,
    /// Another evaluation of the same run, whose results are the baseline. Excludes `against`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub against_results: Option<StageName>,
    /// The checks by name; never empty.
    pub checks: BTreeMap<Name, Check>,
    /// The multiple-comparison correction.
    #[serde(default)]
    pub correct: Correction,
    #[serde(default)]
    pub inconclusive: Inconclusive,
    /// Whether an inconclusive verdict is blocked all the same if only margins of 0 are undecided.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub blocks_undecided_gain: bool,
    #[serde(default)]
    pub promote: Option<Promote>,
    /// The only columns that the Markdown report shows beside the worst examples.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub show: Vec<String>,
    /// Whether only runs that may release take the gate, and its reports name no example.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_holdout: bool,
}

impl Gate {
    /// Returns the stages whose results the gate reads: the candidate's, then the baseline's.
    pub fn evaluations(&self) -> impl Iterator<Item = &StageName> {
        std::iter::once(&self.results).chain(&self.against_results)
    }
}

/// The model that a candidate is compared with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Against {
    pub model: ModelRef,
    #[serde(default)]
    pub if_none: IfNone,
    /// Whether the baseline's stored results may be used even if they come from a different
    /// evaluation. The decision records this.
    #[serde(default)]
    pub stored_allow: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub anchor: Option<Anchor>,
}

impl Against {
    /// Returns whether the anchor is the earlier champion that Runyard keeps, and no model that the file names.
    pub fn has_automatic_anchor(&self) -> bool {
        self.anchor.as_ref().is_some_and(|anchor| anchor.model == self.model)
    }

    /// Returns the model that the file names as the anchor.
    pub fn fixed_anchor(&self) -> Option<&ModelRef> {
        self.anchor.as_ref().map(|anchor| &anchor.model).filter(|model| **model != self.model)
    }
}

/// A second baseline, which limits the total loss over a chain of promotions.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Anchor {
    /// For an automatic anchor, the champion's alias.
    pub model: ModelRef,
    /// How much worse than the anchor the candidate may be, in every check that has an absolute margin.
    /// Finite and at least 0, or [`Self::OF_EACH_CHECK`].
    pub margin: f64,
}

impl Anchor {
    /// The `margin` with which each check, also a relative one, has 1.5 of its own margins. To a
    /// coordinator of release 0.6.0, it is a margin that limits nothing.
    pub const OF_EACH_CHECK: f64 = f64::MAX;
}

// The parser accepts only finite margins.
impl Eq for Anchor {}

/// A gate's behaviour when there is no baseline model yet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum IfNone {
    /// Only the absolute bounds decide.
    Absolute,
    /// The gate's verdict is `cannot_test`.
    #[default]
    Block,
}

/// One check of a gate. Bounds and margin are in the metric's unit (`1pt` and `1%` mean 0.01).
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Check {
    pub metric: String,
    /// The statistic: `mean`, or a quantile from `p1` to `p99`.
    pub stat: String,
    #[serde(default)]
    pub goal: Goal,
    #[serde(default)]
    pub min: Option<f64>,
    #[serde(default)]
    pub max: Option<f64>,
    /// The non-inferiority margin, at least 0. A margin of 0 requires superiority.
    #[serde(default)]
    pub margin: Option<f64>,
    /// Whether `margin` is a share of the baseline model's value. An anchor's own margin then does not apply.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_relative: bool,
    /// A column to slice by; each slice is checked separately.
    #[serde(default)]
    pub by: Option<String>,
    /// The one-sided significance level, in (0, 0.5).
    pub alpha: f64,
    /// The statistical method. If unset, it is selected from the data.
    #[serde(default)]
    pub method: Option<String>,
    #[serde(default)]
    pub on_fail: OnFail,
}

impl Check {
    /// Returns whether the check has a margin in the metric's unit, so that an anchor applies to it.
    pub fn has_absolute_margin(&self) -> bool {
        self.margin.is_some() && !self.is_relative
    }

    /// Returns whether this is the check of an `earlier` run. An older release may have stored that with
    /// `goal: max`, because it did not know the metric as a cost.
    pub fn is_unchanged_since(&self, earlier: &Self) -> bool {
        let is_cost = KnownMetric::of(&self.metric).is_some_and(|it| it.lower_is_better);
        self == earlier || is_cost && *self == Self { goal: Goal::Min, ..earlier.clone() }
    }
}

/// Whether higher or lower values of a metric are better.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Goal {
    #[default]
    Max,
    Min,
}

/// The effect of a failed check.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OnFail {
    #[default]
    Reject,
    Warn,
}

/// The multiple-comparison correction for a gate's checks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Correction {
    #[default]
    Holm,
    /// Benjamini-Hochberg.
    Bh,
    None,
}

/// The policy for an inconclusive gate.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Inconclusive {
    #[default]
    Block,
    /// Waits for an approver, whose reason is recorded.
    Ask,
    Allow,
}

/// How a candidate that passes the gate is promoted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promote {
    /// The stage that produces the model. If it is a sweep, its best trial does.
    pub stage: StageName,
    /// The output of that stage that becomes a new model version.
    pub output: Name,
    /// The registered model that gets the new version.
    pub model: ModelName,
    /// The alias that is moved to the new version.
    pub alias: AliasName,
}
