//! Upgrades from version 1 of the file format to version 2: warnings about faults that version 2
//! fixes, and the rewrite of a file with the list of what changes.

mod changes;
mod gpu_models;
mod rewrite;
mod warnings;

pub use changes::{ChangeTopic, StageChange};
pub use rewrite::{UpgradedFile, upgrade};
pub use warnings::version_1_warnings;
