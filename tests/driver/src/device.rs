//! Fake NVML functions that query a single device.

use std::ffi::{c_char, c_int, c_uint, c_ulonglong};

use nvml_wrapper_sys::bindings::{
    field_id, nvmlClockType_t, nvmlDevice_t, nvmlEccCounterType_t, nvmlEnableState_t,
    nvmlFieldValue_t, nvmlGpuLevel_enum_NVML_TOPOLOGY_SINGLE as ONE_SWITCH,
    nvmlGpuLevel_enum_NVML_TOPOLOGY_SYSTEM as ALL_THE_HOST, nvmlGpuTopologyLevel_t, nvmlMemory_t,
    nvmlMemory_v2_t, nvmlMemoryErrorType_t, nvmlPciInfo_t, nvmlProcessInfo_t,
    nvmlReturn_enum_NVML_ERROR_INSUFFICIENT_SIZE as INSUFFICIENT_SIZE,
    nvmlReturn_enum_NVML_ERROR_INVALID_ARGUMENT as INVALID_ARGUMENT,
    nvmlReturn_enum_NVML_ERROR_NOT_SUPPORTED as NOT_SUPPORTED,
    nvmlReturn_enum_NVML_SUCCESS as SUCCESS, nvmlReturn_t, nvmlTemperatureSensors_t,
    nvmlUtilization_t, nvmlValue_t,
    nvmlValueType_enum_NVML_VALUE_TYPE_UNSIGNED_LONG_LONG as UNSIGNED_LONG_LONG,
};

use crate::response::{NvmlFailure, code, device, handle, newer, put, put_text, supported};
use crate::{FakeGpu, GpuProcess};

/// NVML's clock type for memory; the other types are clocks of the chip.
const MEMORY_CLOCK: nvmlClockType_t = 2;
/// NVML's error type for corrected errors.
const CORRECTED: nvmlMemoryErrorType_t = 0;

