//! Tests that run the deterministic simulation.

#[cfg(feature = "planted-bugs")]
mod planted;
mod regressions;
mod seeds;
mod turns;
