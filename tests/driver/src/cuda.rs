//! Fake CUDA driver API. Emulates computation on the device named by `CUDA_VISIBLE_DEVICES` on the
//! CPU, with the outcome that the scenario specifies.

use std::ffi::{CStr, c_char, c_int, c_uint, c_void};
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use crate::ptx::PtxProgram;
use crate::{ComputeBehavior, DriverScenario};

// Result codes from `cuda.h`.
const SUCCESS: c_int = 0;
const INVALID_VALUE: c_int = 1;
const NO_DEVICE: c_int = 100;
const SYSTEM_NOT_READY: c_int = 802;

/// Number of threads with distinct results, which follows from how the kernel uses thread indexes.
const LANES: usize = 1_024;

static PROGRAM: OnceLock<PtxProgram> = OnceLock::new();
static WORDS: OnceLock<Vec<u32>> = OnceLock::new();
/// The last host-to-device copy: destination, source and byte count.
static COPIED: Mutex<Option<(u64, usize, usize)>> = Mutex::new(None);

/// Returns the behavior of the visible device.
fn device() -> Option<ComputeBehavior> {
    let shown = std::env::var("CUDA_VISIBLE_DEVICES").ok()?;
    DriverScenario::read().gpus.iter().find(|gpu| gpu.uuid == shown).map(|gpu| gpu.compute)
}

/// Writes `value` to the caller's out-parameter.
fn put<T>(to: *mut T, value: T) -> c_int {
    // SAFETY: the C API requires `to` to be valid for writing one `T`.
    unsafe { to.write(value) };
    SUCCESS
}

fn memory(bytes: usize) -> *mut c_void {
    Box::leak(vec![0_u64; bytes.div_ceil(8)].into_boxed_slice()).as_mut_ptr().cast()
}

#[unsafe(no_mangle)]
extern "C" fn cuInit(_: c_uint) -> c_int {
    if let Some(ComputeBehavior::NoCuda(code)) = device() { code } else { SUCCESS }
}

#[unsafe(no_mangle)]
extern "C" fn cuDeviceGet(to: *mut c_int, number: c_int) -> c_int {
    if device().is_none() || number != 0 { NO_DEVICE } else { put(to, 0) }
}

#[unsafe(no_mangle)]
extern "C" fn cuDevicePrimaryCtxRetain(to: *mut *mut c_void, _: c_int) -> c_int {
    match device() {
        Some(ComputeBehavior::Hangs) => {
            // The test waits for this file, which marks the start of the hang.
            if let Some(scene) = std::env::var_os(crate::SCENE_VARIABLE) {
                let _ = std::fs::write(std::path::Path::new(&scene).with_extension("hangs"), "");
            }
            loop {
                std::thread::sleep(Duration::from_secs(1));
            }
        }
        Some(ComputeBehavior::Fails(code)) => code,
        _ => put(to, memory(8)),
    }
}

#[unsafe(no_mangle)]
extern "C" fn cuCtxSetCurrent(_: *mut c_void) -> c_int {
    SUCCESS
}

#[unsafe(no_mangle)]
extern "C" fn cuMemAlloc_v2(to: *mut u64, bytes: usize) -> c_int {
    put(to, memory(bytes).expose_provenance() as u64)
}

#[unsafe(no_mangle)]
extern "C" fn cuMemAllocHost_v2(to: *mut *mut c_void, bytes: usize) -> c_int {
    put(to, memory(bytes))
}

#[unsafe(no_mangle)]
extern "C" fn cuMemcpyHtoD_v2(to: u64, from: *const c_void, bytes: usize) -> c_int {
    if device() == Some(ComputeBehavior::CopiesSlowly) {
        // Simulate 0.5 GB/s.
        std::thread::sleep(Duration::from_nanos(2 * bytes as u64));
    }
    // A real device uses DMA regardless of host load, so a repeated copy must take no host time.
    let copy = (to, from.addr(), bytes);
    if COPIED.lock().is_ok_and(|mut last| last.replace(copy) == Some(copy)) {
        return SUCCESS;
    }
    let to = std::ptr::with_exposed_provenance_mut::<u8>(to as usize);
    // SAFETY: this library allocated the device memory, and the C API requires both buffers to hold
    // `bytes` bytes.
    unsafe { std::ptr::copy_nonoverlapping(from.cast(), to, bytes) };
    SUCCESS
}

