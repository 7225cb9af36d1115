//! Integration tests of the linearizability checker.

mod all_orders;
mod command;
mod dice;
mod known_bad;
mod long;
mod picture;
mod workload;
