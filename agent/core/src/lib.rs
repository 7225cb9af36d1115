//! The agent's decision logic: a state machine without I/O, clock or async runtime.
//!
//! [`AgentCore::step`] takes one [`CoreInput`] and returns the [`CoreEffect`]s to execute. The caller executes
//! them in order and passes their results back as further inputs. Any input may arrive twice or
//! late. `runyard-daemon` drives the state machine in production, the simulation in tests.
//!
//! The leader sends the node a desired set: the workers to run, and a tombstone (an order to stop)
//! for each worker to stop.
//!
//! Invariant: a worker stops only because a tombstone names it, or by itself. Its absence from a
//! desired set never stops it.

mod convert;
mod lease;
mod message;
mod state;
mod step;
#[cfg(test)]
mod tests;

pub use convert::{DecodedDesiredSet, outcome_from_wire, parse_desired_set, write_status};
pub use message::{
    CoreEffect, CoreInput, DesiredSet, DesiredSetVersion, DesiredWorker, RecoveredStep,
    RecoveredWorker, ReportedPhase, Tombstone, WorkerStatus,
};
pub use state::AgentCore;
