//! The specification of a gate: its checks and statistical settings.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use runyard_types::KnownMetric;
use serde::{Deserialize, Serialize};

/// How many of its own margins a check may lose against the anchor, unless the gate has an anchor margin.
pub(super) const ANCHOR_MARGINS: f64 = 1.5;

/// A stage's `gate:` block, without the stages and models that it names.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct GateSpec {
    /// The checks, in file order.
    pub checks: Vec<CheckSpec>,
    /// The one-sided probability of a false pass. With 0.05, the two-sided 90% interval decides.
    pub alpha: f64,
    /// The multiple-comparison correction applied before one of several slices or checks is
    /// declared a failure.
    pub correct: Correction,
    /// The policy for an inconclusive verdict, which the caller of [`super::decide`] applies. With
    /// `Allow`, `correct` has no effect on the checks that decide.
    pub inconclusive: Inconclusive,
    /// Whether the policy is `Block` if only margins of 0 are undecided. A record has the policy that
    /// applies to its verdict instead.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub blocks_undecided_gain: bool,
    /// The gate's behaviour when there is no champion.
    pub if_none: IfNone,
    /// Whether stored results from a different evaluation (a different evaluation key) may be
    /// compared.
    pub stored: bool,
    /// How much worse than the anchor, a fixed older version, the candidate may be. Applies to
    /// every check that has an absolute margin. With an anchor and `None`, each check has 1.5 of its margins.
    pub anchor_margin: Option<f64>,
    /// The number of bootstrap resamples.
    pub resamples: u32,
    /// The columns that reports may show beside the examples that got worse.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub show: Vec<String>,
    /// Whether the record must not say on which examples a model failed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_holdout: bool,
    /// How the champion was evaluated.
    #[serde(skip_serializing_if = "BaselineEvaluation::is_shared")]
    pub champion_evaluation: BaselineEvaluation,
    /// How the anchor was evaluated.
    #[serde(skip_serializing_if = "BaselineEvaluation::is_shared")]
    pub anchor_evaluation: BaselineEvaluation,
}

/// The evaluation that gave a baseline's results. Unless it is shared, its key may differ from the
/// candidate's, but its example IDs and labels may not.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BaselineEvaluation {
    /// The candidate's evaluation with the baseline's weights, or stored results.
    #[default]
    Shared,
    /// The evaluation of the baseline's release, with what `test:` names taken from today's run.
    AsReleased,
    /// Another stage of the candidate's run, which takes the champion's place.
    Stage,
    /// The last evaluation of an automatic anchor that cannot be evaluated any more. Its examples
    /// may differ, and only the unchanged ones are compared.
    Earlier,
}

impl BaselineEvaluation {
    pub(super) fn is_shared(&self) -> bool {
        *self == Self::Shared
    }
}

/// One check of a gate. All of its conditions must hold.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct CheckSpec {
    /// The check's name in the pipeline file.
    pub name: String,
    /// The metric's name.
    pub metric: String,
    /// The statistic of the metric to check.
    pub stat: Stat,
    /// Whether higher or lower values are better.
    pub goal: Goal,
    /// Whether neither the user nor the metric's name gave `goal`. A record has this in its
    /// [`CheckRecord`](super::CheckRecord) instead, where older releases tolerate it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_goal_assumed: bool,
    /// The smallest value allowed.
    pub min: Option<f64>,
    /// The largest value allowed.
    pub max: Option<f64>,
    /// How much worse than the champion the candidate may be, in the metric's unit. 0 requires an
    /// improvement.
    pub margin: Option<f64>,
    /// Whether `margin` is a share of the champion's value instead.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_relative: bool,
    /// A column to slice by: the check runs once for each of its values.
    pub by: Option<String>,
    /// Overrides the gate's significance level.
    pub alpha: Option<f64>,
    /// Overrides the confidence interval method.
    pub method: Option<MethodName>,
    /// Whether a failure rejects the candidate or only warns.
    pub on_fail: OnFail,
}

/// The statistic of a metric that a check tests.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stat {
    /// The mean over examples.
    #[default]
    Mean,
    /// A quantile over examples, such as 0.95 for `p95`.
    Quantile(f64),
}

/// Whether higher or lower values of a metric are better.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Goal {
    /// Lower is better.
    Min,
    /// Higher is better.
    #[default]
    Max,
}

/// The effect of a failed check.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OnFail {
    /// The candidate is rejected.
    #[default]
    Reject,
    /// The failure is reported but does not affect the gate's verdict.
    Warn,
}

/// The multiple-comparison correction for the p-values of failures. Passes need no correction:
/// since all checks must pass, the chance of promoting a bad model is at most the level of a single
/// check (Berger 1982).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Correction {
    /// Holm's method: bounds the probability of failing any good slice (the family-wise error
    /// rate).
    #[default]
    Holm,
    /// Benjamini-Hochberg: bounds the expected proportion of good slices among the failures (the
    /// false discovery rate).
    Bh,
    /// No correction.
    None,
}

/// The policy for an inconclusive gate.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Inconclusive {
    /// The candidate is not promoted.
    #[default]
    Block,
    /// An approver decides.
    Ask,
    /// The candidate is promoted.
    Allow,
}

