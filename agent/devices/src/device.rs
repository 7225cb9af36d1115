//! What is known of a device.

use std::collections::BTreeMap;
use std::path::PathBuf;

use runyard_types::{ByteSize, TimestampMs, WorkerKey};
use serde::{Deserialize, Serialize};

/// A device of this host.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct DeviceInfo {
    /// The position in the driver's order; it may change at a reboot, the uuid does not.
    pub index: u32,
    /// `GPU-…` or `MIG-…` as the driver gives it, `SIM-…` for a simulated one.
    pub uuid: String,
    /// The driver's name of the model, or `simulated-gpu`.
    pub model: String,
    /// All memory of the device; absent where the driver does not tell.
    pub memory: Option<ByteSize>,
    /// No hardware is behind it.
    pub simulated: bool,
    /// The driver's version; absent for simulated devices.
    pub driver: Option<String>,
    /// The newest CUDA version that the driver can run, such as `12.4`.
    pub cuda: Option<String>,
    /// What its processors can do, such as `9.0`.
    pub compute_capability: Option<String>,
    /// The version of the program that is burnt into it.
    pub vbios: Option<String>,
    /// Its address on the PCI bus.
    pub pci: Option<String>,
    /// The NUMA node that it is nearest to.
    pub numa_node: Option<u32>,
    /// PCI addresses of what its NVLinks lead to: other devices, or switches.
    pub nvlink_peers: Vec<String>,
    /// What lies between it and each other device of the host but for these links, by that one's index and in the words of
    /// `nvidia-smi topo`.
    #[serde(default)]
    pub topology: BTreeMap<u32, String>,
    /// The uuid of the device of which it is a MIG instance.
    pub slice_of: Option<String>,
    /// It is in MIG mode: its instances are offered in its place.
    pub divided: bool,
    /// What a program has to open to use it, beside what all devices have in common. Empty where the driver does not tell.
    #[serde(default)]
    pub files: Vec<PathBuf>,
    /// The worker that has it, as the daemon said by `set_holder`.
    #[serde(skip)]
    pub held_by: Option<WorkerKey>,
    /// Whether it can be offered, by the rules of [`crate::health`].
    #[serde(skip)]
    pub health: HealthStatus,
    /// What its hardware shows, though it is offered: an operator has something to do about it. The words stay the same for as
    /// long as the sign does.
    #[serde(skip)]
    pub sign: Option<String>,
}

impl DeviceInfo {
    /// The uuid of the hardware behind it.
    pub(crate) fn hardware(&self) -> &str {
        self.slice_of.as_deref().unwrap_or(&self.uuid)
    }
}

/// Whether a device can be offered.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum HealthStatus {
    /// It is well.
    #[default]
    Ok,
    /// It can be offered, and an operator should know this.
    Warned(String),
    /// It is well, and somebody who is not ours has it.
    Busy(String),
    /// It can't be offered, for this reason.
    Faulty(String),
}

/// One reading of a device. A value that the driver does not support is absent.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct DeviceSample {
    pub uuid: String,
    pub at: TimestampMs,
    /// The share of the last sampling period in which a kernel ran, from 0 to 1.
    pub utilization_ratio: Option<f64>,
    /// The same of when its memory was read or written, and of its video encoder and decoder.
    pub memory_busy_ratio: Option<f64>,
    pub encoder_ratio: Option<f64>,
    pub decoder_ratio: Option<f64>,
    pub memory_used: Option<ByteSize>,
    /// Neither used nor free: its driver keeps it.
    pub memory_reserved: Option<ByteSize>,
    /// Of the chip, in degrees Celsius.
    pub temperature_celsius: Option<f64>,
    pub memory_celsius: Option<f64>,
    /// Of the board, in watts.
    pub power_watts: Option<f64>,
    /// What it may draw.
    pub power_limit_watts: Option<f64>,
    /// Since the driver was loaded, in joules.
    pub energy_joules: Option<f64>,
    /// Of the processors, in MHz.
    pub sm_clock_mhz: Option<u32>,
    /// Of the memory, in MHz.
    pub memory_clock_mhz: Option<u32>,
    /// Why its clocks are held down, in words; empty if they are not.
    pub slowed: Option<String>,
    /// Sent to the host and received from it since the driver was loaded.
    pub pcie_sent: Option<ByteSize>,
    pub pcie_received: Option<ByteSize>,
    /// What was sent again over the bus.
    pub pcie_replays: Option<u64>,
    /// NVLinks that are up.
    pub nvlinks: Option<u32>,
    /// Over all of them since the driver was loaded, without what the links themselves add.
    pub nvlink_sent: Option<ByteSize>,
    pub nvlink_received: Option<ByteSize>,
    /// Wrong checksums, what was sent again for them, and links that had to begin anew.
    pub nvlink_errors: Option<u64>,
    /// Memory errors since the driver was loaded.
    pub ecc_corrected: Option<u64>,
    pub ecc_uncorrected: Option<u64>,
    /// The same since it was made.
    pub ecc_corrected_ever: Option<u64>,
    pub ecc_uncorrected_ever: Option<u64>,
    /// Rows of memory that spare ones have replaced, and those of them that had errors which can't be corrected.
    pub rows_remapped: Option<u32>,
    pub rows_remapped_uncorrected: Option<u32>,
    /// A row is replaced with the next reset.
    pub remap_pending: Option<bool>,
    /// A row could not be replaced.
    pub remap_failed: Option<bool>,
    /// The newest XID error that counts; 0 if there is none, absent where the driver tells of none.
    pub last_xid: Option<u64>,
    /// How many there were of each since this agent began.
    pub xids: BTreeMap<u64, u64>,
    /// Those that compute on it; absent where the driver does not tell.
    pub processes: Option<Vec<DeviceProcess>>,
    /// Memory that no process has which the driver names.
    pub memory_unowned: Option<ByteSize>,
    /// Set when the device did not answer as a working one does; the values are then absent.
    pub fault: Option<String>,
}

/// A process that uses a device, be it ours or not.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceProcess {
    pub pid: u32,
    /// Absent where the driver does not tell, as inside containers.
    pub memory_used: Option<ByteSize>,
}
