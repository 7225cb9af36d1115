//! Devices of a host: NVML, simulated devices, telemetry, health.
//!
//! The driver's library is called in a process of its own ([`dispatch`]), because it may hang or crash;
//! [`DeviceManager`] asks it once a second and says what became of it. What follows from a device's signs stands in
//! one table, [`health::RULES`].
//!
//! Invariant: a value that the driver does not give is absent, never a number that stands for
//! "unknown"; a simulated device says so in its model, its uuid and a flag.

mod check;
mod cuda;
mod device;
mod device_files;
mod devices;
mod driver;
pub mod health;
mod health_rules;
mod helper;
mod kernel_log;
mod legacy_nvml;
mod monitor;
mod nvml;
mod nvml_fields;
mod occupancy;
mod pci;
mod registry;
mod self_test;
mod simulated;
mod usage;
mod utilization;

pub use check::DeviceCheck;
pub use device::{DeviceInfo, DeviceProcess, DeviceSample, HealthStatus};
pub use devices::{
    CUDA_LIB_VARIABLE, DeviceManager, DevicesConfig, DevicesError, FIRST_POLL_TIMEOUT,
    NVML_LIB_VARIABLE,
};
pub use helper::dispatch;
pub use kernel_log::DeviceErrorCount;
pub use usage::{DeviceUse, WorkerDeviceUsage};
pub use utilization::UtilizationWindow;
