//! The release workload: a team that pushes commits, adds data, approves, overrides and rolls back.
//!
//! It has one model, which gates promote to one alias, and up to three deployments.

pub(crate) mod approvers;
pub(crate) mod developers;
pub(crate) mod interventions;
pub(crate) mod pipelines;
pub(crate) mod poller;
pub(crate) mod repository;

use std::fmt::Debug;
use std::str::FromStr;

pub(crate) const MODEL: &str = "digits";
/// The alias to which the gates promote.
pub(crate) const CHAMPION: &str = "champion";
/// The model to which `register:` adds every result of training.
pub(crate) const REGISTERED_MODEL: &str = "trained";
/// The deployment of the stage `production`.
pub(crate) const PRODUCTION: &str = "digits";
/// A second production deployment, and its stage.
pub(crate) const REGION: &str = "region";
pub(crate) const DATASET: &str = "rows";
/// The user who approves, overrides and rolls back.
pub(crate) const ADMIN: &str = "ops";
/// The user who submits releases without a push, whatever their current role.
pub(crate) const DEVELOPER: &str = "bob";

/// Parses one of the simulation's own names.
pub(crate) fn name<T: FromStr<Err: Debug>>(text: &str) -> T {
    text.parse().expect("our own names are valid")
}
