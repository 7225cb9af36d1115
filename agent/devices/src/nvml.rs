//! Reads NVIDIA devices through NVML, which is loaded at run time.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use nix::sys::sysinfo::sysinfo;
use nvml_wrapper::bitmasks::device::ThrottleReasons;
use nvml_wrapper::enum_wrappers::device::{
    Clock, EccCounter, MemoryError, TemperatureSensor, TopologyLevel,
};
use nvml_wrapper::enums::device::UsedGpuMemory;
use nvml_wrapper::error::NvmlError;
use nvml_wrapper::struct_wrappers::device::ProcessInfo;
use nvml_wrapper::sys_exports::field_id;
use nvml_wrapper::{Device, Nvml, cuda_driver_version_major, cuda_driver_version_minor};
use runyard_types::{ByteSize, TimestampMs};

use crate::legacy_nvml::{self, MemoryInfo};
use crate::nvml_fields::{self, NvmlFields};
use crate::pci::{self, PciAddress};
use crate::wrapping_counter::WrappingCounter;
use crate::{DeviceInfo, DeviceProcess, DeviceSample, device_files};

/// Number of polls between refreshes of properties that rarely change.
const POLLS_PER_REFRESH: u32 = 30;
/// An upper bound on the number of NVLinks of any device.
const NVLINKS_MAX: u32 = 36;

/// The state of a device's NVLinks, which takes several driver calls per link to read.
#[derive(Debug, Clone, Copy)]
struct NvlinkState {
    /// Number of active links.
    active_links: Option<u32>,
    /// The sum of the links' own error counters, for devices that report no totals.
    errors: Option<u64>,
}

/// Reads device properties and telemetry from NVML.
#[derive(Debug)]
pub(crate) struct NvmlReader {
    nvml: &'static Nvml,
    driver: Option<String>,
    cuda: Option<String>,
    /// Cached static properties and NVLink state, by UUID.
    properties: BTreeMap<String, (DeviceInfo, NvlinkState)>,
    /// The totals of PCIe bytes sent and received, by UUID.
    pcie: BTreeMap<String, [WrappingCounter; 2]>,
    poll_count: u32,
}

/// Loads NVML. The handle is leaked, because the helper process needs it for its whole lifetime.
pub(crate) fn open(library: Option<&Path>) -> Result<&'static Nvml, NvmlError> {
    let nvml = match library {
        Some(path) => Nvml::builder().lib_path(path.as_os_str()).init()?,
        None => Nvml::init()?,
    };
    Ok(Box::leak(Box::new(nvml)))
}

impl NvmlReader {
    pub(crate) fn new(nvml: &'static Nvml) -> Self {
        let cuda = nvml.sys_cuda_driver_version().ok();
        let cuda = cuda.map(|version| {
            format!("{}.{}", cuda_driver_version_major(version), cuda_driver_version_minor(version))
        });
        Self {
            nvml,
            driver: nvml.sys_driver_version().ok(),
            cuda,
            properties: BTreeMap::new(),
            pcie: BTreeMap::new(),
            poll_count: 0,
        }
    }

