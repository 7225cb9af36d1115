//! Tests that run the deterministic simulation.

mod planted;
mod regressions;
mod seeds;
