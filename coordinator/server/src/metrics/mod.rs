//! The event counters and latency histograms that `/metrics` reports.

pub(crate) mod counters;
mod latency;

/// What each coordinator tells of itself, whoever leads.
pub(crate) const METRICS: &str = "/metrics";
