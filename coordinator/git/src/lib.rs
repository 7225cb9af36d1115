//! Reads remote repositories with the system's git, version 2.31 or newer.
//!
//! [`Mirror`] lists a server's refs, caches its commits in a bare repository, and checks them out
//! with submodules and LFS files. A repository's content is untrusted: it cannot make git run a
//! command, read the coordinator's disk, or send the credential to another host.

mod checkout;
mod diagnosis;
mod disk;
mod error;
mod fetch;
mod history;
mod lfs;
mod lfs_cache;
mod merge;
mod mirror;
mod names;
mod process;
mod prune;
mod remote;
mod selection;
mod store;
mod submodule;
mod tree;
mod url;
mod work_tree;

pub use checkout::Checkout;
pub use error::GitError;
pub use fetch::RemoteRefs;
pub use history::Commit;
pub use merge::MergeOutcome;
pub use mirror::{Limits, Mirror};
pub use remote::Remote;
pub use url::{UrlKind, check_url};

#[cfg(test)]
runyard_testkit::kill_descendants_on_exit!();
