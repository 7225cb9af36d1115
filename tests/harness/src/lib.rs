//! Starts real clusters of processes for tests, on free ports, in a temporary directory.
//!
//! The supervisor is the one of `runyard dev`, taken in by its path, so that tests go through what
//! people run. A test names the binary: `Cluster::builder(env!("CARGO_BIN_EXE_runyard"))`.
//!
//! Invariant: nothing here knows the product but by its command line, its files and its services;
//! and whatever becomes of a test, no process of it stays behind.

#[path = "../../../cli/src/commands/dev/cluster/mod.rs"]
#[expect(dead_code, unused_imports, reason = "`dev` and `demo` use more of it than tests do")]
mod cluster;

mod apart;
mod browser;
mod builder;
mod cli;
mod clock;
mod dev;
mod dice;
mod disk;
mod fleet;
mod group;
mod hold;
mod host_lock;
mod hosts;
mod http;
mod judged;
mod network;
mod power;
mod processes;
mod running;
mod wait;

pub use browser::Browser;
pub use builder::Builder;
pub use cli::{Said, write_files};
pub use clock::Clocks;
pub use dev::{Dev, Home};
pub use dice::Dice;
pub use disk::{Disk, Disks, with_disks};
pub use fleet::{Fleet, unheard};
pub use group::{Caller, Group, Surroundings};
pub use hold::Hold;
pub use host_lock::{ExclusiveHost, exclusive_host};
pub use hosts::with_hosts;
pub use http::{http_ask, http_get};
pub use judged::{SERVED, judged, judged_rows};
pub use network::{Network, Way, with_network};
pub use power::OnMains;
pub use processes::{Begun, Sweep, processes_of, program_copy, wait_none_left};
pub use running::Cluster;
pub use runyard_testkit::{skip, skip_without};
pub use wait::{patient, wait_for};

/// The coordinator's name among the processes.
pub const COORDINATOR: &str = cluster::COORDINATOR;
