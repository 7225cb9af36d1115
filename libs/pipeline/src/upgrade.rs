//! Upgrades to a newer version of the file format: warnings about faults of version 1, and the rewrite
//! of a file with the list of what changes.

mod changes;
mod gpu_models;
mod rewrite;
mod warnings;

pub use changes::{ChangeTopic, StageChange};
pub use rewrite::{UpgradedFile, upgrade, upgrade_to};
pub use warnings::version_1_warnings;
