//! The only writer of model aliases and of what deployments serve.
//!
//! Every change, whether by a gate, a stage, a person or a rollback, asks [`policy`] first.
//! `aliases`, `rollouts` and `rollbacks` carry it out, and `history` records it. `settle` runs after
//! each command, and ends the releases whose stages have ended. `legacy` has what only older
//! versions need. `docs/reference/releases.md` states the rules.

mod aliases;
mod history;
mod legacy;
mod policy;
mod rollbacks;
mod rollouts;
mod settle;
mod status;
mod version_use;

use runyard_types::{DeploymentName, ProjectName};

pub use policy::{ServedRelease, ServedRole, StageModel};
pub use rollbacks::ReleaseSubject;
pub use status::ReleaseStatus;

/// Identifies a deployment by project and name.
type DeploymentKey<'a> = (&'a ProjectName, &'a DeploymentName);
