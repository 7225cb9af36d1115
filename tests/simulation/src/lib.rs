//! Deterministic simulation of a whole cluster on one thread.
//!
//! The product's own state machine, leader's loops, scheduler, consensus cores and agent cores run over simulated clocks, disks
//! and processes, and a simulated network. One seed gives one history: the same on every machine, to the last step.
//!
//! Invariant: nothing here reads a clock, a file or a random source but the seed's.

mod admin_actions;
mod agent;
mod aliases;
mod checkpoints;
mod client;
mod clock;
mod coordinator_host;
mod corruption;
mod deployments;
mod effects;
mod fault_kind;
mod faults;
mod gateway;
mod history;
mod invariants;
mod leader;
mod network;
mod node;
mod operator;
mod pipelines;
pub mod planted;
mod raft_invariants;
mod random;
mod reconcile;
mod recovery;
mod replace;
mod reports;
mod secrets;
mod server;
mod shrink;
mod state_machine;
mod summary;
mod upgrade;
mod wire;
mod world;

pub use fault_kind::{FaultKind, FaultKinds};
pub use shrink::shorten;
pub use summary::{InvariantViolation, SimOptions, SimSummary};
pub use world::run;
