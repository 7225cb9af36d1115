//! The stored form of a gate decision.

use serde::{Deserialize, Serialize};

use super::champion_record::{ChampionCheck, ReleasedRecord};
use super::changes::ChangeSummary;
use super::concentration::Concentration;
use super::correlation::Correlation;
use super::differences::Differences;
use super::further_anchors::{AnchorSources, FurtherAnchorRecord};
use super::gated_metrics::GatedMetric;
use super::remark::{Remark, UnopenedModel};
use super::spec::{GateSpec, Goal, OnFail};
use super::verdict::Verdict;
use crate::results::ResultsOptions;

/// The version of the record format and of the statistical methods behind it. Increment it for any
/// change that alters a record's structure, figures or verdicts for the same inputs, unless the
/// record names the change, as [`DecisionRecord::seed_method`] does. Earlier releases cannot open a
/// later format. The wording of the reasons may differ between releases.
pub const RECORD_FORMAT: u32 = 3;

/// The value of [`CheckRecord::stat`] for a metric of the whole set, such as F1.
pub(super) const SET_STAT: &str = "set";

/// A gate's decision and all its supporting evidence. Within one release, the same inputs always
/// serialize to the same bytes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct DecisionRecord {
    /// The value of [`RECORD_FORMAT`] when the record was created.
    pub format: u32,
    /// The gate's overall verdict. Warn-only checks do not affect it.
    pub verdict: Verdict,
    /// Human-readable reasons for the verdict, most severe first.
    pub reasons: Vec<String>,
    /// The gate's checks and settings.
    pub spec: GateSpec,
    /// The seed from which all random streams were derived.
    pub seed: u64,
    /// How many other models had been judged on mostly these examples. Up to release 0.5.0, this counted
    /// the gate's earlier verdicts.
    pub set_uses: u32,
    /// The candidate model.
    pub candidate: SideRecord,
    /// The champion, if its results were available.
    pub champion: Option<SideRecord>,
    /// The reason the champion has no results, if it exists but could not be evaluated.
    pub champion_broken: Option<String>,
    /// The anchor, a second baseline model, if its results were available. A check may have one of the
    /// `further_anchors` instead; see [`DecisionRecord::anchor_of`].
    pub anchor: Option<SideRecord>,
    /// The reason the anchor has no results, if it exists but could not be evaluated.
    pub anchor_broken: Option<String>,
    /// The anchors that only some checks have.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub further_anchors: Vec<FurtherAnchorRecord>,
    /// The outcome of each check, in the spec's order.
    pub checks: Vec<CheckRecord>,
    /// Rows and values that were left out or read in a way that the user may not expect.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// The name and version of the method that covers seeds; `None` if there were none. Release
    /// 0.2.0 had no such method, and averaged a `seed` column for each example.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seed_method: Option<String>,
    /// The name and version of the rules for comparing with the champion. Up to release 0.3.0
    /// there were none, and identical weights always passed a margin.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub champion_method: Option<String>,
    /// The champion's results at its release, if the decision was given any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub released: Option<ReleasedRecord>,
    /// Whether the champion scores worse than at its release; `None` if the question did not arise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub champion_check: Option<ChampionCheck>,
    /// What a person must decide before a candidate that is not rejected goes on.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub questions: Vec<Remark>,
    /// How to go on, if a baseline model makes the verdict `cannot_test`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remedy: Option<String>,
    /// The values of [`DecisionRecord::gated_metrics`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub metrics: Vec<GatedMetric>,
    /// What [`DecisionRecord::statistical_remarks`] returned when the record was created.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub findings: Vec<Remark>,
    /// The examples that got worse and better than with the champion.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changes: Option<ChangeSummary>,
    /// Where the results are stored. The caller of [`super::decide`] fills this in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sources: Option<ResultsSources>,
    /// What differs between the candidate and the champion. The caller of [`super::decide`] fills
    /// this in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub differences: Option<Differences>,
    /// What the caller of [`super::decide`] knows about the fairness of the test.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remarks: Vec<Remark>,
    /// Present if the evaluation of the candidate or the champion may not have used its model. The caller
    /// of [`super::decide`] fills this in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unopened_model: Option<UnopenedModel>,
    /// Whether the test is a period of captured rows, which moves on between releases. The caller of
    /// [`super::decide`] fills this in.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_test_a_period: bool,
}

/// The stored results behind a decision, and how they were read.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ResultsSources {
    /// The options with which all results were parsed.
    pub options: ResultsOptions,
    /// The candidate's results, one entry per task.
    pub candidate: Vec<ResultsSource>,
    /// The champion's results; empty if it has none.
    pub champion: Vec<ResultsSource>,
    /// The anchor's results; empty if it has none.
    pub anchor: Vec<ResultsSource>,
    /// The results of each of [`DecisionRecord::further_anchors`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub further_anchors: Vec<AnchorSources>,
    /// The results of the second and later training seeds.
    #[serde(default, skip_serializing_if = "SiblingSources::is_empty")]
    pub siblings: SiblingSources,
    /// The champion's results at its release, when it was the `candidate`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub released: Option<Box<ResultsSources>>,
}

