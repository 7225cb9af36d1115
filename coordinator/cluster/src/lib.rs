//! Coordinators among themselves: Raft messages and snapshots, membership, and forwarding requests to the leader.
//!
//! Invariant: only the leader has agent sessions, runs controllers and writes blobs. Any coordinator accepts any request;
//! a follower forwards what it cannot answer itself.

pub mod admin;
pub mod announce;
pub mod authority_updates;
pub mod blob_follower;
pub mod blob_migration;
pub mod blob_migration_state;
pub mod certificate_renewal;
pub mod certificates;
pub mod client_drain;
mod clock_gossip;
pub mod collection_hold;
pub mod consistency_check;
pub mod context;
pub mod expiry;
pub mod follower_reads;
mod forward;
mod forwarded_caller;
pub mod handshake;
mod health;
pub mod join;
pub mod leader_eligibility;
pub mod local_health;
pub mod membership;
pub mod raft_transport;
pub mod raise;
pub mod raise_wait;
mod removed_members;
mod rollback_detection;
pub mod router;
mod scoped_response;
pub mod service;
#[cfg(test)]
mod testing;
pub mod versions;
