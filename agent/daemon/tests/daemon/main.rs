//! Integration tests of the agent: real agent and shim processes against a scripted coordinator.

mod agent;
mod cache_scopes;
mod common;
mod container_engine;
mod directory_reuse;
mod exclusive;
mod hung_file_server;
mod joining;
mod mount_fingerprints;
mod pipes;
mod renewal;

runyard_testkit::kill_descendants_on_exit!();
