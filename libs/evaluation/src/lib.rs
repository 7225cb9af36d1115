//! Parses stage metrics and results files, and computes the statistics for gates and canaries. The
//! crate is pure.
//!
//! Invariant: nothing here depends on a clock, file, network, random source or hash order. The same
//! inputs and seed give the same bytes.

mod describe;
pub mod gate;
pub mod metrics;
pub mod results;
mod set_metrics;
pub mod stats;
pub mod watch;
