//! Evaluation gates, which decide whether a candidate model meets its bounds and is no worse than
//! the champion.

mod amount;
#[cfg(test)]
mod calibration;
mod changes;
mod comparability;
mod conditions;
mod decide;
mod default_method;
mod diff;
mod diff_report;
mod diff_slices;
mod drop_limit;
mod estimator;
mod evaluate;
mod figures;
mod format;
mod input;
mod markdown;
mod named_method;
mod narrow;
mod notes;
mod record;
mod sample;
mod seed;
mod selection;
mod spec;
mod summary;
mod text;
mod verdict;
mod wording;

pub use amount::{AmountError, parse_amount};
pub use changes::{ChangeSummary, ScoreChanges, WorseExample};
pub use decide::{RecomputeError, decide};
pub use diff::{ChangeCounts, Diff, DiffError, ExampleChange};
pub use diff_report::DiffReport;
pub use diff_slices::{SliceChange, find_column};
pub use input::{Against, GateInput, Side};
pub use record::{
    CheckRecord, ConditionKind, ConditionRecord, DecisionRecord, RECORD_FORMAT, RecordError,
    ResultsSource, ResultsSources, SideRecord, TestRecord,
};
pub use spec::{
    CheckSpec, Correction, GateSpec, Goal, IfNone, Inconclusive, MethodName, OnFail, SpecError,
    Stat,
};
pub use verdict::Verdict;
