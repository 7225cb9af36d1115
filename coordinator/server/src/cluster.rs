//! Coordinators among themselves: Raft messages and snapshots, membership, and forwarding requests to the leader.
//!
//! Invariant: only the leader has agent sessions, runs controllers and writes blobs. Any coordinator accepts any request;
//! a follower forwards what it cannot answer itself.

pub(crate) mod admin;
pub(crate) mod announce;
pub(crate) mod authority_updates;
pub(crate) mod blob_follower;
pub(crate) mod blob_migration;
pub(crate) mod certificate_renewal;
pub(crate) mod certificates;
pub(crate) mod client_drain;
mod clock_gossip;
pub(crate) mod collection_hold;
pub(crate) mod consistency_check;
pub(crate) mod context;
pub(crate) mod expiry;
pub(crate) mod follower_reads;
mod forward;
mod forwarded_caller;
pub(crate) mod handshake;
mod health;
pub(crate) mod join;
pub(crate) mod leader_eligibility;
pub(crate) mod membership;
pub(crate) mod raft_transport;
mod removed_members;
mod rollback_detection;
pub(crate) mod router;
mod scoped_response;
pub(crate) mod service;
mod snapshots;
#[cfg(test)]
mod testing;
pub(crate) mod versions;
