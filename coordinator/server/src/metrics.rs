//! The event counters that `/metrics` reports.

pub(crate) mod collection;
pub(crate) mod counters;

/// The metrics path, which each coordinator serves itself rather than forwarding to the leader.
pub(crate) const METRICS_PATH: &str = "/metrics";