/// The stored results of [`Siblings`](super::Siblings): for each seed, one entry per task.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiblingSources {
    /// The results of the candidate's siblings.
    pub candidate: Vec<Vec<ResultsSource>>,
    /// The results of the champion's siblings.
    pub champion: Vec<Vec<ResultsSource>>,
    /// The results of the anchor's siblings.
    pub anchor: Vec<Vec<ResultsSource>>,
}

impl SiblingSources {
    /// Returns whether no model has siblings.
    pub fn is_empty(&self) -> bool {
        self.candidate.is_empty() && self.champion.is_empty() && self.anchor.is_empty()
    }
}

/// The stored results of one task.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResultsSource {
    /// The task that wrote them.
    pub task: String,
    /// The digest of their tree in the blob store.
    pub root: String,
    /// The text that precedes each file's path in its name; empty without a matrix.
    pub prefix: String,
    /// The task's matrix axes and their values.
    pub axes: Vec<(String, String)>,
}

/// An evaluated model, with the digests of its evaluation and results.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SideRecord {
    /// The model's display name.
    pub label: String,
    /// The digest of the model's artifact.
    pub model: String,
    /// The content key of the model's evaluation.
    pub evaluation_key: String,
    /// The digest of the model's results.
    pub results_digest: String,
    /// The digest of the example IDs and targets; `None` without per-example rows.
    pub set_digest: Option<String>,
    /// The number of examples; `None` without per-example rows.
    pub examples: Option<u64>,
    /// The number of error rows (examples for which the model gave no answer).
    pub error_rows: u64,
    /// The models of the second and later training seeds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub siblings: Vec<SideRecord>,
}

/// The outcome of one check.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CheckRecord {
    /// The check's name.
    pub name: String,
    /// The metric's name.
    pub metric: String,
    /// The statistic that was checked, such as `mean` or `p95`; `set` for a metric of the whole set.
    pub stat: String,
    /// Whether higher or lower values are better.
    pub goal: Goal,
    /// Whether neither the user nor the metric's name gave `goal`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_goal_assumed: bool,
    /// Whether a failure rejects the candidate or only warns.
    pub on_fail: OnFail,
    /// The check's verdict; `None` if the check was skipped because there is no champion and the
    /// gate does not require one.
    pub verdict: Option<Verdict>,
    /// The conditions: one per bound, baseline model and slice.
    pub conditions: Vec<ConditionRecord>,
}

/// The kind of bound that a condition tests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ConditionKind {
    /// The value is at least the bound.
    Min,
    /// The value is at most the bound.
    Max,
    /// The candidate is not worse than the champion by the bound or more.
    Margin,
    /// The candidate is not worse than the anchor by the bound or more.
    AnchorMargin,
}

