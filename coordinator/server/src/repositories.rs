//! What the API, the poller and the outbox share about connected repositories.

pub(crate) mod access;
pub(crate) mod monitor;
pub(crate) mod problem;
