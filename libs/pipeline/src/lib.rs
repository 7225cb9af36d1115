//! Parses pipeline files, validates them with source spans, and expands them into a graph. The
//! crate is pure.
//!
//! [`parse`] makes two passes and reports all problems at once. The first (`read`) converts the
//! YAML tree into typed drafts. The second (`check`) validates references, names, expressions and
//! the graph.
//!
//! Invariant: nothing here uses a clock, the file system or a random source, and a malicious file
//! costs bounded time and stack.

mod approvals;
mod bundle;
mod changed_gates;
mod check;
mod codes;
mod day;
mod diagnostic;
mod env;
pub mod expr;
pub mod git_requirements;
mod hydra;
mod imports;
mod include;
mod lookalikes;
mod matrix;
mod model;
pub mod model_places;
pub mod named_files;
mod number;
pub mod output_path;
mod params;
mod parse;
mod path_warnings;
mod patterns;
mod preparation;
mod private_server;
mod read;
mod release_params;
mod schedule;
mod schedule_warnings;
mod schema;
mod script;
mod seeds;
mod select;
mod snapshot_paths;
mod snapshot_warnings;
mod switches;
mod test_code;
mod tiers;
mod trigger_filters;
mod trigger_paths;
mod trigger_warnings;
mod untrusted_labels;
mod upgrade;
mod wandb;
mod yaml;

pub use bundle::{main_file_text, resolve_import_path};
pub use codes::{Code, codes, explain};
pub use day::Day;
pub use diagnostic::{Diagnostic, Label, Severity};
pub use env::{
    argument_variables, command_line, command_with_args, deployment_variable, input_variable,
    matrix_variable, param_variable, params_env, variable_suffix,
};
pub use imports::PipelineText;
pub use include::{IncludeFilter, include_matches};
pub use matrix::{MatrixError, Point, RUN_TASKS_MAX, STAGE_TASKS_MAX, expand_matrix};
pub use model::{
    Against, Anchor, Args, Canary, Check, Checkout, Checkpoint, Collect, Concurrency, Correction,
    CurveScore, Deploy, Distribution, EarlyStop, EarlyStopKind, ErrorRows, Experiments, Forks,
    Gate, Goal, Idle, IfNone, IfRunning, Inconclusive, Input, Matrix, Missed, Missing, ModelAt,
    ModelRef, Notice, Notify, NotifyFormat, NotifyOn, OnFail, Output, Param, ParamType, ParamValue,
    Pipeline, Priority, Promote, Protocol, Publish, PullRequestTrigger, PushTrigger, Python,
    PythonSource, Ready, Results, Retry, RetryOn, RungUnit, RunsScore, Schedule, SearchPoint,
    SecretName, SecretNameError, ShellHost, Source, Stage, StageKind, Start, StartWith, Triggers,
    Tune, TuneMethod, TuneMetric, TuneParameter, WhenIdle,
};
pub use model::{
    ApproverRole, Autoscale, Hang, ReadyCheck, RolloutStep, ServingOptions, Tier, WhenHung,
};
pub use model::{
    CheckLimit, ColumnType, DataCheck, DatasetAt, DatasetRef, HubRepoKind, RegisterAs,
    RemoteSource, RemoteSourceError, ValueRange, VersionRefError,
};
pub use model::{
    ChoosingParams, CommitImage, EvaluationServer, InlineServer, Listener, ModelPlace,
    ScheduleDate, Sibling, TestDefinition,
};
pub use model::{DriftBaseline, DriftCheck, ReferenceSlot};
pub use model::{ExampleColumns, ExampleId, ExampleLayout, Examples};
pub use model::{
    ExcludedKeys, FeedbackScore, PinnedCapture, RowSelector, RowSpan, SelectedRows,
    TriggerConditions,
};
pub use model::{FromRun, IgnoredWarnings, StageWarning};
pub use model::{OverlapCheck, OverlapMatch, OverlapSide};
pub use model::{Preparation, PreparationStep, RecordedOutput, RecordedPreparation};
pub use params::ParamError;
pub use parse::{Parsed, missing_secrets, missing_test_files, parse, parse_with_params};
pub use patterns::{PathPatterns, PatternDialect, PatternError};
pub use read::METHODS;
pub use schema::schema;
pub use script::{InvokedFile, InvokedKind, sourced_files};
pub use select::{SelectError, Selection};
pub use snapshot_paths::{fresh_paths, invoked_files, unmatched_code_patterns};
pub use snapshot_warnings::{all_snapshot_warnings, snapshot_warnings};
pub use switches::OmittedSwitch;
pub use test_code::{test_helper_warnings, test_helpers, test_scripts};
pub use trigger_filters::{any_path_matches, check_pattern, matches_patterns, skips_ci};
pub use trigger_warnings::{
    PushGroup, TriggerWarning, is_pipeline_file_name, unmatched_trigger_paths,
};
pub use upgrade::{
    ChangeTopic, StageChange, UpgradedFile, upgrade, upgrade_to, version_1_warnings,
};
pub use wandb::{WandbSweep, convert_wandb_sweep};
