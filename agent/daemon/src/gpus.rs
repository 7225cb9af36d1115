//! The node's GPUs: their description for the coordinator, and self-tests between jobs.

mod checks;
mod inventory;

pub(crate) use checks::{check_after_work, check_idle_devices};
pub(crate) use inventory::inventory;
