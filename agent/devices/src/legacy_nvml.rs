//! Calls of which drivers before 510 know an older form alone.
#![expect(unsafe_code, reason = "a call that the driver's wrapper lacks")]

use std::mem::MaybeUninit;

use nvml_wrapper::error::{NvmlError, nvml_sym, nvml_try};
use nvml_wrapper::struct_wrappers::device::ProcessInfo;
use nvml_wrapper::{Device, Nvml};
use runyard_types::ByteSize;

/// What a device has of memory.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MemoryInfo {
    pub(crate) total: ByteSize,
    pub(crate) used: ByteSize,
    /// Old drivers count it as used.
    pub(crate) reserved: Option<ByteSize>,
}

/// The memory of a device, or of an instance.
pub(crate) fn memory(nvml: &Nvml, device: &Device<'_>) -> Result<MemoryInfo, NvmlError> {
    let told = device.memory_info();
    let told = told.map(|memory| (memory.total, memory.used, Some(ByteSize(memory.reserved))));
    let (total, used, reserved) = or_older(told, || {
        let call = nvml_sym(nvml.lib().nvmlDeviceGetMemoryInfo.as_ref())?;
        let mut told = MaybeUninit::zeroed();
        // SAFETY: the handle is of this library and lives as long as `device`; the call writes numbers to where it is told, and
        // zeros are numbers, too.
        let memory = unsafe {
            nvml_try(call(device.handle(), told.as_mut_ptr()))?;
            told.assume_init()
        };
        Ok((memory.total, memory.used, None))
    })?;
    Ok(MemoryInfo { total: ByteSize(total), used: ByteSize(used), reserved })
}

/// The processes that compute on a device.
pub(crate) fn compute_processes(device: &Device<'_>) -> Result<Vec<ProcessInfo>, NvmlError> {
    or_older(device.running_compute_processes(), || device.running_compute_processes_v2())
}

/// Those that draw there.
pub(crate) fn graphics_processes(device: &Device<'_>) -> Result<Vec<ProcessInfo>, NvmlError> {
    or_older(device.running_graphics_processes(), || device.running_graphics_processes_v2())
}

/// What was told, or what the older call tells where the newer one is missing.
fn or_older<T>(
    told: Result<T, NvmlError>,
    older: impl FnOnce() -> Result<T, NvmlError>,
) -> Result<T, NvmlError> {
    match told {
        Err(NvmlError::FailedToLoadSymbol(_) | NvmlError::FunctionNotFound) => older(),
        told => told,
    }
}
