//! The only writer of model aliases and of what deployments serve.
//!
//! Every change, whether by a gate, a stage, a person or a rollback, asks [`policy`] first.
//! `alias_targets` then has the one function that writes an alias, and `revision` the one that sets
//! the serving revision. `settle` runs after each command, and ends the releases whose stages have
//! ended. `docs/reference/releases.md` states the rules.

mod age;
mod alarm;
mod alias;
mod alias_rollback;
mod alias_targets;
mod champion;
mod deploy;
mod evidence;
mod failed_tests;
mod follow;
mod gate;
mod gate_override;
mod history;
mod hold;
mod hotfix;
mod live;
mod migrate;
mod own_changes;
mod pin_effects;
mod pins;
mod policy;
mod promote;
mod publish;
mod replace;
mod replay;
mod replicas;
mod required_approval;
mod revision;
mod rollback;
mod rollback_target;
mod rolled_back_model;
mod rollout;
mod scale;
mod settle;
mod siblings;
mod skipped_revisions;
mod stage_model;
mod stage_release;
mod status;
mod supersede;
mod version_use;

use runyard_types::{DeploymentName, ProjectName};

pub use stage_model::StageModel;
pub use status::ReleaseStatus;

/// Identifies a deployment by project and name.
type DeploymentKey<'a> = (&'a ProjectName, &'a DeploymentName);
