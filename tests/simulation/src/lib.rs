//! Deterministic simulation of a whole cluster on one thread.
//!
//! The real state machine, leader loops, scheduler, consensus cores and agent cores run on
//! simulated clocks, disks, processes and network. A seed determines one history, identical in
//! every step on every machine.
//!
//! Invariant: nothing here reads a real clock, a file, or any randomness other than the seed's.

mod admin_actions;
mod agent;
mod checkpoints;
mod client;
mod clock;
mod command_coverage;
mod coordinator_host;
mod corruption;
mod effects;
mod fault_kind;
mod faults;
mod gateway;
mod gpu_shares;
mod history;
mod housekeeping;
mod invariants;
mod leader;
mod logins;
mod network;
mod node;
mod old_leader;
mod operator;
mod oracle;
mod pipelines;
pub mod planted;
mod raft_invariants;
mod random;
mod reconcile;
mod recovery;
mod releases;
mod replace;
mod reports;
mod research_pipelines;
mod researchers;
mod secrets;
mod server;
mod shrink;
mod state_machine;
mod summary;
mod sweeps;
mod traffic;
mod trial;
pub mod turns;
mod upgrade;
mod wire;
mod world;

pub use admin_actions::has_releases;
pub use command_coverage::{CommandCounts, NOT_GENERATED};
pub use fault_kind::{FaultKind, FaultKinds};
pub use shrink::shorten;
pub use summary::{InvariantViolation, ReleaseCounts, ResearchCounts, SimOptions, SimSummary};
pub use traffic::has_traffic;
pub use world::run;
