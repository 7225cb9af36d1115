//! Makes the next version of a captured dataset. The leader writes a [`CaptureJob`], and an agent
//! passes it to [`next_version()`].
//!
//! Invariant: a job only adds chunks to the store, so it can be repeated or abandoned at any point.

mod job;
mod next_version;
mod pending;
mod stored_files;
#[cfg(test)]
mod tests;
mod version_files;

pub use job::{CaptureJob, JobOutcome, Segment, StoredLabels, StoredRows, WaitingFeedback};
pub use next_version::{SKIP_REASONS, next_version};
pub use stored_files::ChunkStore;