    /// Returns all devices that can currently be opened, in the driver's order, each followed by
    /// its MIG instances.
    ///
    /// # Errors
    /// Fails if the driver cannot count the devices, which means that the driver is gone.
    pub(crate) fn poll(
        &mut self,
        at: TimestampMs,
    ) -> Result<Vec<(DeviceInfo, DeviceSample)>, NvmlError> {
        let is_refresh_due = self.poll_count.is_multiple_of(POLLS_PER_REFRESH);
        self.poll_count = self.poll_count.wrapping_add(1);

        let mut polled = Vec::new();
        // Get new handles on every poll, because a device reset invalidates them.
        let count = self.nvml.device_count()?;
        for index in 0..count {
            // A device that cannot be opened or has no UUID can be neither offered nor identified.
            let Ok(device) = self.nvml.device_by_index(index) else { continue };
            let Ok(uuid) = device.uuid() else { continue };
            let memory = legacy_nvml::memory(self.nvml, &device);
            let total = match &memory {
                Ok(memory) => Some(memory.total),
                // A GPU without memory of its own, such as a DGX Spark's, uses the host's.
                Err(NvmlError::NotSupported) => {
                    sysinfo().ok().map(|host| ByteSize(host.ram_total()))
                }
                Err(_) => None,
            };
            // Also skip a device that has fallen off the bus.
            let Some(sample) = read_sample(&device, uuid.clone(), memory, at) else { continue };

            let (mut info, nvlinks) = match self.properties.get(&uuid) {
                Some(cached) if !is_refresh_due => cached.clone(),
                cached => {
                    let (mut info, nvlinks) = self.read_properties(&device, &uuid);
                    info.topology =
                        topology(self.nvml, &device, (0..count).filter(|peer| *peer != index));
                    // Keep the previous memory size if the driver does not report it this time.
                    info.memory = total.or(cached.and_then(|(previous, _)| previous.memory));
                    if info.memory.is_some() {
                        self.properties.insert(uuid, (info.clone(), nvlinks));
                    }
                    (info, nvlinks)
                }
            };

            info.index = index;
            // 1 means that MIG mode is enabled.
            info.is_mig_enabled = device.mig_mode().is_ok_and(|mode| mode.current == 1);
            let mig_instances = if info.is_mig_enabled {
                self.mig_instances(&device, &info, at)
            } else {
                Vec::new()
            };

            let [sent, received] = self.pcie.entry(info.uuid.clone()).or_default();
            let sample = DeviceSample {
                nvlinks: nvlinks.active_links,
                nvlink_errors: sample.nvlink_errors.or(nvlinks.errors),
                pcie_sent: sample.pcie_sent.map(|bytes| ByteSize(sent.advance(bytes.get()))),
                pcie_received: sample
                    .pcie_received
                    .map(|bytes| ByteSize(received.advance(bytes.get()))),
                ..sample
            };
            polled.push((info, sample));
            polled.extend(mig_instances);
        }
        Ok(polled)
    }

    fn read_properties(&self, device: &Device<'_>, uuid: &str) -> (DeviceInfo, NvlinkState) {
        let (nvlinks, peers) = nvlinks(device);
        let pci = device.pci_info().ok().map(|pci| pci.bus_id);
        let address = pci.as_deref().and_then(PciAddress::parse);
        let info = DeviceInfo {
            uuid: uuid.to_owned(),
            model: device.name().unwrap_or_else(|_| "unknown NVIDIA device".into()),
            driver: self.driver.clone(),
            cuda: self.cuda.clone(),
            compute_capability: device
                .cuda_compute_capability()
                .ok()
                .map(|capability| format!("{}.{}", capability.major, capability.minor)),
            vbios: device.vbios_version().ok(),
            pci,
            numa_node: address
                .and_then(|address| address.numa_node(Path::new(pci::SYSFS_DEVICES_DIR))),
            nvlink_peers: peers,
            files: device_files::gpu_device_files(device),
            ..DeviceInfo::default()
        };
        (info, nvlinks)
    }

    /// Returns the instances of a device in MIG mode. Their telemetry is limited to memory and
    /// processes.
    fn mig_instances(
        &self,
        parent: &Device<'_>,
        parent_info: &DeviceInfo,
        at: TimestampMs,
    ) -> Vec<(DeviceInfo, DeviceSample)> {
        let mig_minors = device_files::read_mig_minors();
        let mig_instances = (0..parent.mig_device_count().unwrap_or(0)).filter_map(|index| {
            let instance = parent.mig_device_by_index(index).ok()?;
            let uuid = instance.uuid().ok()?;
            let memory = legacy_nvml::memory(self.nvml, &instance).ok()?;
            let info = DeviceInfo {
                uuid: uuid.clone(),
                model: instance.name().unwrap_or_else(|_| parent_info.model.clone()),
                memory: Some(memory.total),
                mig_parent: Some(parent_info.uuid.clone()),
                is_mig_enabled: false,
                files: device_files::mig_instance_files(self.nvml, parent, &instance, &mig_minors),
                ..parent_info.clone()
            };

            let (processes, memory_unowned) = processes(&instance, Some(memory.used));
            let memory_used = Some(memory.used);
            let sample = DeviceSample {
                uuid,
                at,
                memory_used,
                processes,
                memory_unowned,
                ..Default::default()
            };
            Some((info, sample))
        });
        mig_instances.collect()
    }
}

