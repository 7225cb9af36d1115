//! GPU discovery, telemetry and health for one host, using NVML or simulated devices.
//!
//! The driver library may hang or crash, so it is called in a separate helper process
//! ([`dispatch`]). [`DeviceManager`] polls the helper once a second and exposes the results. One
//! table, [`health::RULES`], defines the response to each symptom.
//!
//! Invariant: a value that the driver does not report is `None`, never a sentinel number. A
//! simulated device is identified as such by its model, its UUID and a flag.

mod check;
mod clock;
mod cuda;
mod device;
mod device_files;
mod devices;
mod dispatch;
mod driver;
pub mod health;
mod health_rules;
mod helper;
mod holders;
mod kernel_log;
mod legacy_nvml;
mod monitor;
mod monitor_event;
mod monitor_state;
mod nvml;
mod nvml_fields;
mod occupancy;
mod pci;
mod policy;
mod registry;
mod selection;
mod self_test;
mod simulated;
mod usage;
mod utilization;
mod wrapping_counter;

pub use check::DeviceCheck;
pub use device::{DeviceInfo, DeviceProcess, DeviceSample, DeviceShare, HealthStatus};
pub use devices::{
    CUDA_LIB_VARIABLE, DeviceManager, DevicesConfig, DevicesError, FIRST_POLL_TIMEOUT,
    NVML_LIB_VARIABLE,
};
pub use dispatch::dispatch;
pub use holders::SharedDeviceReading;
pub use kernel_log::DeviceErrorCount;
pub use policy::GpuPolicy;
pub use selection::GpuSelection;
pub use usage::{DeviceUse, WorkerDeviceUsage};
pub use utilization::UtilizationWindow;
