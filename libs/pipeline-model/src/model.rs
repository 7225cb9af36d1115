//! The data model of a parsed pipeline file. Runs store these types, so extend them only with
//! optional fields.

mod approval;
mod checkpoint;
mod commit_image;
mod data;
mod data_check;
mod dataset;
mod deploy;
mod drift;
mod examples;
mod from_run;
mod gate;
mod hang;
mod holdout;
mod idle;
mod model_place;
mod notify;
mod overlap;
mod param;
mod pipeline;
mod preparation;
mod remote;
mod rows;
mod search_space;
mod secret;
mod seeds;
mod stage;
mod test_definition;
mod triggers;
mod tune;
mod warning;

pub use approval::ApproverRole;
pub use checkpoint::{Checkpoint, Notice};
pub use commit_image::CommitImage;
pub use data::{Collect, Input, ModelAt, ModelRef, Output, Source};
pub use data_check::{CheckLimit, ColumnType, DataCheck, ValueRange};
pub use dataset::{DatasetAt, DatasetRef, RegisterAs, VersionRefError};
pub use deploy::{
    Autoscale, Canary, Deploy, Protocol, Publish, Ready, ReadyCheck, RolloutStep, ServingOptions,
    Tier,
};
pub use drift::{DriftBaseline, DriftCheck, ReferenceSlot};
pub use examples::{ExampleColumns, ExampleId, ExampleLayout, Examples};
pub use from_run::FromRun;
pub use gate::{
    Against, Anchor, Check, Correction, Gate, Goal, IfNone, Inconclusive, OnFail, Promote,
};
pub use hang::{Hang, WhenHung};
pub use idle::{Idle, WhenIdle};
pub use model_place::ModelPlace;
pub use notify::{Notify, NotifyFormat, NotifyOn};
pub use overlap::{OverlapCheck, OverlapMatch, OverlapSide};
pub use param::{ChoosingParams, Param, ParamType, ParamValue};
pub use pipeline::{Experiments, Pipeline};
pub use preparation::{Preparation, PreparationStep, RecordedOutput, RecordedPreparation};
pub use remote::{HubRepoKind, RemoteSource, RemoteSourceError};
pub use rows::{ExcludedKeys, FeedbackScore, PinnedCapture, RowSelector, RowSpan, SelectedRows};
pub use search_space::step_index_range;
pub use search_space::{Distribution, SearchPoint, TuneParameter};
pub use secret::{SecretName, SecretNameError};
pub use seeds::Sibling;
pub use stage::{
    Args, ErrorRows, EvaluationServer, InlineServer, Listener, Matrix, Missing, Priority, Python,
    PythonSource, Results, Retry, RetryOn, Risk, ShellHost, Stage, StageKind,
};
pub use test_definition::TestDefinition;
pub use triggers::{
    Checkout, Concurrency, Forks, IfRunning, Missed, PullRequestTrigger, PushTrigger, Schedule,
    ScheduleDate, Start, TriggerConditions, Triggers,
};
pub use tune::{
    CurveScore, EarlyStop, EarlyStopKind, RungUnit, RunsScore, StartWith, Tune, TuneMethod,
    TuneMetric,
};
pub use warning::{IgnoredWarnings, StageWarning};
