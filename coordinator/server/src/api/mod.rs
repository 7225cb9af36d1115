//! The gRPC services for users, by subject. A `view` module converts the state's entities to response messages.

mod admin;
pub(crate) mod fleet;
pub(crate) mod models;
mod names;
mod nodes;
mod queue;
mod quotas;
pub(crate) mod repositories;
pub(crate) mod runs;
mod secrets;
pub(crate) mod sweeps;
mod usage;
mod users;
pub(crate) mod workers;
