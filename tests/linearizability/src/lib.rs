//! A linearizability checker for histories of concurrent clients.
//!
//! Clients record a [`History`] with a [`Recorder`] while they use a cluster. [`History::check`]
//! then searches for a sequential order of all operations, each taking effect between its
//! invocation and its response, in which a single node could have given the same responses. If
//! there is none, the [`HistoryReport`] shows the conflicting operations.
//!
//! The underlying checker, [`check`], works with any [`SequentialModel`].
//!
//! Invariant: this crate knows the product only by the names of its operations, and never guesses a
//! verdict. Anything undecided within the time limit is reported as such.

mod check;
mod explain;
mod file;
mod history;
mod model;
mod recorder;
mod report;
pub mod runyard;
mod search;
mod table;
mod visited;

pub use check::{CheckLimits, Verdict, check};
pub use explain::Counterexample;
pub use file::ReadError;
pub use history::{Call, CallOutcome, CallResponse, History, HistoryEvent};
pub use model::{Operation, SequentialModel};
pub use recorder::{PendingCall, Recorder};
pub use report::HistoryReport;
