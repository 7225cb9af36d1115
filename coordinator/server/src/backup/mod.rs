//! Copies of the state, and groups that begin anew: from one, or from what the last coordinator has.
//!
//! Invariant: the authority's key leaves a coordinator's directory sealed only, but to a peer that joins; what seals it
//! is never in a backup.

mod anew;
mod check;
mod due;
mod error;
mod file;
mod folder;
mod header;
mod keeper;
mod key;
mod save;

pub use anew::{Authority, Recovered, Recovery, Restored, recover, restore};
pub use check::{FoundBlobs, Verified, inspect, verify};
pub use error::BackupError;
pub use file::check_whole;
pub use folder::{Listed, backups_of, list};
pub use header::{StoreSummary, Summary};

pub(crate) use anew::clear_unfinished;
pub(crate) use folder::list_in_store;
pub(crate) use keeper::keep;
pub use key::SealingKey;
pub(crate) use save::{save, write};

#[cfg(test)]
mod lost;
#[cfg(test)]
mod tests;
