//! Support for cgroup v1, v2 and hybrid hosts: resource limits, accounting, and killing stray
//! processes.
//!
//! The agent detects once which controllers are writable ([`CgroupLayout`]) and plans each worker's
//! directories. The shim creates, populates, reads and removes them (`WorkerCgroups`).

mod cpu_weight;
mod group;
mod layout;

pub(crate) use group::{WorkerCgroups, enforces_pid_limit, errno_name};
pub use layout::{CgroupHierarchy, CgroupLayout};

/// Returns the name of a worker's cgroup directory below the agent's own cgroup.
pub(crate) fn directory_name(worker_uid: &str) -> String {
    format!("runyard-{worker_uid}")
}
