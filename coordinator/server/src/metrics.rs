//! The counts of events and of deployments' traffic that `/metrics` reports.

pub(crate) mod collection;
pub(crate) mod counters;
pub(crate) mod traffic;

/// The metrics path, which each coordinator serves itself rather than forwarding to the leader.
pub(crate) const METRICS_PATH: &str = "/metrics";
