//! Workers that share a GPU: their variables, the device memory that each uses, and stopping the
//! worker that exceeds its share.
//!
//! Invariant: only memory that is attributed to a worker's own processes counts against it. If the
//! attribution is uncertain, no worker is stopped.

mod monitor;
mod outcome;
mod variables;

pub(super) use monitor::describe_own_leftovers;
pub(crate) use monitor::watch_gpu_shares;
pub(super) use outcome::{adjust_outcome, unchecked_warning};
pub(super) use variables::variables;
