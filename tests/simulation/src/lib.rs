//! Deterministic simulation of a whole cluster on one thread.
//!
//! The product's own state machine, leader's loops, scheduler, consensus cores and agent cores run over simulated clocks, disks
//! and processes, and a simulated network. One seed gives one history: the same on every machine, to the last step.
//!
//! Invariant: nothing here reads a clock, a file or a random source but the seed's.

mod agent;
mod aliases;
mod anew;
mod checkpoints;
mod client;
mod clock;
mod deeds;
mod deployments;
mod faults;
mod gateway;
mod history;
mod kind;
mod laws;
mod leader;
mod machine;
mod network;
mod node;
mod operator;
mod people;
mod pipelines;
pub mod planted;
mod random;
mod reconcile;
mod replace;
mod rot;
mod seat;
mod secrets;
mod server;
mod shorten;
mod summary;
mod told;
mod upgrade;
mod wire;
mod witness;
mod world;

pub use kind::{Kind, Kinds};
pub use shorten::shorten;
pub use summary::{Broken, Options, Summary};
pub use world::run;