/// A gate's behaviour when there is no champion.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum IfNone {
    /// Comparisons with the champion get the verdict `cannot_test`.
    #[default]
    CannotTest,
    /// Only absolute bounds decide.
    Absolute,
}

/// A method for computing a confidence interval.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(missing_docs, reason = "the variants are the methods' names; `stats` documents each")]
pub enum MethodName {
    Wilson,
    ClopperPearson,
    Newcombe,
    AgrestiMin,
    T,
    Bca,
    Percentile,
    Clustered,
    OrderStatistics,
}

/// The reason a gate spec is empty or invalid.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum SpecError {
    /// The gate has no checks.
    #[error("the gate has no checks")]
    NoChecks,
    /// A check's name is duplicated or empty.
    #[error("check name `{0}` is duplicated or empty")]
    Name(String),
    /// A check has no condition.
    #[error("check `{0}` has no condition; set min, max or margin")]
    NoCondition(String),
    /// A number is out of range.
    #[error("{place}: {what} is {value}, but must be {range}")]
    Range {
        /// The check or gate that contains the number.
        place: String,
        /// The key's name.
        what: &'static str,
        /// The rejected value.
        value: f64,
        /// A description of the allowed range.
        range: &'static str,
    },
    /// The statistic is unknown.
    #[error("unknown statistic in `stat: {0}`; expected mean, median, or a percentile such as p95")]
    Stat(String),
    /// The method is unknown.
    #[error(
        "unknown method in `method: {0}`; expected one of wilson, clopper-pearson, newcombe, agresti-min, \
         t, bca, percentile, clustered, order-statistics"
    )]
    Method(String),
}

impl Default for GateSpec {
    fn default() -> Self {
        Self {
            checks: Vec::new(),
            alpha: 0.05,
            correct: Correction::default(),
            inconclusive: Inconclusive::default(),
            blocks_undecided_gain: false,
            if_none: IfNone::default(),
            stored: false,
            anchor_margin: None,
            resamples: 9999,
            show: Vec::new(),
            is_holdout: false,
            champion_evaluation: BaselineEvaluation::Shared,
            anchor_evaluation: BaselineEvaluation::Shared,
        }
    }
}

impl Default for CheckSpec {
    fn default() -> Self {
        Self {
            name: String::new(),
            metric: String::new(),
            stat: Stat::Mean,
            goal: Goal::Max,
            is_goal_assumed: false,
            min: None,
            max: None,
            margin: None,
            is_relative: false,
            by: None,
            alpha: None,
            method: None,
            on_fail: OnFail::Reject,
        }
    }
}

impl GateSpec {
    /// Returns what reports call the model that margins compare with: `champion`, or `baseline`
    /// for another stage's results.
    pub fn champion_role(&self) -> &'static str {
        if self.champion_evaluation == BaselineEvaluation::Stage { "baseline" } else { "champion" }
    }

    /// Returns how much worse than an anchor the candidate may be in `check`, if anchors apply to it.
    pub(super) fn anchor_margin_of(&self, check: &CheckSpec) -> Option<f64> {
        let own = check.margin?;
        match self.anchor_margin {
            None => Some(ANCHOR_MARGINS * own),
            Some(_) if check.is_relative => None,
            shared => shared,
        }
    }

    /// Checks that the spec is valid, independently of any results.
    pub fn validate(&self) -> Result<(), SpecError> {
        if self.checks.is_empty() {
            return Err(SpecError::NoChecks);
        }

        let gate = "gate".to_owned();
        check_range(&gate, "alpha", Some(self.alpha), "between 0 and 0.5", |value| {
            value > 0.0 && value < 0.5
        })?;
        check_range(&gate, "the anchor's margin", self.anchor_margin, "0 or more", |value| {
            value >= 0.0
        })?;
        let resamples = Some(f64::from(self.resamples));
        check_range(&gate, "resamples", resamples, "from 999 to 1,000,000", |value| {
            (999.0..=1e6).contains(&value)
        })?;

        let mut names = BTreeSet::new();
        for check in &self.checks {
            if check.name.is_empty() || !names.insert(&check.name) {
                return Err(SpecError::Name(check.name.clone()));
            }
            check.validate()?;
        }
        Ok(())
    }
}

impl CheckSpec {
    /// Returns whether reports show a figure of this size as a percentage. The metric's name decides,
    /// because the values of an IoU may all be 0 in one run and fractions in the next.
    pub(super) fn is_percentage(&self, figure: f64) -> bool {
        let is_share = KnownMetric::of(&self.metric).is_some_and(|it| it.is_share);
        is_share && self.stat == Stat::Mean && figure.abs() <= 1.0
    }

