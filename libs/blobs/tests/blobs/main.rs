//! Integration tests of the blob store and its client.

mod common;
mod corruption;
mod direct_transfers;
mod large_versions;
mod links;
mod local_fast_path;
mod node_cache;
mod shared_store;
mod store;
mod transfer;

runyard_testkit::kill_descendants_on_exit!();
