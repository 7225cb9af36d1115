//! Decisions about the built-in stages that pin, verify, fetch and check inputs, and about the
//! inputs that they prepare.

mod consumers;
mod credentials;
mod inputs;
mod objects;
mod references;
mod steps;
#[cfg(test)]
mod tests;

pub use consumers::StageOutlooks;
pub use credentials::is_credential_of;
pub(crate) use credentials::{bucket_credentials, credential_names, has_same_credentials};
pub use inputs::listed_bytes;
pub(crate) use inputs::{commit_variables, hub_snapshot, prepared_source, unprepared_reason};
pub use objects::pinned_objects;
pub use references::add_drift_references;
pub(crate) use references::remove_drift_checks;
pub use steps::{
    PreparationReadiness, PreparationWork, preparation_readiness, reason_not_to_run,
    restore_recorded_results, task_with_same_fetch,
};
