//! The states that messages carry as strings, and their names.
//!
//! A newer coordinator may send a name that `parse` does not know. Print the message's own string,
//! and parse it only to decide something. Match without `_`, so that the compiler finds every
//! decision that a new state affects.

mod attempts;
mod cluster;
mod named_enum;
mod releases;
mod runs;
#[cfg(test)]
mod tests;

pub use attempts::{AttemptOutcome, AttemptState, Cause, HangState, LogState, WorkerStatus};
pub use cluster::{
    AuditResult, DiskStatus, EligibilityStatus, GONE, HEALTHY, Liveness, MaintenanceState,
    NodeUpgradeState, PeerRole, UpgradeState, is_healthy,
};
pub use releases::{
    AlarmKind, DeploymentHealth, GateStatus, GateVerdict, ReleaseState, RemovalState,
    ReplayOutcome, ReproductionVerdict, RevisionState, VersionStatus,
};
pub use runs::{
    ApprovalState, FiringState, QueueStatus, ReasonKind, RunOutcome, RunState, TaskStatus,
    TrialStatus,
};
