//! What a test says of devices and driver.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use serde::{Deserialize, Serialize};

/// Names the file that a [`DriverScenario`] was written to.
pub const SCENE_VARIABLE: &str = "RUNYARD_FAKE_DRIVER";

/// By which a file is known that was put in the place of another: its inode, and when it was written.
type FileStamp = (u64, i64, i64);

/// Driver and devices as they are from now on.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DriverScenario {
    /// The kernel's part is not there.
    pub unloaded: bool,
    /// It is older than 510, and knows some calls in their older form alone.
    pub older: bool,
    /// What becomes of every call.
    pub trouble: Option<DriverFault>,
    pub gpus: Vec<FakeGpu>,
    /// In the order in which they happened. Who begins to listen hears those that are added later.
    pub xids: Vec<XidEvent>,
}

/// What becomes of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DriverFault {
    /// It does not return.
    Hangs,
    /// The process that made it dies.
    Crashes,
}

/// A device. What is `None` it does not support.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct FakeGpu {
    pub uuid: String,
    pub name: String,
    /// Of its file, `/dev/nvidiaN`.
    pub minor: u32,
    /// Of its PCI address.
    pub bus: u32,
    pub memory_bytes: Option<u64>,
    pub memory_used_bytes: u64,
    /// It has fallen off the bus: whoever asks for it, or waits for its events, is told that it is lost.
    pub lost: bool,
    /// Major and minor.
    pub compute_capability: Option<[i32; 2]>,
    pub utilization_percent: Option<u32>,
    pub celsius: Option<u32>,
    pub memory_celsius: Option<u32>,
    pub milliwatts: Option<u32>,
    /// What it may draw.
    pub milliwatts_max: Option<u32>,
    /// Since the driver was loaded.
    pub millijoules: Option<u64>,
    pub sm_mhz: Option<u32>,
    pub memory_mhz: Option<u32>,
    /// NVML's bits of why it is slowed down.
    pub slowed: Option<u64>,
    /// Bytes sent to the host and received from it.
    pub pcie_bytes: Option<[u64; 2]>,
    /// Corrected and uncorrected memory errors since the driver was loaded.
    pub ecc_errors: Option<[u64; 2]>,
    pub remapped: Option<RemappedRows>,
    /// PCI buses of those at the other ends of its NVLinks, one a link.
    pub nvlinks: Vec<u32>,
    /// KiB sent and received over all of them.
    pub nvlink_kib: Option<[u64; 2]>,
    /// How often one of them has sent something again.
    pub nvlink_replays: Option<u64>,
    /// Instances, where it is in MIG mode.
    pub slices: Option<Vec<MigInstance>>,
    pub processes: Vec<GpuProcess>,
    /// Whoever has a file open that bears the uuid as its name computes here as well, with a gigabyte of its memory.
    pub by_file: bool,
    pub compute: ComputeBehavior,
}

/// What becomes of programs on a device.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ComputeBehavior {
    #[default]
    Rightly,
    /// One word of many is wrong.
    Wrongly,
    /// What is copied to it takes long.
    CopiesSlowly,
    /// They do not begin, and do not end.
    Hangs,
    /// They do not begin, with this error of CUDA.
    Fails(i32),
    /// CUDA does not start.
    NoCuda,
}

impl Default for FakeGpu {
    fn default() -> Self {
        Self::new(0)
    }
}

impl FakeGpu {
    /// An idle H100 that tells all.
    pub fn new(number: u32) -> Self {
        Self {
            uuid: format!("GPU-00000000-0000-0000-0000-{number:012}"),
            name: "NVIDIA H100 80GB HBM3".into(),
            minor: number,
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
            slices: None,
            processes: Vec::new(),
            by_file: false,
            compute: ComputeBehavior::Rightly,
        }
    }
}

/// Rows of memory that were, or are to be, replaced by spare ones.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RemappedRows {
    pub after_corrected: u32,
    pub after_uncorrected: u32,
    /// One is replaced with the next reset.
    pub pending: bool,
    /// One could not be replaced.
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

/// A process that computes on a device.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct GpuProcess {
    pub pid: u32,
    /// `None` where the driver does not tell.
    pub memory_bytes: Option<u64>,
}

/// An error that the driver tells of.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct XidEvent {
    /// Of its device.
    pub uuid: String,
    pub number: u64,
}

impl DriverScenario {
    /// Devices that are idle and well.
    pub fn of(gpus: impl IntoIterator<Item = FakeGpu>) -> Self {
        Self { gpus: gpus.into_iter().collect(), ..Self::default() }
    }

    /// Makes it so: whoever reads the file meanwhile finds the old scene or this one.
    ///
    /// # Panics
    /// When it can't be written.
    pub fn write(&self, file: &Path) {
        let new = file.with_extension("new");
        std::fs::write(&new, serde_json::to_vec(self).expect("it is plain data")).expect("written");
        std::fs::rename(new, file).expect("moved into place");
    }

    /// The scene that the environment names.
    pub(crate) fn read() -> Arc<Self> {
        // A reading asks hundreds of times, and a busy host must not make it look like a driver that hangs.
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
        // Without a scene there is no driver.
        read().unwrap_or_else(|| Arc::new(Self { unloaded: true, ..Self::default() }))
    }
}
