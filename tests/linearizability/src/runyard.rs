//! Sequential models of Runyard's objects, and the partitioning of a history by object.

mod alias;
mod numbers;
mod objects;
mod run;

pub use alias::{AliasCall, AliasModel, AliasResponse, AliasState};
pub use numbers::{AssignRunNumber, RunNumberModel};
pub(crate) use objects::objects;
pub use run::{RunCall, RunModel, RunResponse, RunState, SubmittedRun};
