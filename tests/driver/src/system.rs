//! Fake NVML functions for initialization, versions and device enumeration.

use std::ffi::{c_char, c_int, c_uint};

use nvml_wrapper_sys::bindings::{
    nvmlDevice_t, nvmlReturn_enum_NVML_ERROR_GPU_IS_LOST as GPU_IS_LOST,
    nvmlReturn_enum_NVML_ERROR_INVALID_ARGUMENT as INVALID_ARGUMENT,
    nvmlReturn_enum_NVML_SUCCESS as SUCCESS, nvmlReturn_t,
};

use crate::response::{NvmlFailure, code, handle, put, put_text, scene};

#[unsafe(no_mangle)]
extern "C" fn nvmlInit_v2() -> nvmlReturn_t {
    code(scene().map(drop))
}

#[unsafe(no_mangle)]
extern "C" fn nvmlShutdown() -> nvmlReturn_t {
    SUCCESS
}

#[unsafe(no_mangle)]
extern "C" fn nvmlErrorString(_: nvmlReturn_t) -> *const c_char {
    c"as scripted".as_ptr()
}

#[unsafe(no_mangle)]
extern "C" fn nvmlSystemGetDriverVersion(version: *mut c_char, length: c_uint) -> nvmlReturn_t {
    code(scene().and_then(|_| put_text(version, length, "550.90.07")))
}

#[unsafe(no_mangle)]
extern "C" fn nvmlSystemGetCudaDriverVersion_v2(version: *mut c_int) -> nvmlReturn_t {
    code(scene().and_then(|_| put(version, 12_040)))
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetCount_v2(count: *mut c_uint) -> nvmlReturn_t {
    code(scene().and_then(|scene| put(count, scene.gpus.len() as c_uint)))
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceGetHandleByIndex_v2(
    index: c_uint,
    device: *mut nvmlDevice_t,
) -> nvmlReturn_t {
    let found = scene().and_then(|scene| match scene.gpus.get(index as usize) {
        Some(gpu) if gpu.lost => Err(NvmlFailure(GPU_IS_LOST)),
        Some(_) => put(device, handle(index as usize, None)),
        None => Err(NvmlFailure(INVALID_ARGUMENT)),
    });
    code(found)
}
