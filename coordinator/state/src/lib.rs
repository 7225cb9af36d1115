//! The replicated state: commands, entities and `apply`.
//!
//! Invariant: `apply` is a pure function of the log. It reads no clock, file, archive or random source,
//! and iterates in key order only, so that the same log gives the same state on every peer.

mod anew;
mod apply;
mod command;
mod compact;
pub mod entity;
mod event;
mod held;
mod invariants;
mod refusal;
mod seldom;
mod stamp;
mod state;
mod version;

pub use apply::{CHAIN_MAX, SECRETS_MAX};
pub use command::*;
pub use event::{Event, EventKind, EventNumber};
pub use held::{Held, Owner, Shape};
pub use invariants::{Violation, check_invariants};
pub use refusal::Refusal;
pub use seldom::{Plain, Seldom, Values};
pub use stamp::{Clock, Stamp};
pub use state::{Applied, Limits, Reply, RunRef, StageRef, State};
pub use version::STATE_VERSION;
