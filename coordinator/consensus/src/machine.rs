//! The trait for the replicated state machine.

use crate::error::{CannotApply, RestoreError};

/// Serializes a captured state. Runs on its own thread.
pub type SnapshotSerializer = Box<dyn FnOnce() -> Vec<u8> + Send>;

/// A deterministic state machine: the same entries in the same order produce the same state.
///
/// A single thread owns the machine. Readers see only the views that it publishes.
pub trait StateMachine: Send + 'static {
    /// The result returned to the proposer of a command.
    type Reply: Send + 'static;

    /// Checks whether this binary can apply the next committed entry. Called immediately before
    /// [`apply`](Self::apply). The result must depend only on the entry's bytes and the binary.
    ///
    /// # Errors
    ///
    /// Fails if the entry is not supported. The peer then stops before the entry, which stays in
    /// the log for a version that supports it.
    fn admit(&mut self, _index: u64, _data: &[u8]) -> Result<(), CannotApply> {
        Ok(())
    }

    /// Applies one committed entry. `index` increases with each call, not always by one. Must not
    /// fail or panic: a rejected command is expressed as a `Reply`.
    fn apply(&mut self, index: u64, data: &[u8]) -> Self::Reply;

    /// Called when all entries up to `index` are applied, just before their replies are sent.
    /// Publish a new view here, so that a caller who has a reply can see its effect.
    fn publish(&mut self, _index: u64) {}

    /// Captures the state in O(1), so that serializing it blocks no other work.
    fn snapshot(&self) -> SnapshotSerializer;

    /// Replaces the state with one produced by [`snapshot`](Self::snapshot), possibly on another
    /// peer. The checksum of `bytes` has already been verified.
    ///
    /// # Errors
    ///
    /// Fails if this binary does not support the snapshot's version.
    fn restore(&mut self, bytes: &[u8]) -> Result<(), RestoreError>;
}
