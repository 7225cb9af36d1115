//! Checks whether what concurrent clients were told can have happened in one order.
//!
//! Clients write a [`History`] with a [`Recorder`] while they use a group; [`History::check`] then looks for an
//! order of all operations, each at one moment between its call and its answer, in which one peer alone could
//! have given the same answers. If there is none, the [`HistoryReport`] shows what can't be reconciled.
//!
//! Below that lies a checker for any [`SequentialModel`]: [`check`].
//!
//! Invariant: nothing here knows the product but by the names of its operations, and no answer is a guess. What
//! can't be decided in time is said to be so.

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