/// Returns the state of a device's NVLinks and the PCI addresses of their peers.
fn nvlinks(device: &Device<'_>) -> (NvlinkState, Vec<String>) {
    let mut links = 0;
    let mut active_links = None;
    let mut peers = BTreeSet::new();
    for link in 0..NVLINKS_MAX {
        let link = device.link_wrapper_for(link);
        let Ok(active) = link.is_active() else { break };
        links += 1;
        *active_links.get_or_insert(0) += u32::from(active);
        if active && let Ok(pci) = link.remote_pci_info() {
            peers.insert(pci.bus_id);
        }
    }

    let errors = active_links.and_then(|_| nvml_fields::link_errors(device, links));
    (NvlinkState { active_links, errors }, peers.into_iter().collect())
}

/// Returns how `device` is connected to each of `others`, in the notation of `nvidia-smi topo`.
fn topology(
    nvml: &Nvml,
    device: &Device<'_>,
    others: impl Iterator<Item = u32>,
) -> BTreeMap<u32, String> {
    let connection = |index| {
        let level = device.topology_common_ancestor(nvml.device_by_index(index).ok()?).ok()?;
        let notation = match level {
            // At most one PCIe switch, possibly on the board itself.
            TopologyLevel::Internal | TopologyLevel::Single => "PIX",
            TopologyLevel::Multiple => "PXB",
            TopologyLevel::HostBridge => "PHB",
            TopologyLevel::Node => "NODE",
            TopologyLevel::System => "SYS",
        };
        Some((index, notation.to_owned()))
    };
    others.filter_map(connection).collect()
}

