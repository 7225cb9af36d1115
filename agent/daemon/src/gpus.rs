//! The node's GPUs: their description for the coordinator, and self-tests between jobs.

mod checks;
mod inventory;
pub(crate) mod policy_file;

pub(crate) use checks::{check_idle_devices, self_test_released_devices};
pub(crate) use inventory::inventory;
