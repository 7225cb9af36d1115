//! Fallbacks for NVML calls that drivers before version 510 support only in an older form.
#![expect(unsafe_code, reason = "a call that the driver's wrapper lacks")]

use std::mem::MaybeUninit;

use nvml_wrapper::error::{NvmlError, nvml_sym, nvml_try};
use nvml_wrapper::struct_wrappers::device::ProcessInfo;
use nvml_wrapper::{Device, Nvml};
use runyard_types::ByteSize;

/// A device's memory size and usage.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MemoryInfo {
    pub(crate) total: ByteSize,
    pub(crate) used: ByteSize,
    /// `None` for old drivers, which count reserved memory as used.
    pub(crate) reserved: Option<ByteSize>,
}

/// Returns the memory size and usage of a device or MIG instance.
pub(crate) fn memory(nvml: &Nvml, device: &Device<'_>) -> Result<MemoryInfo, NvmlError> {
    let result = device.memory_info();
    let result = result.map(|memory| (memory.total, memory.used, Some(ByteSize(memory.reserved))));
    let (total, used, reserved) = or_legacy_call(result, || {
        let call = nvml_sym(nvml.lib().nvmlDeviceGetMemoryInfo.as_ref())?;
        let mut buffer = MaybeUninit::zeroed();
        // SAFETY: the handle belongs to this library and lives as long as `device`. The call writes
        // through a valid pointer to a struct of integers, for which all zeros is also a valid
        // value.
        let memory = unsafe {
            nvml_try(call(device.handle(), buffer.as_mut_ptr()))?;
            buffer.assume_init()
        };
        Ok((memory.total, memory.used, None))
    })?;
    Ok(MemoryInfo { total: ByteSize(total), used: ByteSize(used), reserved })
}

/// Returns the compute processes on a device.
pub(crate) fn compute_processes(device: &Device<'_>) -> Result<Vec<ProcessInfo>, NvmlError> {
    or_legacy_call(device.running_compute_processes(), || device.running_compute_processes_v2())
}

/// Returns the graphics processes on a device.
pub(crate) fn graphics_processes(device: &Device<'_>) -> Result<Vec<ProcessInfo>, NvmlError> {
    or_legacy_call(device.running_graphics_processes(), || device.running_graphics_processes_v2())
}

/// Returns the first result, or that of `legacy_call` if the driver lacks the newer function.
fn or_legacy_call<T>(
    result: Result<T, NvmlError>,
    legacy_call: impl FnOnce() -> Result<T, NvmlError>,
) -> Result<T, NvmlError> {
    match result {
        Err(NvmlError::FailedToLoadSymbol(_) | NvmlError::FunctionNotFound) => legacy_call(),
        result => result,
    }
}