/// Takes a telemetry sample. Returns `None` if the device is lost.
fn read_sample(
    device: &Device<'_>,
    uuid: String,
    memory: Result<MemoryInfo, NvmlError>,
    at: TimestampMs,
) -> Option<DeviceSample> {
    // Every working device reports its memory, so `Unknown` is a fault here. From other calls it
    // can mean anything.
    let mut fault = matches!(memory, Err(NvmlError::Unknown)).then_some(NvmlError::Unknown);
    let memory = value_or_fault(memory, &mut fault);
    let utilization = value_or_fault(device.utilization_rates(), &mut fault);
    let celsius = value_or_fault(device.temperature(TemperatureSensor::Gpu), &mut fault);
    let milliwatts = value_or_fault(device.power_usage(), &mut fault);
    let millijoules = value_or_fault(device.total_energy_consumption(), &mut fault);
    let throttle_reasons = value_or_fault(device.current_throttle_reasons(), &mut fault);
    if matches!(fault, Some(NvmlError::GpuLost)) {
        return None;
    }

    let ecc = |kind, counter| device.total_ecc_errors(kind, counter).ok();
    let ratio = |percent: u32| f64::from(percent) / 100.0;
    let fields = NvmlFields::read(device);
    let field_value = |field| fields.get(field);
    let rows = |field| field_value(field).map(|rows| u32::try_from(rows).unwrap_or(u32::MAX));
    let uncorrected_rows = rows(field_id::NVML_FI_DEV_REMAPPED_UNC);
    let link_errors = [
        field_id::NVML_FI_DEV_NVLINK_CRC_FLIT_ERROR_COUNT_TOTAL,
        field_id::NVML_FI_DEV_NVLINK_REPLAY_ERROR_COUNT_TOTAL,
        field_id::NVML_FI_DEV_NVLINK_RECOVERY_ERROR_COUNT_TOTAL,
    ];
    let (processes, memory_unowned) = processes(device, memory.as_ref().map(|memory| memory.used));

    Some(DeviceSample {
        uuid,
        at,
        utilization_ratio: utilization.as_ref().map(|rates| ratio(rates.gpu)),
        memory_busy_ratio: utilization.map(|rates| ratio(rates.memory)),
        encoder_ratio: device.encoder_utilization().ok().map(|used| ratio(used.utilization)),
        decoder_ratio: device.decoder_utilization().ok().map(|used| ratio(used.utilization)),
        memory_used: memory.map(|memory| memory.used),
        memory_reserved: memory.and_then(|memory| memory.reserved),
        temperature_celsius: celsius.map(f64::from),
        memory_celsius: field_value(field_id::NVML_FI_DEV_MEMORY_TEMP)
            .map(|celsius| celsius as f64),
        power_watts: milliwatts.map(|mw| f64::from(mw) / 1_000.0),
        power_limit_watts: device.enforced_power_limit().ok().map(|mw| f64::from(mw) / 1_000.0),
        energy_joules: millijoules.map(|mj| mj as f64 / 1_000.0),
        sm_clock_mhz: device.clock_info(Clock::SM).ok(),
        memory_clock_mhz: device.clock_info(Clock::Memory).ok(),
        throttle_reasons: throttle_reasons.map(describe_throttling),
        pcie_sent: field_value(field_id::NVML_FI_DEV_PCIE_COUNT_TX_BYTES).map(ByteSize),
        pcie_received: field_value(field_id::NVML_FI_DEV_PCIE_COUNT_RX_BYTES).map(ByteSize),
        pcie_replays: field_value(field_id::NVML_FI_DEV_PCIE_REPLAY_COUNTER),
        nvlinks: None,
        nvlink_sent: fields.link_bytes(field_id::NVML_FI_DEV_NVLINK_THROUGHPUT_DATA_TX),
        nvlink_received: fields.link_bytes(field_id::NVML_FI_DEV_NVLINK_THROUGHPUT_DATA_RX),
        nvlink_errors: link_errors.into_iter().filter_map(field_value).reduce(u64::saturating_add),
        ecc_corrected: ecc(MemoryError::Corrected, EccCounter::Volatile),
        ecc_uncorrected: ecc(MemoryError::Uncorrected, EccCounter::Volatile),
        ecc_corrected_ever: ecc(MemoryError::Corrected, EccCounter::Aggregate),
        ecc_uncorrected_ever: ecc(MemoryError::Uncorrected, EccCounter::Aggregate),
        rows_remapped: rows(field_id::NVML_FI_DEV_REMAPPED_COR)
            .zip(uncorrected_rows)
            .map(|(corrected, uncorrected)| corrected.saturating_add(uncorrected)),
        rows_remapped_uncorrected: uncorrected_rows,
        remap_pending: field_value(field_id::NVML_FI_DEV_REMAPPED_PENDING).map(|value| value > 0),
        remap_failed: field_value(field_id::NVML_FI_DEV_REMAPPED_FAILURE).map(|value| value > 0),
        recovery_action: field_value(field_id::NVML_FI_DEV_GET_GPU_RECOVERY_ACTION),
        persistence_mode: device.is_in_persistent_mode().ok(),
        // The registry fills in the XID fields from driver events.
        last_xid: None,
        xids: BTreeMap::new(),
        processes,
        memory_unowned,
        fault: fault.map(|fault| fault.to_string()),
    })
}

