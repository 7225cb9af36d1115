//! Pins and fetches remote inputs from S3, HTTPS servers and the Hugging Face Hub.
//!
//! Pinning lists a source into a [`RemoteManifest`]. Fetching writes exactly the pinned content or
//! fails, and never writes outside its directory.

mod bucket;
mod bucket_listing;
mod client;
mod directory;
mod download;
mod error;
mod https;
mod hub;
mod listed_files;
mod local_copies;
mod manifest;
mod notices;
mod partial_file;
mod rate_limit;
mod saved_logins;
#[cfg(test)]
mod tests;
mod web;

pub use client::{ObjectChange, RemoteClient, is_source_variable, selected_files, variables_for};
pub use directory::{pin_directory, verify_directory};
pub use error::{RemoteError, RemoteErrorKind};
pub use listed_files::ListedFiles;
pub use local_copies::LocalCopies;
pub use manifest::{RemoteFile, RemoteManifest};
pub use saved_logins::hub_token_file;

#[cfg(test)]
runyard_testkit::kill_descendants_on_exit!();
