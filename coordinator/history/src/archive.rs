//! The archive: finished runs and events that were moved out of the replicated state, stored as one
//! log per project in the blob store.
//!
//! Invariant: archived records are immutable and keep their log offsets; deleting one leaves a gap.
//! The state references the newest manifest, and each manifest references the previous one.

pub mod format;
pub mod read;
pub mod replicas;
pub mod rewrite;
pub mod scan;
#[cfg(test)]
mod tests;
pub mod write;
