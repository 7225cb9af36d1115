//! Scenarios, in which a test describes the fake driver and its devices.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use serde::{Deserialize, Serialize};

/// Environment variable that holds the path of a [`DriverScenario`] file.
pub const SCENE_VARIABLE: &str = "RUNYARD_FAKE_DRIVER";

/// Inode and modification time, used to detect that a file was replaced.
type FileStamp = (u64, i64, i64);

/// The current state of the driver and its devices.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DriverScenario {
    /// The kernel module is not loaded.
    pub unloaded: bool,
    /// The driver is older than 510 and supports only the older versions of some calls.
    pub older: bool,
    /// A fault that affects every call.
    pub trouble: Option<DriverFault>,
    pub gpus: Vec<FakeGpu>,
    /// XID errors in chronological order. A listener receives only those added after it registers.
    pub xids: Vec<XidEvent>,
}

/// A fault in a driver call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DriverFault {
    /// The call does not return.
    Hangs,
    /// The calling process aborts.
    Crashes,
}

/// A fake GPU. Properties that are `None` are reported as unsupported.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct FakeGpu {
    pub uuid: String,
    pub name: String,
    /// The `N` in `/dev/nvidiaN`.
    pub minor: Option<u32>,
    /// PCI bus number.
    pub bus: u32,
    pub memory_bytes: Option<u64>,
    pub memory_used_bytes: u64,
    /// The GPU has fallen off the bus: queries and event waits report it as lost.
    pub lost: bool,
    /// Major and minor version.
    pub compute_capability: Option<[i32; 2]>,
    pub utilization_percent: Option<u32>,
    pub celsius: Option<u32>,
    pub memory_celsius: Option<u32>,
    pub milliwatts: Option<u32>,
    /// Power limit.
    pub milliwatts_max: Option<u32>,
    /// Energy used since the driver was loaded.
    pub millijoules: Option<u64>,
    pub sm_mhz: Option<u32>,
    pub memory_mhz: Option<u32>,
    /// NVML's bitmask of throttle reasons.
    pub slowed: Option<u64>,
    /// Bytes sent to the host and received from it.
    pub pcie_bytes: Option<[u64; 2]>,
    /// Corrected and uncorrected memory errors since the driver was loaded.
    pub ecc_errors: Option<[u64; 2]>,
    pub remapped: Option<RemappedRows>,
    /// PCI bus of the peer on each NVLink.
    pub nvlinks: Vec<u32>,
    /// KiB sent and received over all NVLinks.
    pub nvlink_kib: Option<[u64; 2]>,
    /// Total NVLink replays (retransmissions).
    pub nvlink_replays: Option<u64>,
    /// Replays of each NVLink, for a GPU that reports no total.
    pub replays_by_link: Vec<u64>,
    /// An `nvmlDeviceGpuRecoveryAction_t`.
    pub recovery_action: Option<u64>,
    pub persistence_mode: Option<bool>,
    /// MIG instances, if the GPU is in MIG mode.
    pub slices: Option<Vec<MigInstance>>,
    pub processes: Vec<GpuProcess>,
    pub graphics_processes: Vec<GpuProcess>,
    /// Also report each process that has a file named after `uuid` open as a compute process using
    /// 1 GiB. A file named `UUID@N` stands for `N` GiB, or for unreported memory if `N` is no number.
    pub by_file: bool,
    pub compute: ComputeBehavior,
}

/// How a device behaves when it runs CUDA kernels.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ComputeBehavior {
    #[default]
    Rightly,
    /// One word of the result is wrong.
    Wrongly,
    /// Copies to the device are slow.
    CopiesSlowly,
    /// Context creation hangs.
    Hangs,
    /// Context creation fails with this CUDA error.
    Fails(i32),
    /// CUDA fails to initialize with this error.
    NoCuda(i32),
}

impl Default for FakeGpu {
    fn default() -> Self {
        Self::new(0)
    }
}

