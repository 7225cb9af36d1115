//! The threads around the core: one for the WAL, one for the state machine and one for the Raft
//! clock. They communicate through queues and share nothing else. The core never blocks and is
//! stepped by whichever thread has input for it.

mod apply_thread;
mod combiner;
mod driver;
mod handle;
mod helper;
mod inbox;
mod log_thread;
mod pending;
mod status;

pub use handle::{RaftHandle, RaftInputSender, start};
pub use pending::{ChangeCallback, ProposeCallback, ReadCallback};
pub use status::RaftStatus;