    fn validate(&self) -> Result<(), SpecError> {
        if self.min.is_none() && self.max.is_none() && self.margin.is_none() {
            return Err(SpecError::NoCondition(self.name.clone()));
        }

        let location = format!("check `{}`", self.name);
        check_range(&location, "alpha", self.alpha, "between 0 and 0.5", |value| {
            value > 0.0 && value < 0.5
        })?;
        check_range(&location, "margin", self.margin, "0 or more", |value| value >= 0.0)?;
        if self.is_relative && self.goal == Goal::Max {
            check_range(&location, "the relative margin", self.margin, "below 1", |value| {
                value < 1.0
            })?;
        }
        check_range(&location, "min", self.min, "a finite number", |_| true)?;
        let is_at_least_min = |value: f64| self.min.is_none_or(|min| min <= value);
        check_range(&location, "max", self.max, "finite and at least min", is_at_least_min)?;
        if let Stat::Quantile(q) = self.stat {
            check_range(&location, "stat", Some(q), "a quantile between 0 and 1", |value| {
                value > 0.0 && value < 1.0
            })?;
        }
        Ok(())
    }
}

fn check_range(
    location: &str,
    key: &'static str,
    value: Option<f64>,
    range: &'static str,
    is_allowed: impl Fn(f64) -> bool,
) -> Result<(), SpecError> {
    match value {
        Some(value) if !(value.is_finite() && is_allowed(value)) => {
            Err(SpecError::Range { place: location.to_owned(), what: key, value, range })
        }
        _ => Ok(()),
    }
}

impl FromStr for Stat {
    type Err = SpecError;
    fn from_str(text: &str) -> Result<Self, SpecError> {
        let invalid = || SpecError::Stat(text.to_owned());
        match text.trim() {
            "mean" => Ok(Self::Mean),
            "median" => Ok(Self::Quantile(0.5)),
            text => {
                let digits = text.strip_prefix('p').ok_or_else(invalid)?;
                let percent: f64 = digits.parse().map_err(|_| invalid())?;
                let is_in_range = percent > 0.0 && percent < 100.0;
                if is_in_range { Ok(Self::Quantile(percent / 100.0)) } else { Err(invalid()) }
            }
        }
    }
}

impl fmt::Display for Stat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Mean => f.write_str("mean"),
            // Round, because 0.57 · 100 is 56.99999999999999.
            Self::Quantile(q) => write!(f, "p{}", (q * 1e8).round() / 1e6),
        }
    }
}

const METHODS: [(MethodName, &str); 9] = [
    (MethodName::Wilson, "wilson"),
    (MethodName::ClopperPearson, "clopper-pearson"),
    (MethodName::Newcombe, "newcombe"),
    (MethodName::AgrestiMin, "agresti-min"),
    (MethodName::T, "t"),
    (MethodName::Bca, "bca"),
    (MethodName::Percentile, "percentile"),
    (MethodName::Clustered, "clustered"),
    (MethodName::OrderStatistics, "order-statistics"),
];

impl FromStr for MethodName {
    type Err = SpecError;
    fn from_str(text: &str) -> Result<Self, SpecError> {
        let entry = METHODS.iter().find(|(_, name)| *name == text.trim());
        entry.map(|(method, _)| *method).ok_or_else(|| SpecError::Method(text.to_owned()))
    }
}

impl fmt::Display for MethodName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let entry = METHODS.iter().find(|(method, _)| method == self);
        f.pad(entry.expect("the table lists every method").1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gate(check: CheckSpec) -> GateSpec {
        GateSpec { checks: vec![check], ..GateSpec::default() }
    }

    fn check() -> CheckSpec {
        let name = "accuracy".to_owned();
        CheckSpec { name, metric: "correct".to_owned(), min: Some(0.9), ..CheckSpec::default() }
    }

    #[test]
    fn invalid_gate_spec_is_rejected_with_location() {
        assert_eq!(gate(check()).validate(), Ok(()));
        let message = |spec: GateSpec| spec.validate().expect_err("refused").to_string();
        assert_eq!(
            message(gate(CheckSpec { margin: Some(-0.1), ..check() })),
            "check `accuracy`: margin is -0.1, but must be 0 or more"
        );
        assert!(message(gate(CheckSpec { min: None, ..check() })).contains("has no condition"));
        assert!(message(gate(CheckSpec { max: Some(0.5), ..check() })).contains("at least min"));
        assert!(message(gate(CheckSpec { min: Some(f64::NAN), ..check() })).contains("finite"));
        assert!(message(GateSpec { alpha: 0.7, ..gate(check()) }).contains("alpha"));
        let twice = GateSpec { checks: vec![check(), check()], ..GateSpec::default() };
        assert!(message(twice).contains("is duplicated"));
        assert!(message(GateSpec::default()).contains("no checks"));
    }

    #[test]
    fn stat_and_method_names_round_trip() {
        for (text, q) in [("p95", 0.95), ("p99.9", 0.999), ("p57", 0.57)] {
            let stat: Stat = text.parse().expect("a percentile");
            assert!(matches!(stat, Stat::Quantile(value) if (value - q).abs() < 1e-12));
            assert_eq!(stat.to_string(), text);
        }
        assert!("p100".parse::<Stat>().is_err() && "p".parse::<Stat>().is_err());
        for (method, name) in METHODS {
            assert_eq!(name.parse(), Ok(method));
            assert_eq!(method.to_string(), name);
        }
    }
}
