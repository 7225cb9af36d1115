//! Turns agents' reports into commands.

pub mod checkpoints;
pub mod convert;
pub mod delay;
pub mod devices;
pub(crate) mod exit;
#[cfg(test)]
mod fake_leader;
mod finish;
mod first_failure;
mod gang_parts;
pub(crate) mod idle;
pub mod ingest;
pub mod kept_files;
mod node_faults;
pub mod orphans;
mod outputs;
mod pending_reads;
mod reads;
pub mod rejected_outputs;
mod size_limits;
