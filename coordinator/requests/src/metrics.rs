//! The counts of events and of deployments' traffic that `/metrics` reports.

pub(crate) mod collection;
pub mod counters;
pub mod traffic;

/// The metrics path, which each coordinator serves itself rather than forwarding to the leader.
pub const METRICS_PATH: &str = "/metrics";
