//! Helpers that answer NVML calls from the current scenario, using the header's return codes.

use std::ffi::{c_char, c_uint};
use std::sync::Arc;
use std::time::Duration;

use nvml_wrapper_sys::bindings::{
    nvmlDevice_t, nvmlReturn_enum_NVML_ERROR_DRIVER_NOT_LOADED as DRIVER_NOT_LOADED,
    nvmlReturn_enum_NVML_ERROR_FUNCTION_NOT_FOUND as FUNCTION_NOT_FOUND,
    nvmlReturn_enum_NVML_ERROR_GPU_IS_LOST as GPU_IS_LOST,
    nvmlReturn_enum_NVML_ERROR_INSUFFICIENT_SIZE as INSUFFICIENT_SIZE,
    nvmlReturn_enum_NVML_ERROR_INVALID_ARGUMENT as INVALID_ARGUMENT,
    nvmlReturn_enum_NVML_ERROR_NOT_SUPPORTED as NOT_SUPPORTED,
    nvmlReturn_enum_NVML_SUCCESS as SUCCESS, nvmlReturn_t,
};

use crate::{DriverFault, DriverScenario, FakeGpu, MigInstance, holders};

/// Offset that places MIG instance handles after device handles.
const SLICES: usize = 1_000;

/// An NVML error code.
pub(crate) struct NvmlFailure(pub(crate) nvmlReturn_t);

/// Returns the current scenario, first simulating any driver fault that it specifies.
pub(crate) fn scene() -> Result<Arc<DriverScenario>, NvmlFailure> {
    loop {
        let scene = DriverScenario::read();
        match scene.trouble {
            Some(DriverFault::Hangs) => std::thread::sleep(Duration::from_millis(20)),
            Some(DriverFault::Crashes) => std::process::abort(),
            None if scene.unloaded => return Err(NvmlFailure(DRIVER_NOT_LOADED)),
            None => return Ok(scene),
        }
    }
}

/// Fails a call introduced in driver 510 if the scenario simulates an older driver.
pub(crate) fn newer() -> Result<(), NvmlFailure> {
    if scene()?.older { Err(NvmlFailure(FUNCTION_NOT_FOUND)) } else { Ok(()) }
}

/// Returns the handle of a device or of one of its MIG instances.
pub(crate) fn handle(gpu: usize, slice: Option<usize>) -> nvmlDevice_t {
    let number = gpu + 1 + slice.map_or(0, |slice| (slice + 1) * SLICES);
    std::ptr::without_provenance_mut(number)
}

/// Resolves a handle to its device and, if it names one, its MIG instance.
pub(crate) fn device(handle: nvmlDevice_t) -> Result<(FakeGpu, Option<MigInstance>), NvmlFailure> {
    let number = handle.addr().checked_sub(1).ok_or(NvmlFailure(INVALID_ARGUMENT))?;
    let (gpu, slice) = (number % SLICES, number / SLICES);
    let mut gpu = scene()?.gpus.get(gpu).cloned().ok_or(NvmlFailure(INVALID_ARGUMENT))?;
    if gpu.lost {
        return Err(NvmlFailure(GPU_IS_LOST));
    }
    if gpu.by_file {
        holders::add(&mut gpu);
    }
    let slice = match slice.checked_sub(1) {
        None => None,
        Some(at) => {
            let found = gpu.slices.as_ref().and_then(|slices| slices.get(at).cloned());
            Some(found.ok_or(NvmlFailure(INVALID_ARGUMENT))?)
        }
    };
    Ok((gpu, slice))
}

/// Maps a missing value to `NOT_SUPPORTED`.
pub(crate) fn supported<T>(value: Option<T>) -> Result<T, NvmlFailure> {
    value.ok_or(NvmlFailure(NOT_SUPPORTED))
}

/// Converts a result to an NVML return code.
pub(crate) fn code(done: Result<(), NvmlFailure>) -> nvmlReturn_t {
    done.map_or_else(|NvmlFailure(code)| code, |()| SUCCESS)
}

/// Writes `value` to the caller's out-parameter.
pub(crate) fn put<T>(to: *mut T, value: T) -> Result<(), NvmlFailure> {
    if to.is_null() {
        return Err(NvmlFailure(INVALID_ARGUMENT));
    }
    // SAFETY: the C API requires `to` to be valid for writing one `T`.
    unsafe { to.write(value) };
    Ok(())
}

/// Writes `text`, NUL-terminated, to a buffer of `length` bytes.
pub(crate) fn put_text(to: *mut c_char, length: c_uint, text: &str) -> Result<(), NvmlFailure> {
    if to.is_null() {
        return Err(NvmlFailure(INVALID_ARGUMENT));
    }
    if text.len() >= length as usize {
        return Err(NvmlFailure(INSUFFICIENT_SIZE));
    }
    // SAFETY: the C API requires a buffer of `length` bytes, and the text is shorter than that.
    unsafe {
        std::ptr::copy_nonoverlapping(text.as_ptr().cast(), to, text.len());
        to.add(text.len()).write(0);
    }
    Ok(())
}
