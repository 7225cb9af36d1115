//! Evaluation gates, which decide whether a candidate model meets its bounds and is no worse than
//! the champion.

mod amount;
mod anchor;
mod baseline_remedy;
#[cfg(test)]
mod calibration;
mod champion_check;
mod champion_record;
mod changes;
mod checklist;
mod comparability;
mod concentration;
mod conditions;
mod correlation;
mod decide;
mod default_method;
mod diff;
mod diff_columns;
mod diff_report;
mod diff_slices;
mod differences;
mod drop_limit;
mod estimator;
mod evaluate;
mod figures;
mod format;
mod further_anchors;
mod gated_metrics;
mod identical;
mod input;
mod jackknife;
mod live;
mod markdown;
mod named_method;
mod narrow;
mod new_labels;
mod notes;
mod questions;
mod record;
mod relative;
mod remark;
mod sample;
mod seed;
#[cfg(test)]
mod seed_calibration;
mod seed_condition;
mod seed_estimator;
mod seed_remedy;
mod seed_sample;
mod selection;
mod sentence;
mod siblings;
mod spec;
mod standing;
mod statistical_remarks;
mod summary;
mod test_changes;
mod text;
mod unchanged_examples;
mod unchanged_model;
mod verdict;
mod wording;

pub use amount::{AmountError, parse_amount};
pub use champion_record::{ChampionCheck, ChampionMetric, ReleasedRecord};
pub use changes::{ChangeSummary, ScoreChanges, WorseExample};
pub use concentration::Concentration;
pub use correlation::Correlation;
pub use decide::{decide, decide_with_anchors, decide_with_release, decide_with_siblings};
pub use diff::{ChangeCounts, Diff, DiffError, ExampleChange};
pub use diff_report::DiffReport;
pub use diff_slices::{SliceChange, find_column};
pub use differences::{Differences, TestDifferences, TrainingDifferences};
pub use further_anchors::{AnchorSources, FurtherAnchor, FurtherAnchorRecord};
pub use gated_metrics::GatedMetric;
pub use input::{Against, GateInput, ReleasedResults, Side, SinceRelease};
pub(crate) use jackknife::detectable_difference;
pub use live::{
    DeploymentLook, LIVE_LEVEL, LabelledAnswer, LiveEstimate, LiveRows, LiveSample, MetricLook,
    PromotedMetric, TESTED_ROWS_MAX, UnexpectedLabels, is_confidence, look_at_deployment,
    look_for_falls, promoted_metrics, share_of_look,
};
pub use record::{
    CheckRecord, ConditionKind, ConditionRecord, DecisionRecord, FirstSeedRecord, RECORD_FORMAT,
    RecordError, ResultsSource, ResultsSources, SeedsRecord, SiblingSources, SideRecord,
    TestRecord,
};
pub use remark::{Remark, RemarkLevel, UnopenedModel};
pub use siblings::Siblings;
pub use spec::{
    BaselineEvaluation, CheckSpec, Correction, GateSpec, Goal, IfNone, Inconclusive, MethodName,
    OnFail, SpecError, Stat,
};
pub use standing::Standing;
pub use test_changes::ExampleDifferences;
pub use verdict::Verdict;
