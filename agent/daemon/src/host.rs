//! Thin wrappers over the operating system. They depend on no other part of the agent.

pub(crate) mod async_fd;
mod disk_space;
mod fsync;
mod interfaces;
mod memory;

pub(crate) use async_fd::register_readable;
pub(crate) use disk_space::{DiskUsage, file_system_device, free_bytes, used_bytes};
pub(crate) use fsync::sync;
pub use fsync::{SyncFile, SyncScope};
pub(crate) use interfaces::{interface_with_address, interfaces};
pub use memory::host_memory_bytes;