/// Writes a device property to `to` if the device supports it. MIG instances support none of these
/// properties.
fn tell<T>(
    handle: nvmlDevice_t,
    to: *mut T,
    value: impl FnOnce(&FakeGpu) -> Option<T>,
) -> nvmlReturn_t {
    code(device(handle).and_then(|(gpu, slice)| {
        let value = if slice.is_none() { value(&gpu) } else { None };
        put(to, supported(value)?)
    }))
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetName(
    handle: nvmlDevice_t,
    name: *mut c_char,
    length: c_uint,
) -> nvmlReturn_t {
    code(device(handle).and_then(|(gpu, slice)| {
        put_text(name, length, &slice.map_or(gpu.name, |slice| slice.name))
    }))
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetUUID(
    handle: nvmlDevice_t,
    uuid: *mut c_char,
    length: c_uint,
) -> nvmlReturn_t {
    code(device(handle).and_then(|(gpu, slice)| {
        put_text(uuid, length, &slice.map_or(gpu.uuid, |slice| slice.uuid))
    }))
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetVbiosVersion(
    handle: nvmlDevice_t,
    version: *mut c_char,
    length: c_uint,
) -> nvmlReturn_t {
    code(device(handle).and_then(|_| put_text(version, length, "96.00.74.00.01")))
}

/// Returns the total, free and used memory of a device or MIG instance.
fn memory_of(handle: nvmlDevice_t) -> Result<nvmlMemory_t, NvmlFailure> {
    let (gpu, slice) = device(handle)?;
    let (total, used) = match slice {
        Some(slice) => (slice.memory_bytes, slice.memory_used_bytes),
        None => (supported(gpu.memory_bytes)?, gpu.memory_used_bytes),
    };
    Ok(nvmlMemory_t { total, free: total.saturating_sub(used), used })
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetMemoryInfo_v2(
    handle: nvmlDevice_t,
    memory: *mut nvmlMemory_v2_t,
) -> nvmlReturn_t {
    code(newer().and_then(|()| memory_of(handle)).and_then(|nvmlMemory_t { total, free, used }| {
        let version = (size_of::<nvmlMemory_v2_t>() | 2 << 24) as c_uint;
        put(memory, nvmlMemory_v2_t { version, total, reserved: 0, free, used })
    }))
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetMemoryInfo(
    handle: nvmlDevice_t,
    memory: *mut nvmlMemory_t,
) -> nvmlReturn_t {
    code(memory_of(handle).and_then(|told| put(memory, told)))
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetPciInfo_v3(
    handle: nvmlDevice_t,
    pci: *mut nvmlPciInfo_t,
) -> nvmlReturn_t {
    tell(handle, pci, |gpu| Some(pci_info(gpu.bus)))
}

fn pci_info(bus: u32) -> nvmlPciInfo_t {
    let mut bus_id = [0; 32];
    for (to, from) in bus_id.iter_mut().zip(format!("00000000:{bus:02X}:00.0").bytes()) {
        *to = from as c_char;
    }
    nvmlPciInfo_t {
        busIdLegacy: [0; 16],
        domain: 0,
        bus,
        device: 0,
        pciDeviceId: 0x2330_10de,
        pciSubSystemId: 0,
        busId: bus_id,
    }
}

/// Simulates a topology in which each pair of adjacent buses shares a PCIe switch.
#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetTopologyCommonAncestor(
    handle: nvmlDevice_t,
    other: nvmlDevice_t,
    level: *mut nvmlGpuTopologyLevel_t,
) -> nvmlReturn_t {
    match device(other) {
        Ok((other, _)) => tell(handle, level, |gpu| {
            Some(if gpu.bus / 2 == other.bus / 2 { ONE_SWITCH } else { ALL_THE_HOST })
        }),
        Err(refused) => code(Err(refused)),
    }
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetMinorNumber(handle: nvmlDevice_t, minor: *mut c_uint) -> nvmlReturn_t {
    tell(handle, minor, |gpu| gpu.minor)
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetCudaComputeCapability(
    handle: nvmlDevice_t,
    major: *mut c_int,
    minor: *mut c_int,
) -> nvmlReturn_t {
    match tell(handle, major, |gpu| gpu.compute_capability.map(|[major, _]| major)) {
        SUCCESS => tell(handle, minor, |gpu| gpu.compute_capability.map(|[_, minor]| minor)),
        refused => refused,
    }
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetUtilizationRates(
    handle: nvmlDevice_t,
    rates: *mut nvmlUtilization_t,
) -> nvmlReturn_t {
    tell(handle, rates, |gpu| {
        gpu.utilization_percent.map(|gpu| nvmlUtilization_t { gpu, memory: gpu / 2 })
    })
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetTemperature(
    handle: nvmlDevice_t,
    _: nvmlTemperatureSensors_t,
    celsius: *mut c_uint,
) -> nvmlReturn_t {
    tell(handle, celsius, |gpu| gpu.celsius)
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetPowerUsage(
    handle: nvmlDevice_t,
    milliwatts: *mut c_uint,
) -> nvmlReturn_t {
    tell(handle, milliwatts, |gpu| gpu.milliwatts)
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetEnforcedPowerLimit(
    handle: nvmlDevice_t,
    milliwatts: *mut c_uint,
) -> nvmlReturn_t {
    tell(handle, milliwatts, |gpu| gpu.milliwatts_max)
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetTotalEnergyConsumption(
    handle: nvmlDevice_t,
    millijoules: *mut c_ulonglong,
) -> nvmlReturn_t {
    tell(handle, millijoules, |gpu| gpu.millijoules)
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetClockInfo(
    handle: nvmlDevice_t,
    clock: nvmlClockType_t,
    mhz: *mut c_uint,
) -> nvmlReturn_t {
    tell(handle, mhz, |gpu| if clock == MEMORY_CLOCK { gpu.memory_mhz } else { gpu.sm_mhz })
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetCurrentClocksThrottleReasons(
    handle: nvmlDevice_t,
    reasons: *mut c_ulonglong,
) -> nvmlReturn_t {
    tell(handle, reasons, |gpu| gpu.slowed)
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetTotalEccErrors(
    handle: nvmlDevice_t,
    kind: nvmlMemoryErrorType_t,
    _: nvmlEccCounterType_t,
    count: *mut c_ulonglong,
) -> nvmlReturn_t {
    tell(handle, count, |gpu| gpu.ecc_errors.map(|errors| errors[usize::from(kind != CORRECTED)]))
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetComputeRunningProcesses_v3(
    handle: nvmlDevice_t,
    count: *mut c_uint,
    infos: *mut nvmlProcessInfo_t,
) -> nvmlReturn_t {
    match newer() {
        Ok(()) => nvmlDeviceGetComputeRunningProcesses_v2(handle, count, infos),
        refused => code(refused),
    }
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetComputeRunningProcesses_v2(
    handle: nvmlDevice_t,
    count: *mut c_uint,
    infos: *mut nvmlProcessInfo_t,
) -> nvmlReturn_t {
    code(device(handle).and_then(|(gpu, slice)| {
        let processes = if slice.is_none() { gpu.processes } else { Vec::new() };
        put_processes(&processes, count, infos)
    }))
}

fn put_processes(
    processes: &[GpuProcess],
    count: *mut c_uint,
    infos: *mut nvmlProcessInfo_t,
) -> Result<(), NvmlFailure> {
    if count.is_null() {
        return Err(NvmlFailure(INVALID_ARGUMENT));
    }
    // SAFETY: the C API requires the caller to store the buffer's capacity in `count`.
    let room = unsafe { count.read() } as usize;
    put(count, processes.len() as c_uint)?;
    if processes.len() > room {
        return Err(NvmlFailure(INSUFFICIENT_SIZE));
    }
    for (at, process) in processes.iter().enumerate() {
        // SAFETY: the buffer's capacity is greater than `at`.
        let to = unsafe { infos.add(at) };
        let info = nvmlProcessInfo_t {
            pid: process.pid,
            usedGpuMemory: process.memory_bytes.unwrap_or(u64::MAX),
            gpuInstanceId: c_uint::MAX,
            computeInstanceId: c_uint::MAX,
        };
        put(to, info)?;
    }
    Ok(())
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetGraphicsRunningProcesses_v3(
    handle: nvmlDevice_t,
    count: *mut c_uint,
    infos: *mut nvmlProcessInfo_t,
) -> nvmlReturn_t {
    match newer() {
        Ok(()) => nvmlDeviceGetGraphicsRunningProcesses_v2(handle, count, infos),
        refused => code(refused),
    }
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetGraphicsRunningProcesses_v2(
    handle: nvmlDevice_t,
    count: *mut c_uint,
    infos: *mut nvmlProcessInfo_t,
) -> nvmlReturn_t {
    code(device(handle).and_then(|(gpu, _)| put_processes(&gpu.graphics_processes, count, infos)))
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetPersistenceMode(
    handle: nvmlDevice_t,
    mode: *mut nvmlEnableState_t,
) -> nvmlReturn_t {
    tell(handle, mode, |gpu| gpu.persistence_mode.map(nvmlEnableState_t::from))
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetFieldValues(
    handle: nvmlDevice_t,
    count: c_int,
    values: *mut nvmlFieldValue_t,
) -> nvmlReturn_t {
    code(device(handle).map(|(gpu, _)| {
        for at in 0..usize::try_from(count).unwrap_or(0) {
            // SAFETY: the C API requires `count` values with their field IDs set.
            let value = unsafe { &mut *values.add(at) };
            let rows = |pick: fn(&crate::RemappedRows) -> u32| gpu.remapped.as_ref().map(pick);
            let found = match value.fieldId {
                field_id::NVML_FI_DEV_REMAPPED_COR => rows(|rows| rows.after_corrected),
                field_id::NVML_FI_DEV_REMAPPED_UNC => rows(|rows| rows.after_uncorrected),
                field_id::NVML_FI_DEV_REMAPPED_PENDING => rows(|rows| rows.pending.into()),
                field_id::NVML_FI_DEV_REMAPPED_FAILURE => rows(|rows| rows.failed.into()),
                _ => None,
            };
            let sent = gpu.pcie_bytes;
            // Scenarios specify only totals, not per-link values.
            let linked = gpu.nvlink_kib.filter(|_| value.scopeId == c_uint::MAX);
            let found = match value.fieldId {
                field_id::NVML_FI_DEV_PCIE_COUNT_TX_BYTES => sent.map(|[sent, _]| sent),
                field_id::NVML_FI_DEV_PCIE_COUNT_RX_BYTES => sent.map(|[_, received]| received),
                field_id::NVML_FI_DEV_NVLINK_THROUGHPUT_DATA_TX => linked.map(|[sent, _]| sent),
                field_id::NVML_FI_DEV_NVLINK_THROUGHPUT_DATA_RX => linked.map(|[_, got]| got),
                field_id::NVML_FI_DEV_NVLINK_REPLAY_ERROR_COUNT_TOTAL => gpu.nvlink_replays,
                field_id::NVML_FI_DEV_NVLINK_ERROR_DL_REPLAY => {
                    gpu.replays_by_link.get(value.scopeId as usize).copied()
                }
                field_id::NVML_FI_DEV_GET_GPU_RECOVERY_ACTION => gpu.recovery_action,
                field_id::NVML_FI_DEV_MEMORY_TEMP => gpu.memory_celsius.map(u64::from),
                _ => found.map(u64::from),
            };
            value.nvmlReturn = if found.is_some() { 0 } else { NOT_SUPPORTED };
            value.valueType = UNSIGNED_LONG_LONG;
            value.value = nvmlValue_t { ullVal: found.unwrap_or(0) };
        }
    }))
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetNvLinkState(
    handle: nvmlDevice_t,
    link: c_uint,
    active: *mut nvmlEnableState_t,
) -> nvmlReturn_t {
    tell(handle, active, |gpu| gpu.nvlinks.get(link as usize).map(|_| 1))
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetNvLinkRemotePciInfo_v2(
    handle: nvmlDevice_t,
    link: c_uint,
    pci: *mut nvmlPciInfo_t,
) -> nvmlReturn_t {
    tell(handle, pci, |gpu| gpu.nvlinks.get(link as usize).map(|bus| pci_info(*bus)))
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetMigMode(
    handle: nvmlDevice_t,
    current: *mut c_uint,
    pending: *mut c_uint,
) -> nvmlReturn_t {
    code(device(handle).and_then(|(gpu, _)| {
        let mode = c_uint::from(gpu.slices.is_some());
        put(current, mode)?;
        put(pending, mode)
    }))
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetMaxMigDeviceCount(
    handle: nvmlDevice_t,
    count: *mut c_uint,
) -> nvmlReturn_t {
    tell(handle, count, |_| Some(7))
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetMigDeviceHandleByIndex(
    parent: nvmlDevice_t,
    index: c_uint,
    slice: *mut nvmlDevice_t,
) -> nvmlReturn_t {
    use nvml_wrapper_sys::bindings::nvmlReturn_enum_NVML_ERROR_NOT_FOUND as NOT_FOUND;
    code(device(parent).and_then(|(gpu, _)| {
        let slices = gpu.slices.unwrap_or_default();
        if index as usize >= slices.len() {
            return Err(NvmlFailure(NOT_FOUND));
        }
        put(slice, handle(parent.addr() - 1, Some(index as usize)))
    }))
}
