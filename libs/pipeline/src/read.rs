//! The first pass over a pipeline file: converts the YAML tree into typed drafts. Each reader
//! reports problems and continues.
//!
//! The `subject` parameter of a reader names its value in messages, such as "`timeout`" or "a stage".

mod approval;
mod checkpoint;
mod concurrency;
mod context;
mod data;
mod data_checks;
mod deploy;
mod draft;
mod exclusive;
mod gate;
mod gate_check;
mod gpu_share;
mod hang;
mod idle;
mod image;
mod matrix;
mod notify;
mod output_exclude;
mod param;
mod patterns;
mod python;
mod resources;
mod results;
mod root;
mod scalar;
mod secrets;
mod shell;
mod stage;
mod top_trials;
mod triggers;
mod tune;

pub(crate) use context::ReadContext;
pub(crate) use draft::{LinkKind, PipelineDraft, StageDraft, StageLink, StagePart, TrialReference};
pub use gate_check::METHODS;
pub(crate) use root::read_root;
pub(crate) use tune::{json_text, read_tune};

/// The shapes of all maps in a pipeline file, for the test that checks the JSON schema against the
/// parser.
#[cfg(test)]
pub(crate) const SHAPES: &[(&str, &context::MapShape)] = &[
    ("File", &root::ROOT),
    ("Triggers", &triggers::TRIGGERS),
    ("Push", &triggers::PUSH),
    ("PullRequest", &triggers::PULL_REQUEST),
    ("Schedule", &triggers::SCHEDULE),
    ("Concurrency", &concurrency::CONCURRENCY),
    ("Notify", &notify::NOTIFY),
    ("Defaults", &stage::DEFAULTS),
    ("Stage", &stage::STAGE),
    ("Param", &param::PARAM),
    ("Input", &data::INPUT),
    ("DataCheck", &data_checks::DATA_CHECK),
    ("Range", &data_checks::RANGE),
    ("Output", &data::OUTPUT),
    ("Resources", &resources::RESOURCES),
    ("Gpu", &resources::GPU),
    ("Matrix", &matrix::MATRIX),
    ("Tune", &tune::TUNE),
    ("TuneMetric", &tune::METRIC),
    ("Hyperparameter", &tune::HYPERPARAMETER),
    ("EarlyStop", &tune::EARLY_STOP),
    ("Budget", &tune::BUDGET),
    ("Retry", &stage::RETRY),
    ("Checkpoint", &checkpoint::CHECKPOINT),
    ("Idle", &idle::IDLE),
    ("Hang", &hang::HANG),
    ("Python", &python::PYTHON),
    ("Results", &results::RESULTS),
    ("Columns", &results::COLUMNS),
    ("Gate", &gate::GATE),
    ("Against", &gate::AGAINST),
    ("Anchor", &gate::ANCHOR),
    ("Check", &gate_check::CHECK),
    ("Promote", &gate::PROMOTE),
    ("Deploy", &deploy::DEPLOY),
    ("Ready", &deploy::ready::READY),
    ("Replicas", &deploy::replicas::REPLICAS),
    ("Rollout", &deploy::rollout::ROLLOUT),
    ("RolloutStep", &deploy::rollout::STEP),
    ("Watch", &deploy::watch::WATCH),
    ("LatencyWatch", &deploy::watch::LATENCY),
    ("FeedbackWatch", &deploy::watch::FEEDBACK),
    ("FieldWatch", &deploy::watch::FIELD),
    ("Gateway", &deploy::gateway::GATEWAY),
];
