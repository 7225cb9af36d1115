//! What the API, the poller and the outbox share about connected repositories.

pub mod access;
pub mod monitor;
pub mod problem;
