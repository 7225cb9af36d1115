//! The first pass over a pipeline file: converts the YAML tree into typed drafts. Each reader
//! reports problems and continues.
//!
//! The `subject` parameter of a reader names its value in messages, such as "`timeout`" or "a
//! stage".

mod approval;
mod args;
mod checkpoint;
mod concurrency;
mod connection;
mod context;
mod data;
mod data_checks;
mod dataset_triggers;
mod day_window;
mod deploy;
mod draft;
mod examples;
mod exclusive;
mod from_run;
mod gate;
mod gate_check;
mod gpu_share;
mod hang;
mod idle;
mod ignored_warnings;
mod image;
mod implied_keys;
mod matrix;
mod model_dir;
mod notify;
mod output_exclude;
mod overlap;
mod param;
mod param_choices;
mod patterns;
mod python;
mod resources;
mod results;
mod root;
mod rows;
mod scalar;
mod schedule_date;
mod secrets;
mod seeds;
mod server;
mod shell;
mod stage;
mod test_definition;
mod top_trials;
mod triggers;
mod tune;

pub(crate) use context::ReadContext;
pub(crate) use draft::{
    LinkKind, OverlapDraft, OverlapSideDraft, PipelineDraft, StageDraft, StageLink, StagePart,
    TrialReference,
};
pub use gate_check::METHODS;
pub(crate) use root::{FileTrees, read_root};
pub(crate) use tune::{json_text, read_tune};
