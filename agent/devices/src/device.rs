//! Types that describe a device: static properties, health and telemetry samples.

use std::collections::BTreeMap;
use std::path::PathBuf;

use runyard_types::{ByteSize, TimestampMs, WorkerKey};
use serde::{Deserialize, Serialize};

/// A device on this host.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct DeviceInfo {
    /// The device's index in the driver's order. Unlike the UUID, it may change on reboot.
    pub index: u32,
    /// `GPU-…` or `MIG-…` as reported by the driver, or `SIM-…` for a simulated device.
    pub uuid: String,
    /// The model name reported by the driver, or `simulated-gpu`.
    pub model: String,
    /// Total device memory, if known. For a GPU without memory of its own, the host's.
    pub memory: Option<ByteSize>,
    /// Whether the device is simulated rather than real hardware.
    pub simulated: bool,
    /// The driver version. `None` for simulated devices.
    pub driver: Option<String>,
    /// The newest CUDA version that the driver supports, such as `12.4`.
    pub cuda: Option<String>,
    /// The CUDA compute capability, such as `9.0`.
    pub compute_capability: Option<String>,
    /// The VBIOS (firmware) version.
    pub vbios: Option<String>,
    /// The PCI bus address.
    pub pci: Option<String>,
    /// The nearest NUMA node.
    pub numa_node: Option<u32>,
    /// PCI addresses of the devices or switches connected by NVLink.
    pub nvlink_peers: Vec<String>,
    /// The connection to each other device on the host, ignoring NVLink. Keyed by device index, in
    /// the notation of `nvidia-smi topo`.
    #[serde(default)]
    pub topology: BTreeMap<u32, String>,
    /// For a MIG instance, the UUID of its parent device.
    #[serde(rename = "slice_of")]
    pub mig_parent: Option<String>,
    /// Whether the device is in MIG mode, in which case its instances are offered instead.
    #[serde(rename = "divided")]
    pub is_mig_enabled: bool,
    /// The device files that a process must open to use this device, besides those common to all
    /// devices. Empty if the driver does not report them.
    #[serde(default)]
    pub files: Vec<PathBuf>,
    /// The worker that holds the device, or the oldest of `shares`, as set by the daemon.
    #[serde(skip)]
    pub held_by: Option<WorkerKey>,
    /// The workers that hold a part of the device, oldest first.
    #[serde(skip)]
    pub shares: Vec<DeviceShare>,
    /// Whether the device can be offered, according to the rules in [`crate::health`].
    #[serde(skip)]
    pub health: HealthStatus,
    /// A hardware symptom that needs an operator's attention although the device is still offered.
    /// The text stays the same while the symptom persists.
    #[serde(skip)]
    pub symptom: Option<String>,
}

impl DeviceInfo {
    /// Returns whether `worker` holds the device or a part of it.
    pub fn is_held_by(&self, worker: &WorkerKey) -> bool {
        self.held_by.as_ref() == Some(worker)
            || self.shares.iter().any(|share| share.worker == *worker)
    }

    /// Returns the UUID of the physical device, which is the parent's for a MIG instance.
    pub(crate) fn physical_uuid(&self) -> &str {
        self.mig_parent.as_deref().unwrap_or(&self.uuid)
    }
}

/// The part of a device that one worker holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeviceShare {
    pub worker: WorkerKey,
    pub thousandths: u32,
    /// The device memory that the worker's processes use, if known.
    pub memory_used: Option<ByteSize>,
}

/// Whether a device can be offered for scheduling.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum HealthStatus {
    /// The device is healthy.
    #[default]
    Ok,
    /// The device can be offered, with a warning for the operator.
    Warned(String),
    /// The device is healthy but in use by a process outside Runyard.
    Busy(String),
    /// The device cannot be offered, for the given reason.
    Faulty(String),
}

