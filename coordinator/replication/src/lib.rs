//! The replicated state on top of Raft: read a view of it, propose commands, and watch for changes.
//!
//! Start at [`Truth`], the handle that the rest of the coordinator uses.

mod archive_overlay;
mod archive_record;
mod batcher;
mod clock_skew;
mod disk_reserve;
mod replicated_state;
mod state_machine;

pub use archive_overlay::Past;
pub use archive_record::{Part, Written};
pub use clock_skew::{Clocks, Now, OFF_MS_MAX, describe_skew};
pub use replicated_state::{Consensus, Denied, Truth};
pub use state_machine::consistency_check::{Marks, state_digest};
pub use state_machine::{Machine, Published, View, encode_state, too_new, write_state};
