//! Integration tests of the consensus crate, on simulated and real disks.

mod background_io;
mod cluster_threads;
mod common;
mod corruption;
mod crash;
mod elections;
mod idle_cluster;
mod idle_single_peer;
mod kill;
mod membership;
mod recovery;
mod replication;
mod single_peer_threads;

runyard_testkit::kill_descendants_on_exit!();
