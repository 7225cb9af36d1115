//! Fake NVML events. Delivers XID errors to event sets that were registered before the error
//! occurred.

use std::ffi::{c_uint, c_ulonglong};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use nvml_wrapper_sys::bindings::{
    nvmlDevice_t, nvmlEventData_t, nvmlEventSet_t,
    nvmlReturn_enum_NVML_ERROR_GPU_IS_LOST as GPU_IS_LOST,
    nvmlReturn_enum_NVML_ERROR_INVALID_ARGUMENT as INVALID_ARGUMENT,
    nvmlReturn_enum_NVML_ERROR_TIMEOUT as TIMEOUT, nvmlReturn_t,
};

use crate::response::{NvmlFailure, code, device, put, scene};

/// NVML's event type for XID errors.
const XID: c_ulonglong = 8;

/// The devices that an event set watches, and how many of the scenario's XIDs it has consumed.
#[derive(Default)]
struct EventSet {
    devices: Vec<(usize, String)>,
    passed: usize,
}

/// All event sets. A set's handle is its index plus one.
static SETS: Mutex<Vec<EventSet>> = Mutex::new(Vec::new());

fn with<T>(handle: nvmlEventSet_t, act: impl FnOnce(&mut EventSet) -> T) -> Result<T, NvmlFailure> {
    let mut sets = SETS.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    let set = handle.addr().checked_sub(1).and_then(|at| sets.get_mut(at));
    set.map(act).ok_or(NvmlFailure(INVALID_ARGUMENT))
}

#[unsafe(no_mangle)]
extern "C" fn nvmlEventSetCreate(set: *mut nvmlEventSet_t) -> nvmlReturn_t {
    let passed = match scene() {
        Ok(scene) => scene.xids.len(),
        Err(NvmlFailure(code)) => return code,
    };
    let mut sets = SETS.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    sets.push(EventSet { passed, ..EventSet::default() });
    code(put(set, std::ptr::without_provenance_mut(sets.len())))
}

#[unsafe(no_mangle)]
extern "C" fn nvmlEventSetFree(set: nvmlEventSet_t) -> nvmlReturn_t {
    code(with(set, |set| set.devices.clear()))
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceRegisterEvents(
    handle: nvmlDevice_t,
    types: c_ulonglong,
    set: nvmlEventSet_t,
) -> nvmlReturn_t {
    let listens = types & XID != 0;
    code(device(handle).and_then(|(gpu, _)| {
        with(set, |set| {
            if listens {
                set.devices.push((handle.addr(), gpu.uuid));
            }
        })
    }))
}

#[unsafe(no_mangle)]
extern "C" fn nvmlEventSetWait_v2(
    set: nvmlEventSet_t,
    data: *mut nvmlEventData_t,
    timeout_ms: c_uint,
) -> nvmlReturn_t {
    let until = Instant::now() + Duration::from_millis(timeout_ms.into());
    loop {
        let scene = match scene() {
            Ok(scene) => scene,
            Err(NvmlFailure(code)) => return code,
        };
        let next = with(set, |set| {
            while let Some(xid) = scene.xids.get(set.passed) {
                set.passed += 1;
                let own = set.devices.iter().find(|(_, uuid)| *uuid == xid.uuid);
                if let Some((handle, _)) = own {
                    return Ok(Some((*handle, xid.number)));
                }
            }
            let listens = |uuid: &String| set.devices.iter().any(|(_, own)| own == uuid);
            let is_lost = scene.gpus.iter().any(|gpu| gpu.lost && listens(&gpu.uuid));
            if is_lost { Err(NvmlFailure(GPU_IS_LOST)) } else { Ok(None) }
        });
        let next = next.and_then(|next| next);
        match next {
            Ok(Some((handle, number))) => {
                let event = nvmlEventData_t {
                    device: std::ptr::without_provenance_mut(handle),
                    eventType: XID,
                    eventData: number,
                    gpuInstanceId: c_uint::MAX,
                    computeInstanceId: c_uint::MAX,
                };
                return code(put(data, event));
            }
            Ok(None) if Instant::now() >= until => return TIMEOUT,
            Ok(None) => std::thread::sleep(Duration::from_millis(10)),
            Err(NvmlFailure(code)) => return code,
        }
    }
}