/// Returns the compute processes on a device and the used memory not attributed to any process, if
/// the driver reports them.
fn processes(
    device: &Device<'_>,
    used: Option<ByteSize>,
) -> (Option<Vec<DeviceProcess>>, Option<ByteSize>) {
    let Ok(compute) = legacy_nvml::compute_processes(device) else { return (None, None) };
    // Graphics processes, such as a desktop, do not make the device busy, but their memory counts
    // as attributed.
    let mut graphics = legacy_nvml::graphics_processes(device).unwrap_or_default();

    let process = |info: &ProcessInfo| DeviceProcess {
        pid: info.pid,
        memory_used: process_memory(info),
        is_graphics: graphics.iter().any(|other| other.pid == info.pid),
    };
    let processes: Vec<DeviceProcess> = compute.iter().map(process).collect();

    // A process that computes and draws appears in both lists. Count its memory once.
    graphics.retain(|info| compute.iter().all(|other| other.pid != info.pid));
    let attributed: Option<u64> =
        compute.iter().chain(&graphics).map(|info| process_memory(info).map(ByteSize::get)).sum();
    (
        Some(processes),
        used.zip(attributed)
            .map(|(used, attributed_bytes)| ByteSize(used.get().saturating_sub(attributed_bytes))),
    )
}

fn process_memory(info: &ProcessInfo) -> Option<ByteSize> {
    match info.used_gpu_memory {
        UsedGpuMemory::Used(bytes) => Some(ByteSize(bytes)),
        UsedGpuMemory::Unavailable => None,
    }
}

/// Describes why the clocks are throttled. Idleness and user-configured clock settings do not count
/// as throttling.
fn describe_throttling(reasons: ThrottleReasons) -> String {
    let labels = [
        (ThrottleReasons::SW_POWER_CAP, "power cap"),
        (ThrottleReasons::SW_THERMAL_SLOWDOWN, "warm"),
        (ThrottleReasons::SYNC_BOOST, "another device's clocks"),
        (ThrottleReasons::HW_THERMAL_SLOWDOWN, "hardware: too hot"),
        (ThrottleReasons::HW_POWER_BRAKE_SLOWDOWN, "hardware: power brake"),
    ];
    let active = labels.iter().filter(|(reason, _)| reasons.contains(*reason));
    active.map(|(_, label)| *label).collect::<Vec<_>>().join(", ")
}

/// Returns the value, or `None` on error. An error that indicates a device fault is stored in
/// `fault`, where `GpuLost` takes precedence.
fn value_or_fault<T>(result: Result<T, NvmlError>, fault: &mut Option<NvmlError>) -> Option<T> {
    match result {
        Ok(value) => Some(value),
        Err(error) => {
            if is_fault(&error) && !matches!(fault, Some(NvmlError::GpuLost)) {
                *fault = Some(error);
            }
            None
        }
    }
}

/// Returns whether `error` indicates a device fault. Drivers return many other errors for values
/// that they do not support.
fn is_fault(error: &NvmlError) -> bool {
    matches!(error, NvmlError::GpuLost | NvmlError::ResetRequired | NvmlError::IrqIssue)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_nvml_value_is_absent_and_only_device_errors_are_faults() {
        let mut fault = None;
        assert_eq!(value_or_fault(Ok(7), &mut fault), Some(7));
        for quiet in [
            NvmlError::NotSupported,
            NvmlError::NoPermission,
            NvmlError::InvalidArg,
            NvmlError::Unknown,
            NvmlError::FailedToLoadSymbol("nvmlDeviceGetMemoryInfo_v2".into()),
        ] {
            assert_eq!(value_or_fault::<u32>(Err(quiet), &mut fault), None);
        }
        assert!(fault.is_none(), "{fault:?}");
        for (error, kept) in [
            (NvmlError::ResetRequired, NvmlError::ResetRequired),
            (NvmlError::GpuLost, NvmlError::GpuLost),
            (NvmlError::IrqIssue, NvmlError::GpuLost),
        ] {
            assert_eq!(value_or_fault::<u32>(Err(error), &mut fault), None);
            assert_eq!(fault.as_ref().expect("a fault").to_string(), kept.to_string());
        }
    }
}