/// The outcome of one condition and the statistics behind it, in the metric's own unit and
/// direction.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ConditionRecord {
    /// The kind of bound.
    pub kind: ConditionKind,
    /// The slice's value, if the check uses `by`.
    pub slice: Option<String>,
    /// The minimum, maximum or margin.
    pub bound: f64,
    /// The margin as a share of the baseline model's value. If there is an estimate, `bound` is their product.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub relative_margin: Option<f64>,
    /// For a checklist, which has no interval: the number of examples that pass, and the number of all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checklist: Option<[u64; 2]>,
    /// The condition's verdict.
    pub verdict: Verdict,
    /// Whether the figures are shown as percentages: the metric is named like a proportion, such as F1.
    pub is_share: bool,
    /// The number of examples evaluated.
    pub n: u64,
    /// The number of examples excluded because of a missing value or an error row.
    pub left_out: u64,
    /// The number of clusters, if the examples were analysed as clusters.
    pub clusters: Option<u64>,
    /// The candidate's value.
    pub candidate: Option<f64>,
    /// The baseline model's value, if the condition tests a difference.
    pub champion: Option<f64>,
    /// The estimate compared with the bound: the value, or candidate minus champion.
    pub estimate: Option<f64>,
    /// The lower end of the confidence interval; `None` if the data give none.
    pub low: Option<f64>,
    /// The upper end of the confidence interval; `None` if the data give none.
    pub high: Option<f64>,
    /// The interval's two-sided confidence level: 0.90 at alpha 0.05.
    pub level: f64,
    /// The name and version of the interval's method.
    pub method: Option<String>,
    /// Student's t interval, for comparison with the wider interval of a mean.
    pub t_interval: Option<[f64; 2]>,
    /// The number of bootstrap resamples.
    pub resamples: Option<u64>,
    /// The discordant pairs: the number of examples that only the candidate got right, then the
    /// number that only the baseline got right.
    pub discordant: Option<[u64; 2]>,
    /// The test of no difference. It is only reported; the interval determines the verdict.
    pub test: Option<TestRecord>,
    /// The smallest level at which the condition would pass: the one-sided p-value for the null
    /// hypothesis "too bad".
    pub p_pass: Option<f64>,
    /// The smallest level at which the condition would fail: the one-sided p-value for the null
    /// hypothesis "good enough".
    pub p_fail: Option<f64>,
    /// `p_fail` adjusted for multiple comparisons across all conditions with the same `on_fail`
    /// setting.
    pub p_fail_adjusted: Option<f64>,
    /// The minimum detectable difference for this sample, at two-sided level alpha and 80% power.
    /// For an absolute bound, the minimum detectable distance from the bound, one-sided.
    pub detectable: Option<f64>,
    /// For an inconclusive verdict, the number of examples needed to decide with 80% power,
    /// assuming that the estimate stays the same.
    pub examples_needed: Option<u64>,
    /// The seeds that the interval covers. The two values above are then means over seeds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seeds: Option<SeedsRecord>,
    /// Whether a `seed` column counts as one seed, because its seeds do not share their examples.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_uneven_seeds: bool,
    /// Evidence that the examples are not independent. With `clusters`, the interval allows for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub correlation: Option<Correlation>,
    /// The few groups or examples that decide a metric of the whole set, if there are such.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub concentration: Option<Concentration>,
    /// Whether a margin compares with another stage of the run, and not with a champion.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_against_stage: bool,
    /// A human-readable reason for the verdict.
    pub reason: String,
}

impl ConditionRecord {
    /// Returns whether only the correction for multiple comparisons keeps the condition from failing.
    pub(super) fn fails_by_itself(&self) -> bool {
        let alpha = (1.0 - self.level) / 2.0;
        self.verdict == Verdict::Inconclusive && self.p_fail.is_some_and(|p| p < alpha)
    }
}

/// The seeds behind a condition.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SeedsRecord {
    /// The candidate's value for each seed.
    pub candidate: Vec<f64>,
    /// The baseline model's value for each seed; empty for an absolute bound.
    pub baseline: Vec<f64>,
    /// The first seed's model by itself; `None` if the seeds come from a `seed` column.
    pub first: Option<FirstSeedRecord>,
    /// For an inconclusive interval, the number of seeds that would decide with 80% power on the
    /// same examples; `None` if ten would not.
    pub seeds_needed: Option<u32>,
    /// Whether the baseline model needs `seeds_needed` seeds too.
    pub needs_baseline_seeds: bool,
    /// Whether an inconclusive interval owes more of its width to the seeds than to the examples.
    pub seeds_dominate: bool,
}

impl SeedsRecord {
    /// Returns whether the model to be promoted does not meet the condition by itself.
    pub fn is_first_unmet(&self) -> bool {
        self.first.as_ref().is_some_and(|first| !first.is_met)
    }
}

/// The figures of the first seed's model, compared with the first seed of the baseline model.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FirstSeedRecord {
    /// Whether it passes the condition alone, or scores better than the baseline model.
    pub is_met: bool,
    /// Its value, or its difference from the baseline model.
    pub estimate: f64,
    /// The lower end of its interval over the examples.
    pub low: Option<f64>,
    /// The upper end of that interval.
    pub high: Option<f64>,
}

/// The result of a hypothesis test.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TestRecord {
    /// The test's name and version.
    pub name: String,
    /// The two-sided p-value.
    pub p: f64,
}

/// The error returned when a decision record cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    /// The bytes are not a valid record.
    #[error("invalid decision record")]
    Syntax(#[from] serde_json::Error),
    /// The record has a newer format than this version supports.
    #[error(
        "the decision record has format {found}; this version supports formats up to {RECORD_FORMAT}"
    )]
    Newer {
        /// The record's format version.
        found: u32,
    },
}

impl DecisionRecord {
    /// Serializes the record to canonical JSON: fields in format order, no whitespace, and the
    /// shortest form of each number.
    pub fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a record always serializes to JSON")
    }

    /// Decodes a record serialized by [`DecisionRecord::to_bytes`].
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, RecordError> {
        #[derive(Deserialize)]
        struct Head {
            format: u32,
        }

        // Check the format version first, because the body of a newer record may not parse.
        let head: Head = serde_json::from_slice(bytes)?;
        if head.format > RECORD_FORMAT {
            return Err(RecordError::Newer { found: head.format });
        }
        Ok(serde_json::from_slice(bytes)?)
    }
}
