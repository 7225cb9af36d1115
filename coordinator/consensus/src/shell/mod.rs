//! Threads around the core: one for the log, one for the state machine, one for raft's clock. The core itself never blocks,
//! and is stepped by whoever has something for it. They talk through queues and share nothing else.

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
