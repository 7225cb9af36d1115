//! The replicated state on top of Raft: read a view of it, propose commands, and watch for changes.
//!
//! Start at [`ReplicatedState`], the handle that the rest of the coordinator uses.

mod archive_overlay;
mod archive_record;
mod batcher;
mod clock_skew;
mod in_flight;
mod replicated_state;
mod state_machine;

pub use archive_overlay::ArchivedRunOverlay;
pub use archive_record::{ArchiveRecord, ArchiveWriteResult};
pub use clock_skew::{ClockReading, ClockSkewDetector, SKEW_MS_MAX, describe_skew};
pub use replicated_state::{ConsensusHandle, ProposalError, ReplicatedState};
pub use state_machine::consistency_check::{ConsistencySnapshots, state_digest};
pub use state_machine::{
    PublishedState, RaftStateMachine, StateView, encode_state, unsupported_version_message,
    write_state,
};