#[unsafe(no_mangle)]
extern "C" fn cuMemcpyDtoH_v2(to: *mut c_void, from: u64, bytes: usize) -> c_int {
    let from = std::ptr::with_exposed_provenance::<u8>(from as usize);
    // SAFETY: this library allocated the device memory, and the C API requires both buffers to hold
    // `bytes` bytes.
    unsafe { std::ptr::copy_nonoverlapping(from, to.cast(), bytes) };
    SUCCESS
}

#[unsafe(no_mangle)]
extern "C" fn cuModuleLoadData(to: *mut *mut c_void, text: *const c_void) -> c_int {
    // SAFETY: the C API requires a NUL-terminated string.
    let text = unsafe { CStr::from_ptr(text.cast()) };
    PROGRAM.get_or_init(|| PtxProgram::read(text.to_str().expect("a program's text")));
    put(to, memory(8))
}

#[unsafe(no_mangle)]
extern "C" fn cuModuleGetFunction(to: *mut *mut c_void, _: *mut c_void, _: *const c_char) -> c_int {
    put(to, memory(8))
}

#[unsafe(no_mangle)]
extern "C" fn cuLaunchKernel(
    _: *mut c_void,
    blocks: c_uint,
    _: c_uint,
    _: c_uint,
    threads: c_uint,
    _: c_uint,
    _: c_uint,
    _: c_uint,
    _: *mut c_void,
    arguments: *mut *mut c_void,
    _: *mut *mut c_void,
) -> c_int {
    let Some(program) = PROGRAM.get() else { return INVALID_VALUE };
    // The self-test repeats one launch hundreds of times, which leaves the memory as it is.
    if WORDS.get().is_some() {
        return SUCCESS;
    }

    // SAFETY: the kernel has two parameters, an address and a 32-bit word, and the C API requires a
    // pointer to each.
    let (into, rounds) =
        unsafe { (*(*arguments).cast::<u64>(), *(*arguments.add(1)).cast::<u32>()) };
    let all = blocks as usize * threads as usize;
    // Emulation is slow, so run only the first `LANES` threads. The others repeat their results.
    let words = WORDS.get_or_init(|| {
        let thread = |number: usize| {
            let parameters = [into, rounds.into()];
            let (to, word) = program.thread(number as u64, threads.into(), &parameters);
            assert_eq!(to, into + 4 * number as u64, "it writes elsewhere");
            word
        };
        (0..LANES).map(thread).collect()
    });
    let first = std::ptr::with_exposed_provenance_mut::<u32>(into as usize);
    // SAFETY: this library allocated the device memory, which holds one word per thread.
    let memory = unsafe { std::slice::from_raw_parts_mut(first, all) };
    for part in memory.chunks_mut(LANES) {
        part.copy_from_slice(&words[..part.len()]);
    }
    if device() == Some(ComputeBehavior::Wrongly)
        && let Some(last) = memory.last_mut()
    {
        *last ^= 1 << 7;
    }
    SUCCESS
}

#[unsafe(no_mangle)]
extern "C" fn cuCtxSynchronize() -> c_int {
    SUCCESS
}

#[unsafe(no_mangle)]
extern "C" fn cuGetErrorName(code: c_int, to: *mut *const c_char) -> c_int {
    let name = match code {
        NO_DEVICE => c"CUDA_ERROR_NO_DEVICE",
        SYSTEM_NOT_READY => c"CUDA_ERROR_SYSTEM_NOT_READY",
        _ => return INVALID_VALUE,
    };
    put(to, name.as_ptr())
}
