//! Prepares what the state's release policy needs to know, but cannot read from the blob store.

mod datasets_mentions;
mod differences;
mod first_model;
mod merge_forecast;
mod overrides;
mod promotion;
mod registry_mentions;
mod server_changes;
mod server_code;
mod snapshots;
mod sources;

pub use datasets_mentions::mentions_datasets_library;
pub use differences::test_changes::{
    EvaluationInRun, TestChanges, changed_test_helpers, test_changes,
};
pub use differences::{
    ChangedSource, RunInState, SourceOrigin, SourcePart, changed_files, changed_model_sources,
    changed_test_sources, model_stage, possible_data_changes, pull_request_params,
};
pub use first_model::check_first_model;
pub use merge_forecast::{MergeForecast, merge_forecast};
pub use promotion::gate_promotion;
pub use registry_mentions::mentions_registry;
pub use server_changes::{ServerChanges, gates_of, pipeline_to_record, server_changes};
pub use snapshots::{CodeSnapshots, NoSnapshots, SnapshotReader};
pub(crate) use sources::stage_sources;
pub use sources::{deploy_sources, gate_sources, gated_servers, server_setup};
