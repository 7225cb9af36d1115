//! Integration tests of a running coordinator, with agents that the tests script.

mod cloned_agents;
mod common;
mod coordinator;
mod floods;
mod gangs;
mod grants;
mod health;
mod idempotency;
mod join_tokens;
mod lost_logs;
mod newer_log;
mod older_release;
mod other_version;
mod read_model;
mod renewal;
mod repeated_hello;
mod revocation;
mod roles;
mod size_limits;
mod superseded;
mod sweeps;
mod unknown_agents;
mod unreachable_blobs;
mod unreadable_store;

runyard_testkit::kill_descendants_on_exit!();