/// One telemetry sample of a device. Values that the driver does not support are `None`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct DeviceSample {
    pub uuid: String,
    pub at: TimestampMs,
    /// The fraction of the last sampling period in which a kernel was running, from 0 to 1.
    pub utilization_ratio: Option<f64>,
    /// The fraction of the last sampling period in which device memory was read or written. The
    /// next two fields give the same ratio for the video encoder and decoder.
    pub memory_busy_ratio: Option<f64>,
    pub encoder_ratio: Option<f64>,
    pub decoder_ratio: Option<f64>,
    pub memory_used: Option<ByteSize>,
    /// Memory reserved by the driver, which is neither used nor free.
    pub memory_reserved: Option<ByteSize>,
    /// Chip temperature in degrees Celsius.
    pub temperature_celsius: Option<f64>,
    pub memory_celsius: Option<f64>,
    /// Board power draw in watts.
    pub power_watts: Option<f64>,
    /// Power limit in watts.
    pub power_limit_watts: Option<f64>,
    /// Energy consumed since the driver was loaded, in joules.
    pub energy_joules: Option<f64>,
    /// Streaming multiprocessor clock in MHz.
    pub sm_clock_mhz: Option<u32>,
    /// Memory clock in MHz.
    pub memory_clock_mhz: Option<u32>,
    /// Why the clocks are throttled, as text. Empty if they are not.
    #[serde(rename = "slowed")]
    pub throttle_reasons: Option<String>,
    /// A running total of the bytes sent to the host, which is too low if more than 4 GiB pass
    /// between two samples. `pcie_received` counts the other direction.
    pub pcie_sent: Option<ByteSize>,
    pub pcie_received: Option<ByteSize>,
    /// Number of PCIe retransmissions.
    pub pcie_replays: Option<u64>,
    /// Number of NVLinks that are up.
    pub nvlinks: Option<u32>,
    /// Payload bytes sent over all NVLinks since the driver was loaded, excluding protocol
    /// overhead.
    pub nvlink_sent: Option<ByteSize>,
    pub nvlink_received: Option<ByteSize>,
    /// Total of NVLink CRC errors, replays and link recoveries.
    pub nvlink_errors: Option<u64>,
    /// Corrected ECC memory errors since the driver was loaded.
    pub ecc_corrected: Option<u64>,
    pub ecc_uncorrected: Option<u64>,
    /// Corrected ECC memory errors over the device's lifetime.
    pub ecc_corrected_ever: Option<u64>,
    pub ecc_uncorrected_ever: Option<u64>,
    /// Memory rows remapped to spare rows. `rows_remapped_uncorrected` counts those remapped
    /// because of uncorrectable errors.
    pub rows_remapped: Option<u32>,
    pub rows_remapped_uncorrected: Option<u32>,
    /// Whether a row remapping is pending until the next reset.
    pub remap_pending: Option<bool>,
    /// Whether a row remapping has failed.
    pub remap_failed: Option<bool>,
    /// What the driver says that the device needs, as an `nvmlDeviceGpuRecoveryAction_t`. 0 means
    /// nothing.
    pub recovery_action: Option<u64>,
    /// Whether the driver keeps the device initialized while no process has it open.
    pub persistence_mode: Option<bool>,
    /// The most recent XID error that is still active, or 0 if there is none. `None` if the driver
    /// does not report XIDs.
    pub last_xid: Option<u64>,
    /// Number of occurrences of each XID since this agent started.
    pub xids: BTreeMap<u64, u64>,
    /// The compute processes on the device, if the driver reports them.
    pub processes: Option<Vec<DeviceProcess>>,
    /// Used memory that is not attributed to any process listed by the driver.
    pub memory_unowned: Option<ByteSize>,
    /// Set if the device did not respond like a working device. The other values are then `None`.
    pub fault: Option<String>,
}

/// A process that uses a device, whether or not Runyard started it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceProcess {
    pub pid: u32,
    /// `None` if the driver does not report it, as inside containers.
    pub memory_used: Option<ByteSize>,
    /// Whether the process also draws, like a browser or a desktop's compositor.
    #[serde(default)]
    pub is_graphics: bool,
}