impl FakeGpu {
    /// Returns an idle, healthy H100 with full telemetry.
    pub fn new(number: u32) -> Self {
        Self {
            uuid: format!("GPU-00000000-0000-0000-0000-{number:012}"),
            name: "NVIDIA H100 80GB HBM3".into(),
            minor: Some(number),
            bus: 0x10 + number,
            memory_bytes: Some(80 << 30),
            memory_used_bytes: 4 << 20,
            lost: false,
            compute_capability: Some([9, 0]),
            utilization_percent: Some(0),
            celsius: Some(34),
            memory_celsius: Some(41),
            milliwatts: Some(68_000),
            milliwatts_max: Some(700_000),
            millijoules: Some(5_000_000),
            sm_mhz: Some(345),
            memory_mhz: Some(2_619),
            slowed: Some(0),
            pcie_bytes: Some([0, 0]),
            ecc_errors: Some([0, 0]),
            remapped: Some(RemappedRows::default()),
            nvlinks: Vec::new(),
            nvlink_kib: None,
            nvlink_replays: None,
            replays_by_link: Vec::new(),
            recovery_action: None,
            persistence_mode: Some(true),
            slices: None,
            processes: Vec::new(),
            graphics_processes: Vec::new(),
            by_file: false,
            compute: ComputeBehavior::Rightly,
        }
    }
}

/// Memory rows that were, or will be, remapped to spare rows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RemappedRows {
    pub after_corrected: u32,
    pub after_uncorrected: u32,
    /// A remapping takes effect at the next reset.
    pub pending: bool,
    /// A remapping failed.
    pub failed: bool,
}

/// An instance of a device in MIG mode.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MigInstance {
    pub uuid: String,
    pub name: String,
    pub memory_bytes: u64,
    pub memory_used_bytes: u64,
}

/// A compute or graphics process on a device.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct GpuProcess {
    pub pid: u32,
    /// `None` if the driver does not report it.
    pub memory_bytes: Option<u64>,
}

/// An XID error reported by the driver.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct XidEvent {
    /// UUID of the affected device.
    pub uuid: String,
    pub number: u64,
}

impl DriverScenario {
    /// Returns a scenario with a healthy driver and these devices.
    pub fn of(gpus: impl IntoIterator<Item = FakeGpu>) -> Self {
        Self { gpus: gpus.into_iter().collect(), ..Self::default() }
    }

    /// Writes the scenario to `file` atomically: a concurrent reader sees either the old or the new
    /// one.
    ///
    /// # Panics
    /// Panics if the file cannot be written.
    pub fn write(&self, file: &Path) {
        let new = file.with_extension("new");
        std::fs::write(&new, serde_json::to_vec(self).expect("it is plain data")).expect("written");
        std::fs::rename(new, file).expect("moved into place");
    }

    /// Reads the scenario from the file named in the environment.
    pub(crate) fn read() -> Arc<Self> {
        // Cache the parsed file: one reading makes hundreds of calls, which on a busy host must not
        // look like a hung driver.
        static LAST: Mutex<Option<(FileStamp, Arc<DriverScenario>)>> = Mutex::new(None);
        let read = || {
            let path = std::env::var_os(SCENE_VARIABLE)?;
            let file = std::fs::metadata(&path).ok()?;
            let written = (file.ino(), file.mtime(), file.mtime_nsec());
            let mut last = LAST.lock().unwrap_or_else(PoisonError::into_inner);
            if last.as_ref().is_none_or(|(known, _)| *known != written) {
                let scene = serde_json::from_slice(&std::fs::read(&path).ok()?).ok()?;
                *last = Some((written, Arc::new(scene)));
            }
            last.as_ref().map(|(_, scene)| scene.clone())
        };
        // Without a scenario, behave as if no driver were loaded.
        read().unwrap_or_else(|| Arc::new(Self { unloaded: true, ..Self::default() }))
    }
}
