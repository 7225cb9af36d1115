//! Parses pipeline files, validates them with source spans, and expands them into a graph. The
//! crate is pure.
//!
//! [`parse`] makes two passes and reports all problems at once. The first (`read`) converts the
//! YAML tree into typed drafts. The second (`check`) validates references, names, expressions and
//! the graph. Its result is a [`Pipeline`] of the frozen crate `runyard-pipeline-model`, whose items
//! this crate re-exports.
//!
//! Invariant: nothing here uses a clock, the file system or a random source, and a malicious file
//! costs bounded time and stack.

mod approvals;
mod bundle;
mod changed_gates;
mod check;
mod codes;
mod diagnostic;
mod env;
pub mod git_requirements;
mod hydra;
mod imports;
mod include;
mod lookalikes;
pub mod model_places;
pub mod named_files;
pub mod needed_content;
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
mod selection;
mod snapshot_paths;
mod snapshot_warnings;
mod switches;
mod test_code;
mod trigger_filters;
mod trigger_paths;
mod trigger_warnings;
mod untrusted_labels;
mod wandb;
mod yaml;

use runyard_pipeline_model as model;
pub use runyard_pipeline_model::*;

pub use approvals::retain_stages;
pub use bundle::{imported_paths, main_file_text, resolve_import_path};
pub use changed_gates::changed_gates;
pub use codes::{Code, codes, explain};
pub use diagnostic::{Diagnostic, Label, Severity};
pub use env::{
    argument_variables, command_line, deployment_variable, input_variable, matrix_variable,
    param_variable, params_env, variable_suffix,
};
pub use imports::PipelineText;
pub use include::{IncludeFilter, include_matches};
pub use model_places::add_model_places;
pub use params::{ParamError, resolve_date_param, resolve_params};
pub use parse::{
    Parsed, missing_secrets, missing_test_files, parse, parse_despite_errors, parse_with_params,
};
pub use patterns::{PathPatterns, PatternDialect, PatternError};
pub use preparation::{add_preparation_stages, remove_overlap_checks, reuse_preparations_of};
pub use private_server::with_server;
pub use read::METHODS;
pub use schedule::{day_of_firing, last_firing_in, next_firing_after};
pub use schema::schema;
pub use script::{CommandWord, InvokedFile, InvokedKind, ShellCode, can_hide_failure};
pub use selection::select_with_gates;
pub use snapshot_paths::{fresh_paths, invoked_files, unmatched_code_patterns};
pub use snapshot_warnings::{all_snapshot_warnings, snapshot_warnings};
pub use switches::{LostFalse, lost_false_values};
pub use test_code::{test_helper_warnings, test_helpers, test_scripts, training_of};
pub use trigger_filters::{
    any_path_matches, check_pattern, matches_base, matches_patterns, matches_ref, skips_ci,
};
pub use trigger_warnings::{
    PushGroup, TriggerWarning, is_pipeline_file_name, unmatched_trigger_paths,
};
pub use untrusted_labels::{untrusted_label_warning, untrusted_label_warnings};
pub use wandb::{WandbSweep, convert_wandb_sweep};
