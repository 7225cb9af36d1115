//! The gRPC services for users, by subject. A `view` module converts the state's entities to response messages.

mod admin;
pub(crate) mod datasets;
mod dependents;
pub(crate) mod experiments;
pub(crate) mod fleet;
mod login_codes;
pub(crate) mod models;
mod nodes;
pub(crate) mod pipelines;
mod pools;
pub(crate) mod provenance;
mod queue;
mod quotas;
pub(crate) mod repositories;
pub(crate) mod runs;
mod secrets;
mod sso;
pub(crate) mod storage;
pub(crate) mod sweeps;
mod usage;
mod users;
mod version_pages;
pub(crate) mod workers;
