//! The finished past: runs and events that left the replicated state, as a log of each project in the blob store.
//!
//! Invariant: what is here never changes, and keeps its offset in the log. What was deleted leaves a gap. The state names
//! the newest part, each part the one before it.

pub mod format;
pub mod read;
pub mod replicas;
pub mod rewrite;
#[cfg(test)]
mod tests;
pub mod write;
