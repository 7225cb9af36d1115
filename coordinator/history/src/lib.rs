//! Finished runs and past events: the archive in the blob store, and the read model that indexes runs and events for queries.
//!
//! [`lookup`] combines the two with the replicated state, so that a request can treat an archived run like a live one.
//! [`search`] filters runs by their parameters and metrics, and [`curves`] reads the series of those metrics.

pub mod archive;
pub mod context;
pub mod curves;
pub mod event_filter;
pub mod gate_results;
pub mod lookup;
pub mod read_model;
pub mod read_model_updater;
pub mod run_outcome;
pub mod run_summary;
pub mod run_trigger;
pub mod run_values;
pub mod search;
pub mod stage_approval;
